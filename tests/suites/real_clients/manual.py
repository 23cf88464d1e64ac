"""Checks results.md against the expectations, and that the manual names every tested client.

UPDATE_GOLDEN=1 rewrites results.md.
"""

import difflib
import os
import re
import sys
import textwrap
from collections import defaultdict

from clients import CLIENTS, ROOT
from events import EVENTS
from expectations import EXCEPTIONS, required, table_errors

PAGE = ROOT / "tests/suites/real_clients/results.md"
MANUAL = ROOT / "docs/etcd-clients.md"


def quote(names):
    return ", ".join(f"`{name}`" for name in names)


def interruptions(client):
    """Describes the activities that may stop although the client has access afterward."""
    events = defaultdict(list)
    for event in EVENTS:
        if event.expects_like:
            continue  # nothing is known beyond that other event
        if client in event.clients(is_etcd=False) and client.login not in event.revokes:
            if stopped := [it for it in client.activities if (client, it) not in required(event)]:
                events[" and ".join(stopped).capitalize()].append(event.name)
    return ". ".join(f"{stopped}: {quote(names)}" for stopped, names in events.items()) or "None"


def describe_clients(names):
    """Names each client, with as much detail as distinguishes it from the others."""
    chosen = [client for client in CLIENTS if client.name in names]

    def describe(client):
        others = [it for it in CLIENTS if it.title == client.title and it not in chosen]
        if any(it.api == client.api for it in others):
            return f"{client.title} ({client.api} with a {client.login})"
        return f"{client.title} ({client.api})" if others else client.title

    return ", ".join(dict.fromkeys(map(describe, chosen)))


def describe_exception(it):
    text = (
        f"- {quote(it.events.split())} can stop the {' and '.join(it.activities.split())} of "
        f"{describe_clients(it.clients.split())}. {it.reason}."
    )
    return textwrap.fill(text, 100, subsequent_indent="  ", break_on_hyphens=False) + "\n"


def replace_table(page, header, rows):
    header_line, *lines = [f"| {' | '.join(row)} |\n" for row in [header, *rows]]
    table = "".join([header_line, "|---" * len(header) + "|\n", *lines])
    page, count = re.subn(re.escape(header_line) + r"(\|.*\n)*", lambda _: table, page)
    assert count == 1, f"{PAGE} needs one table that begins with {header_line}"
    return page


def main():
    found = PAGE.read_text()
    expected = replace_table(
        found,
        ["Client", "API", "Login", "Activities", "Possible interruptions"],
        [
            [it.title, it.api, it.login, ", ".join(it.activities), interruptions(it)]
            for it in CLIENTS
        ],
    )
    # The list of exceptions ends the page.
    list_start = expected.index("\n- ", expected.index("\n## Exceptions\n")) + 1
    expected = expected[:list_start] + "".join(map(describe_exception, EXCEPTIONS))
    errors = list(table_errors())
    described = found.partition("\n## Events\n")[2].partition("\n## ")[0]
    errors += [f"{PAGE} lacks {it.name}" for it in EVENTS if f"`{it.name}`" not in described]
    titles = {it.title for it in CLIENTS if it.api != "/kv"}
    errors += [f"{MANUAL} lacks {it}" for it in sorted(titles) if it not in MANUAL.read_text()]
    if os.environ.get("UPDATE_GOLDEN"):
        PAGE.write_text(expected)
    elif found != expected:
        errors.append(f"{PAGE} is outdated; set UPDATE_GOLDEN=1")
        errors += difflib.unified_diff(found.splitlines(), expected.splitlines(), n=0, lineterm="")
    sys.exit("\n".join(errors) or 0)


main()
