#!/usr/bin/env bash
# Runs the steps of `make test` (argument `fast`) or `make test-slow` (`slow`), and ends with a summary. A failed step
# does not stop the others, except for the build.
set -uo pipefail
CDPATH='' cd "$(dirname "$0")/.." || exit 1

# CARGO may have several words, as in `cargo +1.85`.
read -ra cargo <<<"${CARGO:-cargo}"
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
# That many tests may need more open files than the usual 1024.
ulimit -S -n 8192 2>/dev/null || ulimit -S -n hard

# step NAME COMMAND...: runs the command, and keeps its output and its line of the summary.
step() {
    local name=$1 began=$SECONDS verdict=ok passed
    shift
    "$@" 2>&1 | tee "$logs/$name.log" || verdict=FAILED
    passed=$(awk '/^test result:/ { sum += $4 } END { if (sum) print sum " passed" }' "$logs/$name.log")
    printf '  %-12s %-7s %4d s  %s\n' "$name" "$verdict" $((SECONDS - began)) "$passed" >>"$logs/summary"
    [ $verdict = ok ]
}

# tests TARGET ARGUMENT...: runs cargo's TARGET, and notes how to run each failed test again.
tests() {
    local target=$1 status=0 binary=${OUTBOXD_TEST_BINARY:+$(realpath -m "$OUTBOXD_TEST_BINARY")}
    shift
    "${cargo[@]}" test --locked "$target" -- "$@" | tee "$logs/last.log" || status=1
    sed -n 's/^test \(.*\) \.\.\. FAILED$/\1/p' "$logs/last.log" | while read -r failed; do
        echo "  ${binary:+OUTBOXD_TEST_BINARY=${binary@Q} }cargo test $target -- --exact $failed"
    done >>"$logs/again"
    return $status
}

unit_tests() {
    local status=0
    # The two parts that are left out take long even for one seed. `slow` runs the whole simulation.
    SIM_SEEDS=${SIM_SEEDS:-300} tests --lib --skip simulation::stages --skip simulation::incidents || status=1
    tests --test=tidy || status=1
    tests --test=checker || status=1
    return $status
}

chaos() {
    SECONDS_MAX=60 "${cargo[@]}" test --locked --test=chaos | tee "$logs/last.log" && return
    # The seed does not fix the timing, so the first example of each violation may be the only trace of its cause.
    sed -n -e '/^I[0-9]* is broken /{s/^/  # /p;n;s/^/  # /p;}' -e 's/^To see it again: /  /p' "$logs/last.log" >>"$logs/again"
    return 1
}

# keep_data_in_memory GIB: most tests copy and drop a database, which costs far less in memory than on a disk.
keep_data_in_memory() {
    local free_kib
    free_kib=$(df -Pk /dev/shm 2>/dev/null | awk 'NR == 2 { print $4 }')
    if [ -w /dev/shm ] && [ "${free_kib:-0}" -ge $(($1 * 1024 * 1024)) ]; then
        export OUTBOXD_TEST_DATA=${OUTBOXD_TEST_DATA:-/dev/shm}
    fi
}

fast() {
    keep_data_in_memory 3
    step build "${cargo[@]}" test --locked --no-run || return
    step unit unit_tests
    step examples "${cargo[@]}" test --locked --doc || echo "  cargo test --doc" >>"$logs/again"
    step integration tests --test=it --skip ::slow::
}

# Most of the chaos run is waiting, so these steps get the CPU time that it leaves.
beside_chaos() {
    step simulation nice -n 19 "${cargo[@]}" test --locked --lib relay::tests::simulation ||
        echo "  cargo test --lib relay::tests::simulation" >>"$logs/again"
    [ -z "${WITH_LINT:-}" ] || step lint nice -n 19 make -k lint || echo "  make lint" >>"$logs/again"
}

slow() {
    step build "${cargo[@]}" test --locked --no-run || return
    # The chaos run stays on the disk, so that a failure leaves its ledger there.
    (
        keep_data_in_memory 8
        step integration tests --test=it ::slow::
    )
    beside_chaos >"$logs/beside-chaos" &
    step chaos chaos
    wait
    cat "$logs/beside-chaos"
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
