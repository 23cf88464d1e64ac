#!/usr/bin/env python3
"""Prints the keys under a prefix, and then their changes. Usage: watch.py [URL[,URL...] [PREFIX]]

Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY, _MAX_STALE and _WATCHER.
"""

import json
import re
import ssl
import sys
import time
from base64 import b64encode
from contextlib import suppress
from http.client import HTTPException
from os import getenv
from signal import SIGINT, SIGTERM, signal
from urllib.error import HTTPError
from urllib.parse import unquote, urlencode
from urllib.request import Request, urlopen

urls = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:2379"
servers = re.split(r",(?=https?://)", urls)  # the first one is in use
prefix = sys.argv[2] if len(sys.argv) > 2 else "/app/"
name = getenv("CALLBOARD_WATCHER")


def update(old, new):
    """Handles a new state of the folder, or raises an exception to reject it.

    Both arguments map percent-encoded keys to values.
    """
    for key, value in new.items():
        if name and key.endswith("/port") and not re.fullmatch('"[0-9]+"', value):
            raise ValueError(f"{key} is not a number")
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


def get(server, tls, query, timeout=40):
    # The login is taken out of the URL, which error messages can quote.
    scheme, login, address = re.match(r"(\w+://|)(?:(.*)@)?(.*)", server).groups("")
    variables = filter(None, [getenv("CALLBOARD_USER"), getenv("CALLBOARD_PASSWORD")])
    login = unquote(login) or ":".join(variables)
    request = Request(f"{scheme}{address.rstrip('/')}/kv?{urlencode(query)}")
    if login:
        request.add_unredirected_header("Authorization", b"Basic " + b64encode(login.encode()))
    try:
        response = urlopen(request, timeout=timeout, context=tls)
    except HTTPError as error:
        response = error
    return response.code, response.headers, response.read()


def poll(server, tls, tag, rejected):
    """Waits until the folder differs from `tag`. A named watcher confirms or rejects that tag."""
    query = {"key": prefix, "prefix": 1, "values": "text", "wait": 1, "timeout": "30s"}
    if tag == '"0"':  # at startup, old keys are better than none
        query["max_stale"] = getenv("CALLBOARD_MAX_STALE") or "24h"
    report = {"watcher": name} if name else {}
    if name and rejected:
        report["rejected"] = rejected
    return get(server, tls, {**query, **report, "tag": tag})


def leave(*_):
    """Says that a named watcher exits, so that deployments do not wait for it."""
    query = {"key": prefix, "prefix": 1, "wait": 1, "tag": 0, "watcher": name, "stopped": 1}
    with suppress(OSError, HTTPException, ValueError):
        get(servers[0], tls_context(), query, timeout=2)
    sys.exit()


def watch():
    """Passes each state of the folder to `update`, and moves to the next server after an error."""
    tag, rejected, values = '"0"', None, {}
    while True:
        try:
            tls = tls_context()
            while True:
                status, headers, body = poll(servers[0], tls, tag, rejected)
                if status == 204:
                    continue
                if status != 200:
                    raise ValueError(f"{status} {body.decode().strip()}")
                age = headers["Callboard-Stale"]
                if age:
                    print(f"the keys were current {age} seconds ago", file=sys.stderr)
                folder = {item["key"]: value_of(item) for item in json.loads(body)["keys"]}
                tag = headers["ETag"]
                try:
                    update(values, folder)
                    values, rejected = folder, None
                except BrokenPipeError:
                    sys.exit(1)  # the reader of the output has exited
                except Exception as error:
                    rejected = f"{type(error).__name__}: {error}"[:200]
                    print(f"{rejected}; keeping the previous keys", file=sys.stderr)
        except (OSError, HTTPException, ValueError, KeyError) as error:
            print(f"{error}; retrying", file=sys.stderr)
            servers.append(servers.pop(0))
            time.sleep(1)


sys.stdout.reconfigure(encoding="utf-8", line_buffering=True)
if name:
    signal(SIGINT, leave)
    signal(SIGTERM, leave)
watch()
