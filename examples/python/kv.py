"""Sends requests to /kv, and continues with the next member after a failure.

KV_URLS lists the members, separated by commas. For a cluster with TLS, KV_USER names the user's
directory from `callboard setup client`.
"""

import os
import ssl
import threading
from http.client import HTTPException
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import Request, urlopen

urls = os.getenv("KV_URLS", "http://127.0.0.1:2379").split(",")
tls = None
if user := os.getenv("KV_USER"):
    tls = ssl.create_default_context(cafile=f"{user}/ca.crt")
    tls.load_cert_chain(f"{user}/client.crt", f"{user}/client.key")
turn = 0
lock = threading.Lock()


def leave(used: int) -> None:
    """Moves to the next member, unless another thread has already left this one."""
    global turn
    with lock:
        turn = max(turn, used + 1)


def send(
    method: str, key: str, body: str = "", headers: dict[str, str] | None = None, **query: int | str
) -> tuple[int, str, bytes]:
    """Returns the status, the ETag (or "") and the body. Leaves a member that fails or is stale.

    Any failure of the member is status 503. A write may then still have been applied.
    """
    used = turn
    url = f"{urls[used % len(urls)]}/kv?{urlencode({'key': key, **query})}"
    request = Request(url, body.encode() or None, headers or {}, method=method)
    try:
        with urlopen(request, timeout=int(query.get("timeout", 0)) + 5, context=tls) as response:
            if response.headers["Callboard-Stale"]:
                leave(used)
            return response.status, response.headers.get("ETag", ""), response.read()
    except (OSError, HTTPException) as error:
        if isinstance(error, HTTPError) and error.code < 500:
            return error.code, error.headers.get("ETag", ""), error.read()
        leave(used)
        return 503, "", str(error).encode()
