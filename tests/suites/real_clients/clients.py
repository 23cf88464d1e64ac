"""The table of clients."""

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass, replace
from importlib.metadata import version
from pathlib import Path

SUITE = Path(__file__).resolve().parent
ROOT = SUITE.parents[2]
DRIVERS = SUITE / "drivers"
EXAMPLES = ROOT / "examples"
ACTIVITIES = ("watch", "write", "lease", "lock")


@dataclass(frozen=True)
class Client:
    name: str
    title: str  # in the manual
    api: str  # "v2", "gRPC", "JSON gateway" or "/kv"
    login: str  # "password" or "certificate"
    command: tuple  # "{NAME}" stands for a variable of the driver
    activities: tuple = ACTIVITIES
    has_lock_queue: bool = False  # whether each contender has a key under the name of the lock
    needs_auth_enabled: bool = False  # whether it cannot start with a password otherwise
    variables: tuple = ()  # pairs of a name and a value, in addition to those of a driver

    @property
    def prefix(self):
        return f"/app/{self.name}"


def pypi(package):
    return f"{package} {version(package)}"


def npm(package):
    pins = json.loads((SUITE / "package.json").read_text())["dependencies"]
    return f"{package} {pins[package]} (npm)"


def crate(package):
    pin = re.search(f'name = "{package}"\nversion = "(.*)"', (ROOT / "Cargo.lock").read_text())
    return f"{package} {pin[1]} (Rust)"


def driver(file, *arguments):
    interpreter = {".py": sys.executable, ".js": "node", ".sh": "bash"}[Path(file).suffix]
    return (interpreter, DRIVERS / file, *arguments)


def example(file, servers="{HTTP_PROXY_URL}"):
    folder = "{PREFIX}/members/"
    arguments = [f"?server={servers}&prefix={folder}"] if file == PAGE else [servers, folder]
    command = (*EXAMPLE_INTERPRETERS[file], EXAMPLES / file, *arguments)
    return Client(file, f"`examples/{file}`", "/kv", "certificate", command, ("watch",))


def routed_example(file, route):
    """Returns an example that logs in by itself, and reaches the members by this route."""
    if route == "direct" and file != PAGE:
        servers, login = "{ENDPOINTS}", "certificate"
        variables = (("CALLBOARD_CACERT", "{CA}"), ("CALLBOARD_CERT", "{CERTIFICATE}"))
    else:
        servers, login = f"{{{route.upper()}_URLS}}", "password"
        variables = (("CALLBOARD_USER", "app"), ("CALLBOARD_PASSWORD", "{PASSWORD}"))
    return replace(example(file, servers), name=f"{file}-{route}", login=login, variables=variables)


PAGE = "watch.html"
EXAMPLE_INTERPRETERS = {
    "watch.sh": ["bash"],
    "watch.py": [sys.executable],
    "watch.mjs": ["node"],
    PAGE: driver("page.js"),
}
ETCDCTL = "etcdctl " + subprocess.getoutput('ETCDCTL_API=3 "$ETCDCTL" version').split()[2]
PATRONI = pypi("patroni").capitalize()
NO_LOCK = ("watch", "write", "lease")

CLIENTS = [
    Client("etcdctl-v2", ETCDCTL, "v2", "password", driver("etcdctl_v2.sh"), NO_LOCK),
    Client("etcdctl-v3", ETCDCTL, "gRPC", "password", driver("etcdctl_v3.sh"), has_lock_queue=True),
    Client("etcdctl-v3-cert", ETCDCTL, "gRPC", "certificate", driver("etcdctl_v3.sh"),
           has_lock_queue=True),
    Client("python-etcd", pypi("python-etcd"), "v2", "certificate", driver("python_etcd.py"),
           has_lock_queue=True),
    Client("etcd3gw", pypi("etcd3gw"), "JSON gateway", "password", driver("python_etcd3gw.py")),
    Client("patroni-etcd", PATRONI, "v2", "certificate", driver("python_patroni.py", "etcd")),
    Client("patroni-etcd3", PATRONI, "JSON gateway", "password",
           driver("python_patroni.py", "etcd3")),
    Client("npm-etcd3", npm("etcd3"), "gRPC", "password", driver("node_etcd3.js"),
           needs_auth_enabled=True),
    Client("node-etcd", npm("node-etcd"), "v2", "certificate", driver("node_etcd.js"), NO_LOCK),
    Client("etcd-client", crate("etcd-client"), "gRPC", "password",
           (os.environ["ETCD_CLIENT_DRIVER"],), has_lock_queue=True, needs_auth_enabled=True),
    *map(example, EXAMPLE_INTERPRETERS),
]

ROUTED_EXAMPLES = [
    routed_example(file, route)
    for file in EXAMPLE_INTERPRETERS
    for route in ["direct", "gateway", "nginx", "haproxy"]
]
