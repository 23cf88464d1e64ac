"""Uses a member from `setup` with a generated client, and through real proxies.

Usage: applications.py PORT PORT
"""

import base64
import gzip
import http.client
import importlib
import json
import os
import re
import resource
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import quote

DOCS = Path(__file__).resolve().parents[3] / "docs"
SERVER = os.environ["CLIENTS_SERVER"]
NGINX = os.environ.pop("NGINX")  # nginx has its own use for this variable
ALL_ROWS = bool(os.getenv("CALLBOARD_ALL_ROWS"))
PLAIN_PORT, PROXY_PORT = map(int, sys.argv[1:])
# A loopback address on which the default ports are free.
HOST = f"127.{192 + (os.getpid() >> 8) % 63}.{os.getpid() % 256}.1"
FOLDER = "/kv/app/?prefix&wait&values=text"
WAIT = 120


def callboard(arguments):
    subprocess.run([SERVER, *arguments.split()], check=True, stdout=subprocess.DEVNULL)


def wait_until(check):
    deadline = time.monotonic() + WAIT
    while not check():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)


@contextmanager
def running(command, port=PROXY_PORT):
    def is_listening():
        assert process.poll() is None, f"{command} has exited"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command) as process:
        try:
            wait_until(is_listening)
            yield
        finally:
            process.terminate()


def configure(option, value):
    file = Path("prod/n1/callboard.toml")
    file.write_text(f"{option} = {json.dumps(value)}\n" + re.sub(f"\n{option} = .*", "", file.read_text()))


def member():
    options = ["--config-file=prod/n1/callboard.toml", "--log-level=error"]
    return running([SERVER, "serve", *options], PLAIN_PORT)


def nginx(main, site):
    modules = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
    paths = "".join(f"{module}_temp_path tmp;" for module in modules)
    config = f"daemon off; pid pid; {main} http {{ access_log off; {paths} {site} }}"
    Path("nginx.conf").write_text(config)
    return running([NGINX, "-e", "stderr", "-p", ".", "-c", "nginx.conf"])


def login():
    return base64.b64encode(b"app:" + Path("prod/users/app/password").read_bytes().strip()).decode()


def begin(method, target, body=None, headers={}, tls=None, port=PROXY_PORT):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT)
    if tls:
        connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=WAIT, context=tls)
    connection.request(method, target, body, headers)
    return connection


def finish(connection, status=200):
    """Returns the tag and the body of a response that has this status."""
    with closing(connection):
        response = connection.getresponse()
        body = response.read()
    assert response.status == status, (response.status, body)
    is_compressed = response.getheader("Content-Encoding") == "gzip"
    return response.getheader("ETag"), (gzip.decompress(body) if is_compressed else body).decode()


def wait_for_polls(count):
    line = f"\netcd_debugging_mvcc_watcher_total {count}\n"
    wait_until(lambda: line in finish(begin("GET", "/metrics", port=PLAIN_PORT))[1])


