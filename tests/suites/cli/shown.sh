#!/bin/sh
# shown LINES COMMAND: runs a command, ends it when it has printed so many lines (0: waits for its end), and prints that
# without ids of leases.
lines=$1
shift
: > shown.txt
"$@" > shown.txt 2>&1 &
if [ "$lines" != 0 ]; then
    for _ in $(seq 1000); do
        [ "$(wc -l < shown.txt)" -ge "$lines" ] && break
        sleep 0.01
    done
    kill $!
fi
{ wait $!; } 2> /dev/null
status=$?
sed -E 's,(^|lease |/)[0-9a-f]{8\,16}( |"|$),\1LEASE\2,' shown.txt
exit $status
