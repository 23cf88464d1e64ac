"""Holds a lock with etcd3gw, or prints the events of a watch."""

import time
from base64 import b64decode

import etcd3gw
from report import CA, CERTIFICATE, PORT, PREFIX, TTL, report

tls = {"protocol": "https", "ca_cert": CA, "cert_cert": CERTIFICATE, "cert_key": CERTIFICATE}
client = etcd3gw.client("127.0.0.1", PORT, **tls)
if TTL:
    lock = client.lock(ttl=TTL)
    lock.key = "/app/held/etcd3gw"
    lock.acquire()
    while lock.refresh() > 0:
        time.sleep(TTL / 5)
else:
    events, _ = client.watch_prefix(PREFIX, prev_kv=True, start_revision=1)
    for event in events:
        kv, previous = event["kv"], b64decode(event.get("prev_kv", {}).get("value", ""))
        report(event.get("type", "PUT"), kv["key"], kv["mod_revision"], kv.get("value", b""), previous)