def check_generated_client():
    Path("generator.yaml").write_text("post_hooks: []")
    options = "generate --meta=none --config=generator.yaml --output-path=board --fail-on-warning"
    generator = [sys.executable, "-B", "-m", "openapi_python_client", *options.split()]
    subprocess.run([*generator, "--path", DOCS / "openapi.yaml"], check=True)
    sys.path.insert(0, os.getcwd())
    from board import AuthenticatedClient, models, types

    tls = ssl.create_default_context(cafile="prod/users/app/ca.crt")
    client = AuthenticatedClient(f"https://{HOST}:2379", login(), "Basic", verify_ssl=tls)

    def call(operation, *arguments, status=200, **parameters):
        module = importlib.import_module(f"board.api.default.{operation}")
        response = module.sync_detailed(*arguments, client=client, **parameters)
        assert response.status_code == status, response
        return response

    call("put_key", "app/a ä", body=types.File(b"\xff\0"), status=201)
    assert call("get_key", "app/a ä").parsed.payload.read() == b"\xff\0"
    folder = {"key": "/app/", "prefix": True, "values": models.ListKeysValues.TEXT}
    listing = call("list_keys", **folder).parsed
    assert [it.value_base64 for it in listing.keys] == ["/wA="]
    tag = call("list_keys", **folder, wait=True, tag="0").headers["ETag"]
    call("list_keys", **folder, wait=True, tag=tag, timeout="2s", status=204)
    patch = models.Patch.from_dict({"a ä": None, "db/port": 5433})
    patch["host"] = models.KeyChange(value="x", mod_revision=0)
    assert call("patch_keys", "app/", body=patch).parsed.revision == listing.revision + 1
    assert "/app/host" in call("patch_keys", "app/", body=patch, status=412).parsed
    polled = call("list_keys", **folder, wait=True, tag=tag).parsed
    assert [it.value for it in polled.keys] == ["5433", "x"]
    assert len(call("list_keys", **folder, wait=True, since=listing.revision).parsed.events) == 3
    assert call("list_keys", key="/app/", folders=True).parsed.entries[0].folder == "/app/db/"
    assert call("delete_key", "app/", prefix=True).parsed.deleted == 2

    callboard("put /services/web/a 10.0.0.1:80")
    assert call("list_services").parsed.services[0].name == "web"
    assert call("get_service", "web").parsed.instances[0].port == 80
    targets = call("get_service", "web", format_=models.GetServiceFormat.PROMETHEUS).parsed
    assert targets[0].targets == ["10.0.0.1:80"]
    traefik = call("get_service", "web", format_=models.GetServiceFormat.TRAEFIK).parsed
    assert traefik.http.services["web"].load_balancer.servers[0].url == "http://10.0.0.1:80"
    assert call("get_cluster").parsed.members[0].name == "n1"


def recipes():
    """Yields the manual's proxies, with the changes that it describes for TLS."""
    for file, source in [("proxy", "n1/server"), ("client", "admin/client")]:
        parts = [Path(f"prod/{source}.{it}").read_text() for it in ["crt", "key"]]
        Path(f"{file}.pem").write_text("".join(parts))
    shutil.copy("prod/users/app/ca.crt", ".")

    def example(name):
        text = (DOCS.parent / "examples/proxies" / name).read_text().replace("/etc/ssl/callboard", os.getcwd())
        return re.sub(r" :?8379", f" 127.0.0.1:{PROXY_PORT}", re.sub(r"10\.0\.0\.\d", HOST, text))

    page, site, section = map(example, ["README.md", "nginx.conf", "haproxy.cfg"])
    main, secure = re.findall(r"```nginx\n(.*?)```", page, re.S)
    yield nginx(main, re.sub(r" +listen .*\n", secure, site.replace("http://", "https://")))
    [secure] = re.findall(r"```haproxy\n(.*?)```", page, re.S)
    # Without the backup servers, a request succeeds only if the health checks do.
    config = re.sub(r" +bind .*\n", secure, re.sub(r".* backup\n", "", section))
    Path("haproxy.cfg").write_text(config)
    yield running([os.environ["HAPROXY"], "-db", "-f", "haproxy.cfg"])


def check_recipe(count):
    tls = ssl.create_default_context(cafile="ca.crt")
    headers = {"Authorization": f"Basic {login()}", "Origin": f"https://127.0.0.1:{PROXY_PORT}"}
    finish(begin("GET", "/kv?prefix", tls=tls), 401)  # although the proxy's certificate is root's
    finish(begin("GET", "/version", headers={"Host": "other.example"}, tls=tls), 421)
    tag, _ = finish(begin("GET", f"{FOLDER}&tag=0", None, headers, tls))
    target, polls = f"{FOLDER}&tag={quote(tag)}", []
    finish(begin("GET", f"{target}&timeout=4s", None, headers, tls), 204)
    while len(polls) < count:
        polls += [begin("GET", target, None, headers, tls) for _ in range(20)]
        wait_for_polls(len(polls))
    _, body = finish(begin("PATCH", "/kv/app/?prefix", '{"a": 1, "b": 2}', headers, tls))
    for poll in polls:
        keys = json.loads(finish(poll)[1])["keys"]
        assert [it["mod_revision"] for it in keys] == [json.loads(body)["revision"]] * 2


