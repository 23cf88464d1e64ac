"""Makes large changes, and compares what real programs get with the changes and with the previous
release. Then saturates the Store, through which the programs must keep their leases.

Usage: large_changes.py PORT...
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from threading import Thread

from admin import Admin, encode, key_range
from clients import SUITE
from cluster import ELECTION_TIMEOUT, PORTS_PER_CLUSTER, Cluster, Server, request, url
from events import Event
from processes import WAIT, poll, spawn, wait_until

PREFIX = "/app/config/"
PROGRAMS = {
    "etcd3gw": [sys.executable, SUITE / "changes/python_etcd3gw.py"],
    "python-etcd3": [sys.executable, SUITE / "changes/python_etcd3.py"],
    "npm-etcd3": ["node", SUITE / "changes/node_etcd3.js"],
}
WATCHERS = PROGRAMS | {"etcdctl": [sys.executable, SUITE / "changes/etcdctl_watch.py"]}
# This watcher's connection breaks in the middle of a revision.
INTERRUPTED = "npm-etcd3-interrupted"
MIRROR = "make-mirror"
# The mirror prepends this to the keys, which enlarges its transactions.
COPY = "/mirrors/of-another-region"

# In seconds. A write takes longer than an election timeout, for longer than the TTL.
TTL = 15
WRITE_SECONDS = 1.1 * ELECTION_TIMEOUT
SATURATION_SECONDS = TTL + 5
WRITERS_MAX = 200


class Interrupter:
    """Relays connections, and breaks the current one after `bytes_left` more bytes from the member."""

    def __init__(self, cleanup, port, member_port):
        self.bytes_left, self.has_interrupted = None, False
        listener = cleanup.enter_context(socket.create_server(("127.0.0.1", port)))
        Thread(target=self.accept, args=(listener, member_port), daemon=True).start()

    def accept(self, listener, member_port):
        with suppress(OSError):
            while True:
                client = listener.accept()[0]
                member = socket.create_connection(("127.0.0.1", member_port))
                for ends in [(client, member, False), (member, client, True)]:
                    Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, destination, is_counted):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                destination.sendall(data)
                if is_counted and self.bytes_left is not None:
                    self.bytes_left -= len(data)
                    if self.bytes_left < 0:
                        self.bytes_left, self.has_interrupted = None, True
                        break
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)


class Site:
    """A cluster of one release with its programs, which all use a follower."""

    def __init__(self, cleanup, directory, ports, server):
        directory.mkdir()
        self.cleanup, self.directory, self.server = cleanup, directory, server
        self.cluster = Cluster(cleanup, directory, ports, server, Event("large-changes", None))
        self.admin, self.port = Admin(self.cluster), self.cluster.members[2].port
        self.admin.add_initial_users()
        self.admin.make_leader(self.cluster.members[0])
        self.admin.enable_auth()
        self.expected, self.keys, self.behind = [], {}, set()
        relay_port, self.copy_port, copy_peer_port = ports[-3:]
        self.interrupter = Interrupter(cleanup, relay_port, self.port)
        for name, command in WATCHERS.items():
            self.spawn(name, command)
        self.spawn(INTERRUPTED, PROGRAMS["npm-etcd3"], PORT=str(relay_port))
        self.start_mirror(copy_peer_port)

    def spawn(self, name, command, **variables):
        variables = {"PORT": str(self.port), "PREFIX": PREFIX, "TTL": "0", "ETCDCTL_API": "3"} | variables
        return spawn(self.cleanup, self.directory, name, command, HOME=str(self.directory), **variables)

    def command(self, program):
        tls = ["--cacert=ca.crt", "--cert=root.pem", "--key=root.pem"]
        return [program, f"--endpoints={url(self.port)}", *tls, "--dial-timeout=30s", "--command-timeout=60s"]

    def start_mirror(self, peer_port):
        copy, peer = (f"http://127.0.0.1:{port}" for port in [self.copy_port, peer_port])
        urls = [f"--listen-client-urls={copy}", f"--advertise-client-urls={copy}"]
        urls += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
        self.spawn("copy", [self.server.path, "serve", "--name=copy", *urls])
        wait_until("the copy is up", lambda: self.copied_keys() is not None)
        prefixes = [f"--prefix={PREFIX}", f"--dest-prefix={COPY}{PREFIX}"]
        self.spawn(MIRROR, [*self.command(os.environ["ETCDCTL"]), MIRROR, *prefixes, copy])

    def copied_keys(self):
        with closing(HTTPConnection("127.0.0.1", self.copy_port, timeout=15)) as connection:
            status, body = request(connection, "POST", "/v3/kv/range", json.dumps(key_range(COPY)))
        pairs = ([b64decode(kv[it]).decode() for it in ["key", "value"]] for kv in body.get("kvs", []))
        return {key.removeprefix(COPY): value for key, value in pairs} if status == 200 else None

    def callboard(self, *arguments, document=None):
        command = [*self.command(self.server.path), *arguments]
        variables = {"HOME": str(self.directory)}
        result = subprocess.run(
            command, cwd=self.directory, env=variables, input=json.dumps(document), text=True, capture_output=True
        )
        assert result.returncode == 0, f"{arguments} fails on {self.server.name}: {result.stderr}"

    def expect(self, name, value):
        key = PREFIX + name
        previous = self.keys.pop(key, "-")
        if value:
            self.keys[key] = value
        self.expected.append(("PUT" if value else "DELETE", key, (value or "-")[:8], previous[:8]))

    def apply(self, values, *flags):
        self.callboard("apply", "-", PREFIX, "--format=json", "--yes", *flags, document=values)
        pruned = {key.removeprefix(PREFIX): None for key in self.keys if "--prune" in flags}
        for name, value in sorted((pruned | values).items()):
            self.expect(name, value)

    def move(self, source, destination):
        self.callboard("mv", PREFIX + source, PREFIX + destination)
        for key in sorted(key for key in self.keys if key.startswith(PREFIX + source)):
            name = key.removeprefix(PREFIX + source)
            self.expect(destination + name, self.keys[key])
            self.expect(source + name, None)

    def patch(self, values):
        with closing(self.cluster.connect(self.cluster.members[2], "root")) as connection:
            status, body = request(connection, "PATCH", f"/kv{PREFIX}?prefix", json.dumps(values))
        assert status == 200, body
        for name, value in values.items():
            self.expect(name, value)

    def events(self, watcher):
        """Returns the type, key, revision, value and previous value of each event."""
        lines = (self.directory / f"{watcher}.out").read_text().split("\n")[:-1]
        # After an interruption, the events of one revision are repeated.
        return [line.split() for line in (dict.fromkeys(lines) if watcher == INTERRUPTED else lines)]

    def is_current(self, program):
        if program == MIRROR:
            return self.copied_keys() == self.keys
        return len(self.events(program)) >= len(self.expected)

    def wait(self, timeout):
        """Waits for the programs, except those that have fallen behind before."""
        awaited = {*WATCHERS, INTERRUPTED, MIRROR} - self.behind

        def are_current():
            awaited.difference_update([it for it in awaited if self.is_current(it)])
            return not awaited

        poll(are_current, timeout, interval=0.3)
        self.behind |= awaited

    def fault(self, program):
        """Describes how the result of a program differs from the changes, if it does."""
        if program == MIRROR:
            return None if self.is_current(MIRROR) else "the destination has other keys"
        found = [(kind, key, *values) for kind, key, _, *values in self.events(program)]
        for number, (event, expected) in enumerate(zip(found, self.expected)):
            if event != expected:
                return f"event {number} is {event}, not {expected}"
        return None if len(found) == len(self.expected) else f"{len(found)} of {len(self.expected)} events"


def interrupt_and_prune(site):
    site.interrupter.bytes_left = 2 << 20
    site.apply({"kept": "1"}, "--prune")


def apply_in_parts(site):
    """Writes several revisions, which are as large as a request may be."""
    # 0.10.0 splits the change without this option.
    is_current = site.server.path == Server(os.environ["CLIENTS_SERVER"]).path
    flags = ["--in-parts"] if is_current else []
    site.apply({f"files/{number:04}": "large" * 200 for number in range(5000)}, *flags)


STEPS = [
    lambda site: site.apply({"ready": "1"}),
    lambda site: site.apply({f"blue/{number:04}": "small" * 40 for number in range(1200)}),
    lambda site: site.move("blue/", "green/"),
    lambda site: site.patch({f"{name}{number}": "patched" for name in "zma" for number in range(100)}),
    apply_in_parts,
    interrupt_and_prune,
    lambda site: site.apply({"last": "1"}),
]


def compare_changes(current, previous):
    """Yields a description of each program whose result is wrong, or differs from a right one before."""
    for number, step in enumerate(STEPS):
        for site in [previous, current]:
            step(site)
        current.wait(WAIT)
        previous.wait(5 if number else WAIT)
    if not current.interrupter.has_interrupted:
        yield f"{INTERRUPTED} was not interrupted"
    for program in [*WATCHERS, INTERRUPTED, MIRROR]:
        if fault := current.fault(program):
            yield f"{program}: {fault}"
        if previous_fault := previous.fault(program):
            print(f"{program} is not compared with {previous.server.name}: {previous_fault}")
        elif program != MIRROR and current.events(program) != previous.events(program):
            yield f"{program}: the revisions differ from those of {previous.server.name}"


def saturate(site):
    """Keeps as many transactions in the Store's queue as make a write slow. Returns their durations."""
    unchanged = {**key_range("/items/"), "target": "MOD", "result": "LESS", "mod_revision": 1 << 40}
    body = json.dumps({"compare": [unchanged] * 20, "success": [{"request_put": {"key": encode("/done")}}]})
    end, durations, writers = time.monotonic() + SATURATION_SECONDS, [], 4

    def write(number):
        nonlocal writers
        with closing(site.cluster.connect(site.cluster.members[0], "root")) as connection:
            while (started := time.monotonic()) < end:
                if number >= writers:
                    time.sleep(0.1)
                    continue
                request(connection, "POST", "/v3/kv/txn", body)
                durations.append(time.monotonic() - started)
                is_short = durations[-1] < WRITE_SECONDS
                writers = min(max(writers + (0.5 if is_short else -0.25), 1), WRITERS_MAX)

    threads = [Thread(target=write, args=(number,)) for number in range(WRITERS_MAX)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return sorted(durations)


def check_leases(site):
    """Yields a description of each program that loses its lease while the Store is saturated."""
    site.callboard("apply", "-", "/items/", "--format=json", document=dict.fromkeys(range(10_000), "x"))
    holders = PROGRAMS | {"curl": ["bash", SUITE / "changes/heartbeat.sh"]}
    for name, program in [("etcdctl", os.environ["ETCDCTL"]), ("callboard", site.server.path)]:
        holders[name] = [*site.command(program), "lock", f"--ttl={TTL}", f"/app/held/{name}"]
    processes = {name: site.spawn(f"{name}-lease", it, TTL=str(TTL)) for name, it in holders.items()}

    def held():
        kvs = site.admin.v3("kv/range", **key_range("/app/held/")).get("kvs", [])
        return {b64decode(kv["key"]).decode().split("/")[3]: kv["create_revision"] for kv in kvs}

    wait_until("all programs have a lease", lambda: len(held()) == len(holders))
    before, durations = held(), saturate(site)
    after, median = held(), durations[len(durations) // 2]
    print(f"{len(durations)} writes took a median of {median:.1f} s, and at most {durations[-1]:.1f} s")
    for name, process in processes.items():
        if after.get(name) != before[name] or process.poll() is not None:
            yield f"{name} loses its lease while the Store is saturated"


def main():
    ports = [int(port) for port in sys.argv[1:]]
    servers = [Server(os.environ[name]) for name in ["CLIENTS_SERVER", "CALLBOARD_PREVIOUS"]]
    directory = Path(tempfile.mkdtemp(prefix="callboard-clients-large-changes-"))
    print(f"the logs are in {directory} until the test passes", flush=True)
    with ExitStack() as cleanup:
        current = Site(cleanup, directory / "current", ports[:PORTS_PER_CLUSTER], servers[0])
        with ExitStack() as earlier_cleanup:
            previous = Site(earlier_cleanup, directory / "previous", ports[PORTS_PER_CLUSTER:], servers[1])
            errors = list(compare_changes(current, previous))
        errors += check_leases(current)
    if not errors:
        shutil.rmtree(directory)
    sys.exit("\n".join(errors) or 0)


main()
