"""The settings and the output that the Python programs of `large_changes.py` share."""

import os

PORT, PREFIX, TTL = int(os.environ["PORT"]), os.environ["PREFIX"], int(os.environ["TTL"])
CA, CERTIFICATE = "ca.crt", "certificate.pem"


def report(kind, key, revision, value, previous):
    print(kind, key.decode(), revision, value[:8].decode() or "-", previous[:8].decode() or "-", flush=True)
