"""Derives what must work, and what must not, from the recordings and a table of exceptions."""

from dataclasses import dataclass

import recordings
from clients import CLIENTS
from events import EVENTS


@dataclass(frozen=True)
class Exemption:
    """Activities that work on a reference server, but may stop. Names are separated by spaces."""

    events: str
    clients: str
    activities: str
    reason: str

    def covers(self, event, client, activity):
        return (
            event.name in self.events.split()
            and client.name in self.clients.split()
            and activity in self.activities.split()
        )


EXCEPTIONS = [
    Exemption(
        "transaction",
        "etcdctl-v2 python-etcd node-etcd",
        "watch",
        "A v2 long poll returns one event, so these clients stop or skip keys at "
        "[error 401](../../../docs/api-coverage.md#v2-long-polls). In etcd, a transaction cannot change v2 "
        "keys",
    ),
    Exemption(
        "revoke-then-grant",
        "etcdctl-v2 etcdctl-v3 etcdctl-v3-cert python-etcd etcd3gw npm-etcd3 etcd-client",
        "watch",
        "Revocation ends [open streams](../../../docs/access-control.md#open-streams), and these "
        "clients do not retry after a denial. Grant the new permission first",
    ),
    Exemption(
        "revoke-then-grant",
        "etcdctl-v3 etcdctl-v3-cert etcd-client",
        "lock",
        "Revocation also ends the wait for a lock",
    ),
    Exemption(
        "auth-enabled",
        "etcdctl-v3 etcd3gw",
        "watch",
        "A client gets no token while authentication is off, so its watch is anonymous and loses "
        "access. Restart the client, or give it a certificate",
    ),
    Exemption(
        "auth-enabled",
        "etcdctl-v3",
        "lease",
        "The renewals of `etcdctl lock` remain anonymous, which etcd 3.6.14 also denies",
    ),
    Exemption(
        "jwt-expiry auth-enabled auth-off-and-on",
        "patroni-etcd3",
        "lease",
        "Renewing a lease [requires a valid token](../../../docs/migration.md#stricter-authentication), "
        "as in etcd 3.6.14. This version of Patroni does not log in again when a renewal is denied",
    ),
]

CELLS = [(client, activity) for client in CLIENTS for activity in client.activities]
RECORDED = {path.stem: recordings.read(path) for path in sorted(recordings.DIRECTORY.iterdir())}


def references(event, client, activity):
    """Returns the servers on which the activity continued in every recorded run."""
    name = event.expects_like or event.name
    rows = {server: rows[name, client.name] for server, rows in RECORDED.items()}
    return [server for server, row in rows.items() if 0 < row["runs"] == row[activity]]


def required(event):
    return {
        (client, activity)
        for client, activity in CELLS
        if references(event, client, activity)
        and client.login not in event.revokes
        and not any(it.covers(event, client, activity) for it in EXCEPTIONS)
    }


def forbidden(event):
    """Returns what a revocation must stop. A lease lasts for its TTL in any case."""
    # A new password does not concern the streams that were opened with the old one.
    activities = ["write"] if event.revokes == ("password",) else ["watch", "write", "lock"]
    return {cell for cell in CELLS if cell[0].login in event.revokes and cell[1] in activities}


def table_errors():
    """Yields the rows that the recordings lack, and the exceptions that have no effect."""
    for product in ["etcd", "callboard"]:
        tables = [rows for server, rows in RECORDED.items() if server.startswith(product)]
        for event in filter(lambda event: event.is_recorded, EVENTS):
            for client in event.clients(is_etcd=product == "etcd"):
                if not any(rows[event.name, client.name]["runs"] for rows in tables):
                    yield f"{event.name}: {client.name} is not recorded for {product}"
    working = [(event, *cell) for event in EVENTS for cell in CELLS if references(event, *cell)]
    for exception in EXCEPTIONS:
        if not any(exception.covers(*it) for it in working):
            yield f"no recording needs {exception}"
