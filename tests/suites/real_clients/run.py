"""Runs the client suite. main.rs starts this file, and README.md describes its variables."""

import os
import shutil
import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from queue import SimpleQueue

import expectations
import recordings
from cluster import PORTS_PER_CLUSTER, Server
from events import EVENTS
from processes import WAIT
from scenario import Scenario

SERVER = Server(os.environ["CLIENTS_SERVER"])
PREVIOUS = Server(os.environ["CALLBOARD_PREVIOUS"])
FREE_PORTS = SimpleQueue()

# A revocation, a graceful restart across releases, a crash and a partition. They run concurrently.
DEFAULT_EVENTS = "permission-revoked,upgrade,leader-killed,partition"

# How many seconds a recording waits for the activities. Most events stop some of them.
RECORDING_WAIT = 15


def observe(event, directory, awaited, timeout):
    ports = FREE_PORTS.get()
    with ExitStack() as cleanup:
        cleanup.callback(FREE_PORTS.put, ports)
        return Scenario(cleanup, directory, ports, event, SERVER, PREVIOUS).run(awaited, timeout)


def record(event, directory):
    if event.is_recorded:
        awaited = {cell for cell in expectations.CELLS if cell[0].login not in event.revokes}
        working = observe(event, directory, awaited, RECORDING_WAIT)
        recordings.add_run(SERVER, event, event.clients(SERVER.is_etcd), working)
    return []


def check(event, directory):
    """Returns a description of each activity that does not behave as expected."""
    required = expectations.required(event)
    working = observe(event, directory, required, WAIT)
    leaks = working & expectations.forbidden(event)
    errors = [f"{client.name}: the {it} continues without access" for client, it in leaks]
    return errors + sorted(describe_stop(event, directory, *cell) for cell in required - working)


def describe_stop(event, logs, client, activity):
    servers = " and ".join(expectations.references(event, client, activity))
    log = (logs / f"{client.name}.log").read_text().splitlines()[-3:]
    return "\n      ".join([f"{client.name}: the {activity} stops, unlike on {servers}", *log])


def report(event, result, errors):
    print("\n  ".join([f"{event.name}: {result}", *errors]), flush=True)


def run(event):
    """Returns whether the event passes. Otherwise, its directory is kept."""
    directory = Path(tempfile.mkdtemp(prefix=f"callboard-clients-{event.name}-"))
    try:
        errors = (record if os.environ.get("CLIENTS_RECORD") else check)(event, directory)
    except Exception:
        errors = traceback.format_exc().splitlines()
    has_logs = errors or os.environ.get("CLIENTS_KEEP_LOGS")
    result = "FAILED" if errors else "ok"
    report(event, f"{result}, with logs in {directory}" if has_logs else result, errors)
    if not has_logs:
        shutil.rmtree(directory)
    return not errors


def main():
    ports = [int(port) for port in sys.argv[1:]]
    for end in range(PORTS_PER_CLUSTER, len(ports) + 1, PORTS_PER_CLUSTER):
        FREE_PORTS.put(ports[end - PORTS_PER_CLUSTER : end])
    events = {event.name: event for event in EVENTS}
    wants_all = os.environ.get("CALLBOARD_ALL_ROWS") or os.environ.get("CLIENTS_RECORD")
    default = ",".join(events) if wants_all else DEFAULT_EVENTS
    names = (os.environ.get("CLIENTS_EVENTS") or default).split(",")
    if unknown := set(names) - set(events):
        sys.exit(f"unknown events {sorted(unknown)}; choose from {', '.join(events)}")
    with ThreadPoolExecutor(FREE_PORTS.qsize()) as pool:
        results = list(pool.map(run, [events[name] for name in names]))
    sys.exit(0 if all(results) else 1)


main()