def caches():
    """Yields proxies that cache or compress whatever they may."""
    front, back = f"127.0.0.1:{PROXY_PORT}", f"127.0.0.1:{PLAIN_PORT}"
    yield nginx("master_process off; events {}", f"""
        proxy_cache_path cache keys_zone=all:1m; proxy_cache all; proxy_cache_valid any 1h;
        gzip on; gzip_types *; server {{ listen {front}; location / {{ proxy_pass http://{back}; }} }}""")
    options = f"-F -j none -T none -a {front} -b {back} -n".split()
    yield running([os.environ["VARNISHD"], *options, Path("varnish").resolve()])
    modules = "mpm_event authz_core proxy proxy_http deflate cache cache_socache socache_shmcb"
    lines = [f"LoadModule {it}_module /usr/lib/apache2/modules/mod_{it}.so" for it in modules.split()]
    Path("apache.conf").write_text("\n".join(lines) + f"""
        ServerName localhost
        Listen {front}
        PidFile apache.pid
        DefaultRuntimeDir .
        ErrorLog apache.log
        ProxyPass / http://{back}/
        SetOutputFilter DEFLATE
        CacheSocache shmcb
        CacheEnable socache /
        CacheIgnoreNoLastMod On
        """)
    yield running([os.environ["APACHE2"], "-DNO_DETACH", "-d", os.getcwd(), "-f", "apache.conf"])


def check_poll_loops():
    def get(target):
        return begin("GET", target, headers={"Accept-Encoding": "gzip"})

    def write(version):
        instance = {"host": f"version-{version}", "port": 80, "meta": {"padding": "x" * 2000}}
        finish(begin("PATCH", "/kv/services/web/?prefix", json.dumps({"a": json.dumps(instance)})))

    key, folder = "/kv/services/web/a?", "/kv/services/web/?prefix&values=text&"
    for read, name in [(key, "tag"), (folder, "tag"), ("/services/web?", "etag")]:
        finish(begin("DELETE", key), 204)
        finish(get(key), 404)
        write(0)
        poll = get(f"{read}wait&{name}=0")
        for version in range(2):
            tag, body = finish(poll)
            assert f"version-{version}" in body and body == finish(get(read))[1], body
            finish(get(f"{read}wait&{name}={quote(tag)}&timeout=2s"), 204)
            poll = get(f"{read}wait&{name}={quote(tag)}")
            wait_for_polls(1)
            write(version + 1)
        finish(poll)


def main():
    callboard(f"setup cluster n1={HOST} --dir prod")
    configure("listen-client-urls", f"https://{HOST}:2379,http://127.0.0.1:{PLAIN_PORT}")
    with member():
        callboard("setup client app --write /app/ --read /services/")
        check_generated_client()
    configure("client-cert-optional", False)
    configure("host-whitelist", "localhost,127.0.0.1")
    with member():
        callboard("endpoint health --command-timeout 2m")
        for proxy in recipes():
            with proxy:
                check_recipe(5000 if ALL_ROWS else 20)
        if ALL_ROWS:
            callboard("auth disable")  # caches pass requests with credentials through
            for proxy in caches():
                with proxy:
                    check_poll_loops()


resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
for variable in [it for it in os.environ if it.startswith(("CALLBOARD_", "ETCD"))]:
    del os.environ[variable]
with tempfile.TemporaryDirectory() as directory:
    os.chdir(directory)
    os.environ.update(HOME=directory, XDG_CONFIG_HOME=directory, no_proxy="*")
    main()
