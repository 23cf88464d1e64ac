#!/usr/bin/env bash
# Runs three instances of a stand-in for your program, so that you can try a deployment. The program
# gets the key /app/workers as the variable WORKERS, and exits unless that is a number.
#
# Usage: instances.sh start|stop
#
# Needs `callboard` in PATH and a running member. The logs are in ./instances until you stop them.
set -euo pipefail

directory=instances
wait_seconds=30
# shellcheck disable=SC2016 # the program's shell expands the variable
program='case $WORKERS in "" | *[!0-9]*) echo "invalid number of workers: $WORKERS" >&2; exit 1 ;; esac
exec sleep infinity'

fail() {
    echo "instances.sh: $1" >&2
    exit 1
}

# Checks the command line too, because another process may have got the ID since the start.
is_running() {
    grep --quiet --no-messages --fixed-strings -- --rolling-lock "/proc/$1/cmdline"
}

start() {
    local n pid deadline=$((SECONDS + wait_seconds))
    [ ! -e $directory ] || fail "./$directory exists; run '$0 stop' first"
    callboard put /app/workers 4 > /dev/null
    mkdir $directory
    for n in 1 2 3; do
        callboard run /app/ --restart --watcher web-$n --rolling-lock /locks/web --min-uptime 2s \
            -- sh -c "$program" &> $directory/web-$n.log &
        echo $! >> $directory/pids
    done
    until [ "$(callboard watchers /app/ | grep --count '^web-[123] .* applied')" = 3 ]; do
        sleep 0.5
        while read -r pid; do
            kill -0 "$pid" 2> /dev/null || give_up "an instance has exited"
        done < $directory/pids
        [ $SECONDS -lt $deadline ] || give_up "the instances are not ready after $wait_seconds seconds"
    done
    echo "web-1, web-2 and web-3 are running with WORKERS=4"
}

give_up() {
    tail $directory/web-[123].log >&2
    stop
    fail "$1"
}

stop() {
    local pid deadline=$((SECONDS + wait_seconds))
    [ -e $directory/pids ] || return 0
    while read -r pid; do
        if is_running "$pid"; then kill "$pid" || true; fi
        while is_running "$pid"; do
            [ $SECONDS -lt $deadline ] || fail "process $pid has not exited after $wait_seconds seconds"
            sleep 0.1
        done
    done < $directory/pids
    rm -f $directory/pids $directory/web-[123].log
    rmdir $directory
}

case ${1-} in
start) start ;;
stop) stop ;;
*) fail "usage: $0 start|stop" ;;
esac
