"""Runs all clients through one event on a new cluster, and observes which activities continue."""

import json
import threading
import time
from contextlib import ExitStack

import routes
from admin import PASSWORD, Admin
from cluster import ELECTION_TIMEOUT, Cluster, url
from processes import WAIT, poll, spawn

# In seconds: the TTL of all leases, and the pause in the loops of the drivers.
TTL = 30
INTERVAL = 5

# Starting the clients takes most of the CPU time, so scenarios start one at a time.
STARTING = threading.Lock()


class Scenario:
    def __init__(self, cleanup, directory, ports, event, server, previous):
        self.directory, self.event, self.server = directory, event, server
        # The clients are stopped before the members, so that their logs end with real errors.
        members, self.cleanup = (cleanup.enter_context(ExitStack()) for _ in range(2))
        first = previous if event.starts_with_previous_release else server
        self.cluster = Cluster(members, directory, ports, first, event)
        self.route_urls = routes.start(self.cluster) if event.has_routes else {}
        self.admin = Admin(self.cluster)
        self.clients = event.clients(server.is_etcd)
        self.cells = {(client, it) for client in self.clients for it in client.activities}
        self.published = []  # the names of the keys that every watch must report
        self.last_writes = {}  # by client

    def run(self, awaited, timeout):
        """Returns the pairs of a client and an activity that work after the event.

        Waits up to `timeout` seconds for the pairs in `awaited`.
        """
        self.start()
        self.event.apply(self)
        self.cluster.wait_until_healthy()
        self.publish()
        if any(activity == "lease" for _, activity in awaited):
            # Only a lease that is still being renewed outlasts this. An election extends it.
            time.sleep(TTL + 2 * ELECTION_TIMEOUT)
        leases = {cell for cell in self.cells if cell[1] == "lease"}
        working = {cell for cell in leases if self.is_working(*cell)}

        self.publish()
        for client in self.clients_with("write"):
            self.last_writes[client] = self.revisions(client, "history")
        for client in self.clients_with("lock"):
            assert not self.is_working(client, "lock"), f"{client.name} acquired a held lock"
            self.admin.delete(client.api, blocking_key(client))

        def are_awaited_working():
            working.update(cell for cell in self.cells - leases - working if self.is_working(*cell))
            return (awaited & self.cells) - leases <= working

        # Each client gets time for a request, also if it is expected to fail.
        time.sleep(INTERVAL + 2)
        poll(are_awaited_working, timeout, interval=2)
        self.cluster.wait_until_healthy()
        return working

    def start(self):
        self.admin.add_initial_users()
        self.admin.make_leader(self.cluster.members[0])
        if self.event.starts_with_auth:
            self.admin.enable_auth()
        for client in self.clients_with("lock"):
            self.admin.put(client.api, blocking_key(client), "operator")
        pending = list(self.clients)

        def are_ready():
            pending[:] = [client for client in pending if not self.is_ready(client)]
            return not pending

        with STARTING:
            for client in self.clients:
                self.start_client(client)
            if not poll(are_ready, 3 * WAIT, interval=2):
                raise TimeoutError(f"clients did not start: {[client.name for client in pending]}")

    def start_client(self, client):
        self.put_members(client, ["ready"])
        variables = {
            "ENDPOINTS": ",".join(url(member.port) for member in self.cluster.endpoints),
            "HTTP_PROXY_URL": f"http://127.0.0.1:{self.cluster.http_proxy_port}",
            "GRPC_PROXY_URL": f"http://127.0.0.1:{self.cluster.grpc_proxy_port}",
            "CA": "ca.crt",
            "CERTIFICATE": f"{client.login}.pem",
            "PASSWORD": PASSWORD if client.login == "password" else "",
            "PREFIX": client.prefix,
            "TTL": str(TTL),
            "INTERVAL": str(INTERVAL),
            **self.route_urls,
        }
        variables |= {name: value.format(**variables) for name, value in client.variables}
        command = [it.format(**variables) if isinstance(it, str) else it for it in client.command]
        spawn(self.cleanup, self.directory, client.name, command, **variables)

    def is_ready(self, client):
        if "ready" not in self.output(client):
            self.put_members(client, ["ready"])
            return False
        if client.has_lock_queue and len(self.revisions(client, "leader")) < 2:
            return False
        return all(self.is_working(client, it) for it in client.activities if it != "lock")

    def is_working(self, client, activity):
        match activity:
            case "watch" if client.login in self.event.revokes and self.published:
                return any(name in self.output(client) for name in self.published)
            case "watch":
                return all(name in self.output(client) for name in self.published)
            case "write":
                return self.revisions(client, "history") != self.last_writes.get(client, [])
            case "lease":
                return bool(self.revisions(client, "held/leader"))
            case "lock":
                return "acquired" in self.output(client).splitlines()

    def publish(self, keys=1):
        """Creates keys in the directory that each client watches."""
        names = [f"key-{len(self.published) + number:03}" for number in range(keys)]
        self.published += names
        for client in self.clients:
            self.put_members(client, names)

    def wait_for_watches(self):
        def behind():
            return [it.name for it in self.clients if not self.is_working(it, "watch")]

        if not poll(lambda: not behind(), WAIT, interval=0.3):
            raise TimeoutError(f"watches lack some of {self.published}: {behind()}")

    def put_members(self, client, names):
        values = {f"{client.prefix}/members/{name}": json.dumps({"name": name}) for name in names}
        self.admin.put_all(client.api, values)

    def clients_with(self, activity):
        return [client for client in self.clients if activity in client.activities]

    def revisions(self, client, name):
        return self.admin.revisions(client.api, f"{client.prefix}/{name}")

    def output(self, client):
        return (self.directory / f"{client.name}.out").read_text()


def blocking_key(client):
    """Returns the key with which the operator holds the lock that the client waits for."""
    return f"{client.prefix}/leader" + ("/0" if client.has_lock_queue else "")
