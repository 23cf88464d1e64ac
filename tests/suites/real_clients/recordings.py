"""Reads and writes the results of the reference servers."""

import fcntl
from collections import Counter, defaultdict

from clients import ACTIVITIES, CLIENTS, SUITE
from events import EVENTS

DIRECTORY = SUITE / "recorded"
COUNTS = ("runs", *ACTIVITIES)


def read(path):
    """Returns the counts of runs and of working activities, by the names of event and client."""
    rows = defaultdict(Counter)
    for line in path.read_text().splitlines()[1:]:
        event, client, *counts = line.split()
        rows[event, client].update({k: int(n) for k, n in zip(COUNTS, counts) if n != "-"})
    return rows


def add_run(server, event, clients, working):
    path = DIRECTORY / f"{server.name}.txt"
    with open(path, "a") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        rows = read(path)
        for client in clients:
            activities = [it for it in client.activities if (client, it) in working]
            rows[event.name, client.name].update(["runs", *activities])
        write(path, rows)


def write(path, rows):
    lines = [("event", "client", *COUNTS)]
    for event in EVENTS:
        for client in CLIENTS:
            if row := rows.get((event.name, client.name)):
                counts = [row[it] if it in client.activities else "-" for it in ACTIVITIES]
                lines.append((event.name, client.name, row["runs"], *counts))
    layout = "{:20} {:16}" + " {:>5}" * len(COUNTS) + "\n"
    path.write_text("".join(layout.format(*line) for line in lines))
