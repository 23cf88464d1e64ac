"""Elects one leader among the processes that run this script. Usage: elect.py NAME"""

import sys
import time

import kv

KEY = "/app/leader"
TTL_SECONDS = 10

name = sys.argv[1]
condition, deadline = {"If-None-Match": "*"}, 0.0
while True:
    sent = time.monotonic()
    status, tag, body = kv.send("PUT", KEY, name, condition, ttl=TTL_SECONDS)
    if status in (200, 201):
        condition, deadline = {"If-Match": tag}, sent + TTL_SECONDS
    elif status == 412:
        condition, deadline = {"If-None-Match": "*"}, 0.0
        print(name, "waits")
        if tag:
            kv.send("GET", KEY, wait=1, timeout=30, etag=tag)
    else:
        print("retrying after", status, body)
    if time.monotonic() < deadline - 2:  # do less than two seconds of work here
        print(name, "leads with the token", condition["If-Match"])
    time.sleep(1)
