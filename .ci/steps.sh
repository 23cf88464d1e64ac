# shellcheck shell=bash
# Runs and times the steps of ./check and tests/scripts/long-runs, and prints the summary. The
# directory $results keeps the output of each step.

is_background=false has_failed=false
background_jobs=()

# Each background job has a process group, so that all of its processes end with this script.
trap 'for job in $(jobs -p); do kill -- "-$job" 2> /dev/null; done' EXIT
trap 'exit 130' INT

# step NAME COMMAND...: runs a command, and records its result and its time.
step() {
    local name=$1 file=$results/$1 status TIMEFORMAT='%0R %0U %0S'
    shift
    echo "$name $SECONDS" >> "$results/steps"
    if $is_background; then
        # The output is held back, so that it does not mix with that of the foreground.
        { time "$@" &> "$file.log"; } 2> "$file.time"
        status=$?
        printf '\n=== %s\n%s\n' "$name" "$(< "$file.log")"
    else
        printf '\n=== %s\n' "$name"
        { time "$@" 2>&1 | tee "$file.log"; } 2> "$file.time"
        status=$?
    fi
    # Only success leaves a mark, so the summary also names a step that was killed.
    if [ $status -eq 0 ]; then touch "$file.passed"; else has_failed=true; fi
    return $status
}

# skip NAME REASON
skip() { echo "skipped: $1 $2" >> "$results/skipped"; }

# in_background [at_low_priority] FUNCTION
# Runs a function that has steps, until `wait_for_background` or `finish`.
in_background() {
    set -m
    {
        is_background=true "$@"
        ! $has_failed
    } < /dev/null &
    background_jobs+=($!)
    set +m
}

wait_for_background() {
    local pid
    for pid in "${background_jobs[@]}"; do wait "$pid" || has_failed=true; done
    background_jobs=()
}

# Limits the current background job to the CPU time that the other steps leave.
at_low_priority() {
    chrt --idle --pid 0 $BASHPID
    "$@"
}

# Prints the seconds and the name of each test of nextest, test binary of Cargo, or page of the
# manual in a log.
test_times() {
    sed -E 's/\x1b\[[0-9;]*m//g' "$1" | sed -nE '
        s/^ +(PASS|FAIL|LEAK|TIMEOUT|SIG[A-Z]+) \[ *([0-9.]+)s\] (\([^)]*\) )?/\2 /p
        s/^(ok|FAILED) (.*\.md) \(([0-9.]+) s\)$/\3 \2/p
        /^ +Running .*\/out\// { s/.*\/out\/(.*)-.*/\1/; h; }
        /^test result: / { G; s/.* in ([0-9.]+)s\n/\1 /p; }'
}

minutes() { printf '%d:%02d' $(($1 / 60)) $(($1 % 60)); }

# Waits for the background jobs, prints the summary, and exits.
finish() {
    local name start elapsed user system failed=() row='%-18s %7s %8s %7s\n'
    wait_for_background
    # shellcheck disable=SC2059
    printf "\n$row" STEP START ELAPSED CPU
    while read -r name start; do
        [ -e "$results/$name.passed" ] || failed+=("$name")
        read -r elapsed user system < <(tail -n 1 "$results/$name.time")
        # shellcheck disable=SC2059
        printf "$row" "$name" "$(minutes "$start")" "$(minutes $((elapsed)))" "$(minutes $((user + system)))"
        test_times "$results/$name.log" | sort -u | sort -rn |
            awk 'NR <= 10 { seconds = $1; $1 = ""; printf "%8.0f s %s\n", seconds, $0 }'
    done < "$results/steps"
    printf '%-26s %8s\n\n' total "$(minutes $SECONDS)"

    [ ! -e "$results/skipped" ] || cat "$results/skipped"
    # CI services often keep only the end of the output.
    for name in "${failed[@]}"; do
        printf '=== the end of %s\n%s\n\n' "$name" "$(tail -n 40 "$results/$name.log")"
    done
    for name in "${failed[@]}"; do echo "FAILED: $name; see $results/$name.log"; done
    if $has_failed; then
        echo "a check failed or did not finish"
        exit 1
    fi
    echo "no check failed"
    exit 0
}
