#!/usr/bin/env bash
# Runs the steps of `make coverage`: the suites of tests/suite.sh that the arguments name, on an instrumented build. It
# then prints the share of the lines of `src` that they have run, and writes a page for each file.
set -euo pipefail
CDPATH='' cd "$(dirname "$0")/.."

# CARGO may have several words, as in `cargo +1.85`.
read -ra cargo <<<"${CARGO:-cargo}"

# The instrumented build has a folder of its own, so that it replaces nothing that `make test` has compiled.
export CARGO_TARGET_DIR=$PWD/target/coverage
# Without this, cargo-llvm-cov would offer to install the LLVM tools, and take a closed input for a yes.
export CARGO_LLVM_COV_SETUP=no
# A program normally writes its counters when it exits, which a killed relay never does. With this flag and `%c` below,
# the counters are in the file all the time.
export RUSTFLAGS="${RUSTFLAGS:-} -C llvm-args=-runtime-counter-relocation"
settings=$("${cargo[@]}" llvm-cov show-env --sh)
eval "$settings"
# With `%m`, all processes of one program share a file.
export LLVM_PROFILE_FILE=$CARGO_TARGET_DIR/counters-%m%c.profraw
rm -f "$CARGO_TARGET_DIR"/*.profraw

status=0
for suite in "$@"; do
    bash tests/suite.sh "$suite" || status=1
done

# cargo-llvm-cov leaves out the files and folders of tests by itself. `src/testing` only serves them.
report=("${cargo[@]}" llvm-cov report --ignore-filename-regex 'src/testing/|packaging/')
"${report[@]}" --html --output-dir "$CARGO_TARGET_DIR"
"${report[@]}" | awk '$1 == "TOTAL" { print "The tests ran " $10 " of the " $8 " lines of src." }'
exit $status
