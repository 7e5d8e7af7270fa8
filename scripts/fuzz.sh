#!/usr/bin/env bash
# Runs every fuzz target for a number of seconds, one on each core: scripts/fuzz.sh [seconds] [target...]
# New inputs go to native/fuzz/work, which is not committed. Inputs that reach new code are also added to
# native/fuzz/corpus, which is. FUZZ_KEEP=0 skips that, and leaves the git tree clean.
# An input that fails stays in native/fuzz/artifacts. The other targets still run, and the exit status is 1.
# The toolchain is the ordinary stable one: without a sanitizer cargo-fuzz needs no nightly.
set -euo pipefail
cd "$(dirname "$0")/../native/fuzz"
seconds=${1:-60}
shift || true
keep=${FUZZ_KEEP:-1}
command -v cargo-fuzz >/dev/null 2>&1 || cargo install --quiet --locked cargo-fuzz@0.13.2
# cargo-fuzz has no --locked, and would rewrite an outdated lock file.
if [ "$keep" = 0 ] && ! cargo fetch --quiet --locked; then
    echo "If native/fuzz/Cargo.lock is outdated, run 'cargo fetch' in native/fuzz and commit it." >&2
    exit 1
fi
targets=("$@")
[ ${#targets[@]} -gt 0 ] || mapfile -t targets < <(ls corpus)
results=$(mktemp -d)
trap 'rm -rf "$results"' EXIT
run() {
    cargo fuzz run --sanitizer none --fuzz-dir . "$@" >"$log" 2>&1 || { cat "$log"; return 1; }
}
fuzz() {
    local target=$1 log=$results/$1.log before runs
    [ -f "fuzz_targets/$target.rs" ] || { echo "$target: no such target" >&2; return 1; }
    mkdir -p "work/$target" "corpus/$target"
    before=$(find "corpus/$target" -type f | wc -l)
    run "$target" "work/$target" "corpus/$target" -- \
        -max_total_time="$seconds" -max_len=4096 -rss_limit_mb=2048 -timeout=10 -print_final_stats=1 || return
    runs=$(awk '/number_of_executed_units/ { print $2 }' "$log")
    # One input for each piece of code that no kept input reaches yet, the shortest first.
    [ "$keep" = 0 ] || run "$target" "corpus/$target" "work/$target" -- -merge=1 -use_counters=0 || return
    echo "$target: $runs runs, nothing failed; $(find "corpus/$target" -type f | wc -l) inputs kept, $before before"
}
export -f run fuzz
export seconds keep results
# shellcheck disable=SC2016  # the inner shell expands the variables
printf '%s\n' "${targets[@]}" |
    xargs -n 1 -P "$(getconf _NPROCESSORS_ONLN)" bash -c 'if fuzz "$0"; then touch "$results/$0.passed"; fi'
failed=()
for target in "${targets[@]}"; do
    [ -e "$results/$target.passed" ] || failed+=("$target")
done
if [ ${#failed[@]} -gt 0 ]; then
    echo "Failed: ${failed[*]}. Failing inputs are in native/fuzz/artifacts." >&2
    exit 1
fi
