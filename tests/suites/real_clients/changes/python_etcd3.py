"""Holds a lease with python-etcd3, or prints the events of a watch."""

import time

import etcd3
from report import CA, CERTIFICATE, PORT, PREFIX, TTL, report

client = etcd3.client("127.0.0.1", PORT, ca_cert=CA, cert_cert=CERTIFICATE, cert_key=CERTIFICATE)
if TTL:
    lease = client.lease(TTL)
    client.put("/app/held/python-etcd3", "", lease)
    while lease.refresh()[0].TTL > 0:
        time.sleep(TTL / 5)
else:
    events, _ = client.watch_prefix(PREFIX, prev_kv=True, start_revision=1)
    for event in events:
        kind = "PUT" if isinstance(event, etcd3.events.PutEvent) else "DELETE"
        report(kind, event.key, event.mod_revision, event.value, event.prev_value)
