"""Drives python-etcd."""

import time

import etcd
from common import CA, CERTIFICATE, PORTS, PREFIX, TTL, repeat, report, run


def connect():
    """Returns a client for one thread. The library's failover is not thread-safe."""
    return etcd.Client(
        host=tuple(("127.0.0.1", port) for port in PORTS),
        protocol="https",
        ca_cert=CA,
        cert=CERTIFICATE,
        allow_reconnect=True,
        lock_prefix=PREFIX,
    )


def watch():
    for event in connect().eternal_watch(f"{PREFIX}/members", recursive=True):
        report(event.value)


def write():
    client = connect()
    repeat(lambda: client.write(f"{PREFIX}/history", time.time()))


def lease():
    held = etcd.Lock(connect(), "held/leader")
    held.acquire(lock_ttl=TTL)
    repeat(lambda: held.client.refresh(held.lock_key, TTL))


def lock():
    if etcd.Lock(connect(), "leader").acquire():
        report("acquired")


run(watch, write, lease, lock)
