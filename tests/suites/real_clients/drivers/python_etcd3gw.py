"""Drives etcd3gw. It connects to one member, and leaves logging in to the application."""

import time

import etcd3gw
from common import CA, CERTIFICATE, PASSWORD, PORTS, PREFIX, TTL, repeat, report, retry, run


def log_in(client):
    client.session.headers.pop("Authorization", None)
    credentials = {"name": "app", "password": PASSWORD}
    try:
        response = client.post(client.get_url("/auth/authenticate"), json=credentials)
        client.session.headers["Authorization"] = response["token"]
    except etcd3gw.exceptions.Etcd3Exception as error:
        if "authentication is not enabled" not in error.detail_text:
            raise


def connect():
    tls = {"protocol": "https", "ca_cert": CA, "cert_cert": CERTIFICATE, "cert_key": CERTIFICATE}
    client = etcd3gw.client("127.0.0.1", PORTS[0], timeout=10, **tls)
    retry(lambda: log_in(client))
    return client


def repeat_logged_in(client, step):
    def attempt():
        try:
            step()
        except Exception:
            log_in(client)
            step()

    repeat(attempt)


def new_lock(name):
    created = connect().lock(ttl=TTL)
    created.key = f"{PREFIX}/{name}"
    return created


def watch():
    events, _ = connect().watch_prefix(f"{PREFIX}/members/")
    for event in events:
        report(event["kv"].get("value"))


def write():
    client = connect()
    repeat_logged_in(client, lambda: client.put(f"{PREFIX}/history", str(time.time())))


def lease():
    held = new_lock("held/leader")
    retry(held.acquire)
    repeat_logged_in(held.client, held.refresh)


def lock():
    awaited = new_lock("leader")
    repeat_logged_in(awaited.client, lambda: awaited.acquire() and report("acquired"))


run(watch, write, lease, lock)
