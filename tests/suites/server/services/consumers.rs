//! dig, Prometheus, Traefik and HAProxy find registered instances, and drop those that stop sending
//! heartbeats. They use the configurations in docs/load-balancers.md.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener},
    thread,
};

use test_support::{
    clock::poll,
    http::{Client, Request},
    process::free_addr,
    programs::require,
    recipes::{documented, for_local_dns},
    server::Server,
};

use super::{
    dns::dig,
    metric,
    programs::{Program, WAIT},
    register, register_many, start_with_dns,
};

/// Starts an HTTP server that responds with its own port. Returns the port.
fn start_backend() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
            _ = write!(
                stream,
                "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 5\r\n\r\n{port:05}"
            );
        }
    });
    port
}

/// Registers two instances of `web`, and then lets one after the other expire. Each time, waits
/// until `discovered` returns the ports of the remaining ones. The backends keep running, so only
/// service discovery can make a consumer stop using them.
fn follows_registrations(server: &Server, discovered: impl Fn() -> Option<BTreeSet<u16>>) {
    let ports = [start_backend(), start_backend()];
    let mut client = Client::new(server.client_addr());
    for alive in [&ports[..], &ports[..1], &[]] {
        let (expected, mut found) = (alive.iter().copied().collect(), None);
        let is_current = poll(WAIT, || {
            for port in alive {
                let value = format!(
                    r#"{{"Addr":"127.0.0.1:{port}","weight":2,"tags":["http","metrics"],"meta":{{"a.b/é":1}}}}"#
                );
                let heartbeat =
                    Request::new("PUT", &format!("/kv/services/web/{port}?ttl=2")).body(value);
                assert!(matches!(client.send(&heartbeat).unwrap().status(), 200 | 201 | 204));
            }
            found = discovered();
            (found.as_ref() == Some(&expected)).then_some(())
        });
        assert!(is_current.is_some(), "expected {expected:?}, found {found:?}");
    }
}

/// Returns the ports of the backends to which a load balancer forwards requests.
fn balanced_ports(proxy: SocketAddr) -> Option<BTreeSet<u16>> {
    let mut ports = BTreeSet::new();
    for _ in 0..12 {
        let response = Client::new(proxy).send(&Request::new("GET", "/")).ok()?;
        match response.status() {
            200 => _ = ports.insert(response.text().parse().unwrap()),
            404 | 503 => {}
            _ => return None,
        }
    }
    Some(ports)
}

#[test]
fn dig_follows_registrations() {
    require("dig");
    let (server, dns) = start_with_dns(&[]);
    follows_registrations(&server, || {
        let records = dig(dns, "+short web.service.callboard SRV");
        records.lines().map(|record| record.split(' ').nth(2)?.parse().ok()).collect()
    });
}

#[test]
fn prometheus_follows_registrations() {
    let (server, address) = (Server::start(&[]), free_addr());
    let configuration = documented("http_sd_configs")
        .replace("localhost:8379", &server.client_addr().to_string())
        .replace("refresh_interval: 10s", "refresh_interval: 1s");
    let listen = format!("--web.listen-address={address}");
    let arguments = ["--config.file=prometheus.yml", "--storage.tsdb.path=DIR/data", &listen];
    let mut prometheus =
        Program::start("prometheus", ("prometheus.yml", &configuration), &arguments);
    prometheus.wait_listening(address);
    follows_registrations(&server, || {
        let response = Client::new(address).get("/api/v1/targets").ok()?;
        let body: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
        let targets = body["data"]["activeTargets"].as_array()?.iter().map(|target| {
            assert_eq!(target["labels"]["job"], "web");
            target["labels"]["instance"].as_str()?.strip_prefix("127.0.0.1:")?.parse().ok()
        });
        targets.collect()
    });
}

/// Starts Traefik with the documented options and routers. `query` replaces the selection of
/// services, and `routers` adds routers.
pub fn start_traefik(
    server: &Server,
    query: &str,
    routers: &str,
    options: &[&str],
) -> (Program, SocketAddr) {
    let address = free_addr();
    let command = documented("--providers.http.endpoint")
        .replace(":8000", &address.to_string())
        .replace("localhost:8379", &server.client_addr().to_string())
        .replace("service=web,api", query)
        .replace(['\'', '\\'], "");
    let offline = ["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"];
    let arguments =
        command.split_whitespace().skip(1).chain(offline).chain(options.iter().copied());
    let routers = documented("web@http").replace("www.example.com", "127.0.0.1") + routers;
    let arguments: Vec<&str> = arguments.collect();
    let mut traefik = Program::start("traefik", ("routers.yml", &routers), &arguments);
    traefik.wait_listening(address);
    (traefik, address)
}

const TRAEFIK_FAST: [&str; 2] =
    ["--providers.providersThrottleDuration=100ms", "--providers.http.pollInterval=200ms"];

#[test]
fn traefik_follows_registrations() {
    let server = Server::start(&[]);
    let (_traefik, address) = start_traefik(&server, "tag=http", "", &TRAEFIK_FAST);
    // Unusual names and values must not make Traefik reject the other services.
    let long = ["x".repeat(255), "x".repeat(1100)];
    let unusual = ["a@b", "%5B0%5D", "a.b", "WEB", "..", "-", "0", "null", &long[0], &long[1]]
        .map(|name| format!("{name}/1"));
    for (instance, weight) in unusual.iter().zip([0, 1, 65535].iter().cycle()) {
        let value = format!(r#"{{"Addr":"127.0.0.1:1","tags":"http","weight":{weight}}}"#);
        register(&server, instance, &value);
    }
    follows_registrations(&server, || balanced_ports(address));
    // The same must hold when the last instance of all services expires.
    for instance in &unusual {
        register(&server, instance, "");
    }
    follows_registrations(&server, || balanced_ports(address));
}

#[test]
fn traefik_keeps_the_router_of_a_named_service_without_instances() {
    let server = Server::start(&[]);
    register(&server, "other/a", &format!("127.0.0.1:{}", start_backend()));
    let fallback = "    other:\n      rule: PathPrefix(`/`)\n      service: other@http\n";
    let (_traefik, address) = start_traefik(&server, "service=web,other", fallback, &TRAEFIK_FAST);
    let status = || Client::new(address).get("/").ok().map(|response| response.status());
    assert_eq!(poll(WAIT, || status().filter(|&status| status != 404)), Some(503));
    follows_registrations(&server, || balanced_ports(address));
}

/// Starts HAProxy with the documented configuration, followed by `more`.
pub fn start_haproxy(dns: SocketAddr, more: &str) -> (Program, SocketAddr) {
    let address = free_addr();
    let configuration = for_local_dns("server-template", dns.port())
        .replace("bind :8000", &format!("bind {address}"))
        + more;
    let mut haproxy =
        Program::start("haproxy", ("haproxy.cfg", &configuration), &["-db", "-f", "haproxy.cfg"]);
    haproxy.wait_listening(address);
    (haproxy, address)
}

#[test]
fn haproxy_uses_all_instances_of_a_large_service() {
    let (server, dns) = start_with_dns(&[]);
    register_many(&server, "web", 250);
    let (_haproxy, address) = start_haproxy(dns, "    stats uri /stats\n");
    let mut usable = 0;
    poll(WAIT, || {
        usable = Client::new(address).get("/stats;csv").ok()?.text().matches(",no check,").count();
        (usable == 250).then_some(())
    });
    assert_eq!((usable, metric(&server, "callboard_dns_truncated_total")), (250, 0));
}
