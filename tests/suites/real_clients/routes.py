"""The routes to the members' plain HTTP ports: direct, the gateway, and the manual's proxies."""

import os

from clients import ROOT
from processes import spawn


def recipe(language, port, addresses):
    """Returns a configuration from the examples, in which only the addresses are replaced."""
    file = {"nginx": "nginx.conf", "haproxy": "haproxy.cfg"}[language]
    text = (ROOT / "examples/proxies" / file).read_text()
    listen = {"nginx": " 8379", "haproxy": " :8379"}[language]
    replacements = {listen: f" 127.0.0.1:{port}"}
    replacements |= {f"10.0.0.{number}:2379": it for number, it in enumerate(addresses, 1)}
    for old, new in replacements.items():
        assert old in text, f"the {language} recipe lacks {old}"
        text = text.replace(old, new)
    return text


def start(cluster):
    """Starts the proxies, and returns a variable with the URLs of each route."""
    directory = cluster.directory
    addresses = [f"127.0.0.1:{member.plain_port}" for member in cluster.members]
    ports = dict(zip(["gateway", "nginx", "haproxy"], cluster.route_ports))
    modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    paths = "".join(f"{module}_temp_path tmp;" for module in modules)
    (directory / "route-nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; events {}\n"
        f"http {{ access_log off; {paths}\n{recipe('nginx', ports['nginx'], addresses)} }}"
    )
    (directory / "route-haproxy.cfg").write_text(recipe("haproxy", ports["haproxy"], addresses))
    commands = {
        "gateway": [cluster.server.path, "gateway", f"--endpoints={','.join(addresses)}",
                    f"--listen-addr=127.0.0.1:{ports['gateway']}"],
        "nginx": [os.environ["NGINX"], "-e", "stderr", "-p", directory, "-c", "route-nginx.conf"],
        "haproxy": [os.environ["HAPROXY"], "-n", "100", "-f", "route-haproxy.cfg"],
    }
    for route, command in commands.items():
        spawn(cluster.cleanup, directory, f"route-{route}", command)
    urls = {f"{route.upper()}_URLS": f"http://127.0.0.1:{port}" for route, port in ports.items()}
    return urls | {"DIRECT_URLS": ",".join(f"http://{it}" for it in addresses)}
