#!/usr/bin/env python3
"""Prints the keys under a prefix, and then each change. Usage: watch.py [URL[,URL...] [PREFIX]]

Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT and _KEY.
"""

import json
import re
import ssl
import sys
import time
from base64 import b64encode
from http.client import HTTPException
from itertools import cycle
from os import getenv
from urllib.error import HTTPError
from urllib.parse import quote, unquote
from urllib.request import Request, urlopen

servers = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:2379"
prefix = sys.argv[2] if len(sys.argv) > 2 else "/app/"
keys = f"key={quote(prefix)}&prefix&values=text"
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


def connect(server):
    """Returns a function that sends a query to this server."""
    # The login is taken out of the URL, which error messages can quote.
    scheme, login, address = re.match(r"(\w+://|)(?:(.*)@)?(.*)", server).groups("")
    variables = filter(None, [getenv("CALLBOARD_USER"), getenv("CALLBOARD_PASSWORD")])
    login = unquote(login) or ":".join(variables)
    tls = ssl.create_default_context(cafile=getenv("CALLBOARD_CACERT"))
    if getenv("CALLBOARD_CERT"):
        tls.load_cert_chain(getenv("CALLBOARD_CERT"), getenv("CALLBOARD_KEY") or None)

    def get(query):
        request = Request(f"{scheme}{address.rstrip('/')}/kv?{query}")
        if login:
            request.add_unredirected_header("Authorization", b"Basic " + b64encode(login.encode()))
        return urlopen(request, timeout=40, context=tls)

    return get


def list_keys(get):
    """Returns the current revision, and the changes that bring `values` up to date."""
    changes = dict.fromkeys(values)  # a key that is not listed has been deleted
    query = keys
    while query:
        with get(query) as response:
            page = json.load(response)
        changes.update((item["key"], value_of(item)) for item in page["keys"])
        query = page.get("next", "").partition("?")[2]
    return page["revision"], changes.items()


def poll(get, since, limit="&limit=1000"):
    """Waits for changes after `since`, and returns the next `since` and the changes in order."""
    try:
        with get(f"{keys}&wait&timeout=30s{limit}&since={since}") as response:
            events = [] if response.status == 204 else json.load(response)["events"]
    except HTTPError as error:
        if error.code == 400 and limit:  # Callboard 0.5.0
            return poll(get, since, limit="")
        raise
    changes = [(it["key"], value_of(it) if it["type"] == "put" else None) for it in events]
    return response.headers["Callboard-Revision"], changes


def watch():
    """Yields the changes, and moves to the next server after an error."""
    revision = None
    for server in cycle(re.split(r",(?=https?://)", servers)):
        try:
            get = connect(server)
            while True:
                revision, changes = list_keys(get) if revision is None else poll(get, revision)
                yield from changes
        except (OSError, HTTPException, ValueError, KeyError) as error:
            if isinstance(error, HTTPError) and error.code == 410:  # compacted or restored
                revision = None
            print(f"{error}; retrying", file=sys.stderr)
            time.sleep(1)


sys.stdout.reconfigure(encoding="utf-8", line_buffering=True)
for key, value in watch():
    update(key, value)
