#!/usr/bin/env bash
# Runs the steps of `make test` (argument `fast`) or of `make test-slow` (argument `slow`), and ends with a summary.
# A failed step does not stop the others, except for the build.
set -uo pipefail
cd "$(dirname "$0")/.." || exit 1

cargo=${CARGO:-cargo}
logs=${CARGO_TARGET_DIR:-target}/test-logs/$1
rm -rf "$logs"
mkdir -p "$logs"

# Incremental compilation makes a first build slower.
export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
# The properties meet the same values each time; `make fuzz`, or another seed, looks for others.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# Most tests wait for a server or a timeout. Many more threads would use up the shared server's connections.
cores=$(nproc)
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((cores < 8 ? cores * 3 : 24))}

# step NAME COMMAND...: runs the command, and keeps its output and its line of the summary.
step() {
    local name=$1 began=$SECONDS verdict=ok passed
    shift
    "$@" 2>&1 | tee "$logs/$name.log" || verdict=FAILED
    passed=$(awk '/^test result:/ { sum += $4 } END { if (sum) print sum " passed" }' "$logs/$name.log")
    printf '  %-12s %-7s %4d s  %s\n' "$name" "$verdict" $((SECONDS - began)) "$passed" >>"$logs/summary"
    [ $verdict = ok ]
}

# program SOURCE: the path of the test program that the build made of this file.
program() {
    sed -n "s|^ *Executable .*$1 (\(.*\))\$|\1|p" "$logs/build.log"
}

# tests SOURCE TARGET ARGUMENT...: runs a test program, and notes how to run each failed test again with cargo's TARGET.
# Cargo itself would wait for the lints, which hold its lock.
tests() {
    local source=$1 target=$2 status=0
    shift 2
    "$(program "$source")" "$@" | tee "$logs/last.log" || status=1
    sed -n "s|^test \(.*\) \.\.\. FAILED\$|  cargo test $target -- --exact \1|p" "$logs/last.log" >>"$logs/again"
    return $status
}

unit_tests() {
    local status=0
    SIM_SEEDS=${SIM_SEEDS:-300} tests src/lib.rs --lib || status=1
    tests tests/tidy.rs '--test tidy' || status=1
    tests tests/chaos/checker.rs '--test checker' || status=1
    return $status
}

# chaos SECONDS: the chaos run, with faults for so long.
chaos() {
    SECONDS_MAX=$1 "$(program tests/chaos/main.rs)" | tee "$logs/last.log" && return
    sed -n 's/^To see it again: /  /p' "$logs/last.log" >>"$logs/again"
    return 1
}

fast() {
    step format "$cargo" fmt --check || echo "  cargo fmt" >>"$logs/again"
    step build "$cargo" test --locked --no-run --color never || return
    # The lints run beside the tests that need no server. At a low priority, they would hardly advance on a busy machine.
    step lints make --no-print-directory lint >/dev/null &
    local lints=$! lints_status=0
    step unit unit_tests
    wait $lints || lints_status=1
    step chaos chaos 10
    step integration tests tests/it/main.rs '--test it' --skip ::slow::
    [ $lints_status = 0 ] && return
    cat "$logs/lints.log"
    echo "  make lint" >>"$logs/again"
}

slow() {
    step build "$cargo" test --locked --no-run --color never || return
    step integration tests tests/it/main.rs '--test it' ::slow::
    # The simulation gets the CPU time that the chaos run leaves.
    step simulation nice -n 19 "$(program src/lib.rs)" relay::tests::simulation >/dev/null &
    local simulation=$!
    step chaos chaos 60
    wait $simulation && return
    cat "$logs/simulation.log"
    echo "  cargo test --lib relay::tests::simulation" >>"$logs/again"
}

"$1"

printf '\nSummary\n'
cat "$logs/summary"
took="$((SECONDS / 60)) min $((SECONDS % 60)) s"
if ! grep -q FAILED "$logs/summary"; then
    echo "All passed, in $took."
    exit 0
fi
echo "FAILED, after $took. The output of each step is in $logs."
if [ -s "$logs/again" ]; then
    echo "To run what failed again:"
    cat "$logs/again"
fi
exit 1
