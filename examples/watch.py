#!/usr/bin/env python3
"""Prints the keys under a prefix, and then each change. Usage: watch.py [SERVER [PREFIX]]"""

import json
import sys
import time
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import quote, unquote, urljoin
from urllib.request import urlopen

server = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:2379"
prefix = sys.argv[2] if len(sys.argv) > 2 else "/app/"
url = f"{server.rstrip('/')}/kv?key={quote(prefix)}&prefix&values=text"
values = {}  # by percent-encoded key


def update(key, value):
    """Handles a change. The value of a deleted key is None."""
    if value is None:
        values.pop(key, None)
        print("delete", unquote(key))
    elif values.get(key) != value:
        values[key] = value
        print("put", unquote(key), value)


def value_of(item):
    if "value_base64" in item:  # not UTF-8
        return "base64:" + item["value_base64"]
    return json.dumps(item["value"], ensure_ascii=False)


def list_keys():
    """Returns the current revision, and the changes that bring `values` up to date."""
    changes = dict.fromkeys(values)  # a key that is not listed has been deleted
    page = {"next": url}
    while "next" in page:
        with urlopen(urljoin(url, page["next"]), timeout=40) as response:
            page = json.load(response)
        changes.update((item["key"], value_of(item)) for item in page["keys"])
    return page["revision"], changes


def poll(since):
    """Waits for the next revision after `since`, and returns it with its changes."""
    with urlopen(f"{url}&wait&timeout=30s&since={since}", timeout=40) as response:
        events = [] if response.status == 204 else json.load(response)["events"]
    changes = {it["key"]: value_of(it) if it["type"] == "put" else None for it in events}
    return response.headers["Callboard-Revision"], changes


sys.stdout.reconfigure(encoding="utf-8", line_buffering=True)
revision = None
while True:
    try:
        revision, changes = list_keys() if revision is None else poll(revision)
    except (OSError, HTTPException, ValueError, KeyError) as error:
        if isinstance(error, HTTPError) and error.code == 410:  # compacted or restored
            revision = None
        print(f"{error}; retrying", file=sys.stderr)
        time.sleep(1)
        continue
    for key, value in changes.items():
        update(key, value)
