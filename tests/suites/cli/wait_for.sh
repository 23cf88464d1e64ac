#!/bin/sh
# wait_for TEXT: waits until the file `out` has a text.
for _ in $(seq 1000); do
    grep -qs "$1" out && break
    sleep 0.01
done
