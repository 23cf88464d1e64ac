#!/usr/bin/env python3
"""Prints the keys under a prefix, and then their changes. Usage: watch.py [URL[,URL...] [PREFIX]]

Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY and _MAX_STALE.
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
from urllib.parse import unquote, urlencode
from urllib.request import Request, urlopen

servers = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:2379"
prefix = sys.argv[2] if len(sys.argv) > 2 else "/app/"


def update(old, new):
    """Handles a new state of the folder. Both arguments map percent-encoded keys to values."""
    for key in sorted(old.keys() - new.keys()):
        print("delete", unquote(key))
    for key, value in sorted(new.items() - old.items()):
        print("put", unquote(key), value)


def value_of(item):
    if "value_base64" in item:  # not UTF-8
        return "base64:" + item["value_base64"]
    return json.dumps(item["value"], ensure_ascii=False)


def tls_context():
    tls = ssl.create_default_context(cafile=getenv("CALLBOARD_CACERT"))
    if getenv("CALLBOARD_CERT"):
        tls.load_cert_chain(getenv("CALLBOARD_CERT"), getenv("CALLBOARD_KEY") or None)
    return tls


def get(server, tls, query, headers):
    # The login is taken out of the URL, which error messages can quote.
    scheme, login, address = re.match(r"(\w+://|)(?:(.*)@)?(.*)", server).groups("")
    variables = filter(None, [getenv("CALLBOARD_USER"), getenv("CALLBOARD_PASSWORD")])
    login = unquote(login) or ":".join(variables)
    request = Request(f"{scheme}{address.rstrip('/')}/kv?{urlencode(query)}", headers=headers)
    if login:
        request.add_unredirected_header("Authorization", b"Basic " + b64encode(login.encode()))
    try:
        return urlopen(request, timeout=40, context=tls)
    except HTTPError as response:
        return response


def watch():
    """Yields each state of the folder, and moves to the next server after an error."""
    tag = '"0"'
    for server in cycle(re.split(r",(?=https?://)", servers)):
        try:
            tls = tls_context()
            while True:
                query = {"key": prefix, "prefix": 1, "values": "text", "wait": 1, "timeout": "30s"}
                if tag == '"0"':  # at startup, old keys are better than none
                    query["max_stale"] = getenv("CALLBOARD_MAX_STALE") or "24h"
                response = get(server, tls, {**query, "tag": tag}, {})
                if response.code == 400:  # Callboard 0.6.0
                    response = get(server, tls, query, {"If-None-Match": tag})
                if response.code == 200:
                    age = response.headers["Callboard-Stale"]
                    if age:
                        print(f"the keys were current {age} seconds ago", file=sys.stderr)
                    yield {item["key"]: value_of(item) for item in json.load(response)["keys"]}
                    tag = response.headers["ETag"]
                elif response.code not in (204, 304):
                    raise ValueError(f"{response.code} {response.read().decode().strip()}")
        except (OSError, HTTPException, ValueError, KeyError) as error:
            print(f"{error}; retrying", file=sys.stderr)
            time.sleep(1)


sys.stdout.reconfigure(encoding="utf-8", line_buffering=True)
values = {}
for folder in watch():
    update(values, folder)
    values = folder
