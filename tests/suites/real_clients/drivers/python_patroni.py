"""Drives one of Patroni's layers, `etcd` or `etcd3`, with the calls of Patroni's main loop."""

import sys
import time

from common import CA, CERTIFICATE, INTERVAL, PASSWORD, PORTS, PREFIX, TTL
from common import repeat, report, retry, run
from patroni.dcs.etcd import Etcd
from patroni.dcs.etcd3 import Etcd3
from patroni.postgresql.mpp import Null

LAYER = {"etcd": Etcd, "etcd3": Etcd3}[sys.argv[1]]


def connect(name, path):
    namespace, scope = path.rsplit("/", 1)
    config = {
        "name": name,
        "namespace": namespace,
        "scope": scope,
        "ttl": TTL,
        "loop_wait": INTERVAL,
        "retry_timeout": 10,
        "hosts": [f"127.0.0.1:{port}" for port in PORTS],
        # Otherwise, this version's etcd3 layer lists the members before it logs in.
        "use_proxies": LAYER is Etcd3,
        "protocol": "https",
        "cacert": CA,
        "cert": CERTIFICATE,
        "username": PASSWORD and "app",
        "password": PASSWORD,
    }
    return retry(lambda: LAYER(config, Null()))


def primary():
    dcs = connect("primary", f"{PREFIX}/held")
    was_leader = False

    def cycle():
        nonlocal was_leader
        cluster = dcs.get_cluster()
        if cluster.leader:
            was_leader = True
            dcs.update_leader(cluster, None)
        elif not was_leader:  # a second attempt would hide the loss of the key
            was_leader = dcs.attempt_to_acquire_leader()

    repeat(cycle)


def standby():
    dcs = connect("standby", PREFIX)

    def cycle():
        cluster = dcs.get_cluster()
        report([member.name for member in cluster.members])
        dcs.touch_member({"role": "replica"})
        dcs.set_history_value(f"[[{time.time()}]]")
        if cluster.leader:
            dcs.watch(cluster.leader.version, 1)
        elif dcs.attempt_to_acquire_leader():
            report("acquired")

    repeat(cycle)


run(primary, standby)
