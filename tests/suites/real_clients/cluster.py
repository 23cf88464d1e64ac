"""Three members of Callboard or etcd, and possibly a replica, with TLS for clients and peers."""

import json
import os
import re
import ssl
import subprocess
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPException, HTTPSConnection

import certificates
from processes import WAIT, spawn, wait_until
from relay import Relay

PORTS_PER_CLUSTER = 17
ELECTION_TIMEOUT = 2


class Server:
    """A binary of Callboard or etcd."""

    def __init__(self, path):
        self.path = os.path.abspath(path)
        versions = subprocess.check_output([self.path, "--version"], text=True)
        callboard = re.search(r"(?i)callboard\D*([\d.]+)", versions)
        self.is_etcd = not callboard
        self.name = f"callboard-{callboard[1]}" if callboard else f"etcd-{versions.split()[2]}"


@dataclass
class Member:
    name: str
    port: int
    peer_port: int
    advertised_peer_port: int
    plain_port: int  # or None, if all clients use TLS
    process: subprocess.Popen = None


def url(port):
    return f"https://127.0.0.1:{port}"


class Cluster:
    def __init__(self, cleanup, directory, ports, server, event):
        self.cleanup, self.directory, self.server = cleanup, directory, server
        self.flags = event.flags
        advertised = ports[6:9] if event.has_relay else ports[3:6]
        plain = ports[11:14] if event.has_routes else [None] * 3
        names = ["m0", "m1", "m2"]
        self.members = list(map(Member, names, ports[:3], ports[3:6], advertised, plain))
        self.http_proxy_port, self.grpc_proxy_port = ports[9:11]
        self.route_ports = ports[14:]
        self.relay = Relay(cleanup, self.members) if event.has_relay else None
        certificates.create_ca(directory)
        certificates.issue_all(directory)
        self.tls = {name: self.tls_context(name) for name in ["root", "password"]}
        replica = Member("r0", ports[6], ports[7], ports[7], None)
        self.endpoints = [replica] if event.has_replica else self.members  # for the clients
        self.start_proxy()
        self.start(*self.members)
        if event.has_replica:
            self.add_replica(replica)

    def add_replica(self, replica):
        body = json.dumps({"peer_urls": [url(replica.peer_port)]})
        with closing(self.connect(self.members[0])) as connection:
            add = ("POST", "/v3/replicas/add", body)
            wait_until("the replica is added", lambda: request(connection, *add)[0] == 200)
        self.start(replica)
        wait_until("the replica is healthy", lambda: self.is_healthy(replica))

    def tls_context(self, certificate):
        context = ssl.create_default_context(cafile=self.directory / "ca.crt")
        context.load_cert_chain(self.directory / f"{certificate}.pem")
        return context

    def start(self, *members):
        for member in members:
            added = [] if member in self.members else [member]
            peers = ",".join(f"{it.name}={url(it.advertised_peer_port)}" for it in self.members + added)
            plain = f",http://127.0.0.1:{member.plain_port}" if member.plain_port else ""
            command = [self.server.path, "--enable-v2" if self.server.is_etcd else "serve"]
            command += [
                f"--name={member.name}",
                f"--data-dir={member.name}",
                f"--listen-client-urls={url(member.port)}{plain}",
                f"--advertise-client-urls={url(member.port)}",
                f"--listen-peer-urls={url(member.peer_port)}",
                f"--initial-advertise-peer-urls={url(member.advertised_peer_port)}",
                f"--initial-cluster={peers}",
                f"--initial-cluster-state={'existing' if added else 'new'}",
                "--heartbeat-interval=400",
                f"--election-timeout={ELECTION_TIMEOUT * 1000}",
                "--bcrypt-cost=4",
                *self.flags,
            ]
            for side in ["--", "--peer-"]:
                command += [f"{side}cert-file=member.pem", f"{side}key-file=member.pem"]
                command += [f"{side}trusted-ca-file=ca.crt", f"{side}client-cert-auth"]
            member.process = spawn(self.cleanup, self.directory, member.name, command)
        self.wait_until_healthy()

    def stop(self, member):
        member.process.terminate()
        member.process.wait(WAIT)

    def available_members(self):
        isolated = self.relay and self.relay.isolated
        return [it for it in self.members if it.process.poll() is None and it is not isolated]

    def start_proxy(self):
        """Starts HAProxy, which adds TLS for the clients that cannot present a certificate."""
        lines = ["global", "maxconn 100", "nbthread 1", "defaults", "option redispatch 1"]
        lines += [f"timeout {side} 1h" for side in ["connect", "client", "server"]]
        for port, options in [
            (self.http_proxy_port, "crt certificate.pem"),
            (self.grpc_proxy_port, "crt password.pem alpn h2"),
        ]:
            lines += [f"listen port-{port}", f"bind 127.0.0.1:{port}", "balance first"]
            lines += [f"default-server ssl ca-file ca.crt {options}"]
            lines += [f"server {it.name} 127.0.0.1:{it.port}" for it in self.endpoints]
        (self.directory / "haproxy.cfg").write_text("\n".join(lines) + "\n")
        spawn(self.cleanup, self.directory, "haproxy", [os.environ["HAPROXY"], "-f", "haproxy.cfg"])

    def connect(self, member, certificate="password"):
        return HTTPSConnection("127.0.0.1", member.port, timeout=15, context=self.tls[certificate])

    def served_certificate(self, member):
        with closing(self.connect(member)) as connection:
            connection.connect()
            return connection.sock.getpeercert()

    def is_healthy(self, member):
        if member.process.poll() is not None:
            raise ChildProcessError(f"{member.name} has exited")
        with closing(self.connect(member)) as connection:
            return request(connection, "GET", "/health")[0] == 200

    def wait_until_healthy(self):
        for member in self.members:
            wait_until(f"{member.name} is healthy", lambda: self.is_healthy(member))


def request(connection, method, path, body=None, headers=None):
    """Returns the status and the JSON body of the response. A network error has status 599."""
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "{}")
    except (OSError, HTTPException, ValueError) as error:
        connection.close()
        return 599, {"message": repr(error)}
