"""Prints the keys in /app/db/ whenever they change. Keeps working without a quorum."""

import json
import time

import kv

known_tag = "0"
while True:
    status, tag, body = kv.send(
        "GET", "/app/db/", prefix=1, values="text", wait=1, timeout=30, etag=known_tag, max_stale="24h"
    )
    if status == 200:
        print({item["key"]: item.get("value") for item in json.loads(body)["keys"]})
        known_tag = tag
    elif status != 204:
        print("retrying after", status, body)
        time.sleep(1)
