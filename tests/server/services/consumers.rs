//! dig, Prometheus, Traefik and HAProxy find registered instances, and drop those that stop sending
//! heartbeats. They use the configurations in docs/service-discovery.md.

use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Write as _},
    net::{SocketAddr, TcpListener},
    thread,
};

use super::{
    dns::dig,
    programs::{Program, WAIT, documented, find},
    register, start_with_dns,
};
use crate::support::{
    clock::poll,
    http::{Client, Request},
    process::free_addr,
    server::Server,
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
    let Some(_) = find("dig") else { return };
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
        .replace("localhost:2379", &server.client_addr().to_string())
        .replace("refresh_interval: 10s", "refresh_interval: 1s");
    let listen = format!("--web.listen-address={address}");
    let arguments = ["--config.file=prometheus.yml", "--storage.tsdb.path=DIR/data", &listen];
    let Some(mut prometheus) =
        Program::start("prometheus", ("prometheus.yml", &configuration), &arguments)
    else {
        return;
    };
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

#[test]
fn traefik_follows_registrations() {
    let (server, address) = (Server::start(&[]), free_addr());
    let endpoint = format!(
        "--providers.http.endpoint=http://{}/services?format=traefik&tag=http",
        server.client_addr()
    );
    let arguments = [
        "--global.checkNewVersion=false",
        "--global.sendAnonymousUsage=false",
        &format!("--entryPoints.web.address={address}"),
        "--providers.file.filename=DIR/routers.yml",
        "--providers.providersThrottleDuration=100ms",
        "--providers.http.pollInterval=200ms",
        &endpoint,
    ];
    let routers = documented("web@http").replace("www.example.com", "127.0.0.1");
    let Some(mut traefik) = Program::start("traefik", ("routers.yml", &routers), &arguments) else {
        return;
    };
    traefik.wait_listening(address);
    // Unusual names must not make Traefik reject the other services.
    let unusual = ["a@b", "%5B0%5D", "a.b", "WEB"].map(|name| format!("{name}/1"));
    for instance in &unusual {
        register(
            &server,
            instance,
            &format!(r#"{{"Addr":"127.0.0.1:{}","tags":"http"}}"#, start_backend()),
        );
    }
    follows_registrations(&server, || balanced_ports(address));
    // The same must hold when the last instance of all services expires.
    for instance in &unusual {
        register(&server, instance, "");
    }
    follows_registrations(&server, || balanced_ports(address));
}

#[test]
fn haproxy_follows_srv_records() {
    let ((server, dns), address) = (start_with_dns(&[]), free_addr());
    let configuration = documented("server-template")
        .replace("127.0.0.1:8600", &dns.to_string())
        .replace("bind :8000", &format!("bind {address}"));
    let Some(mut haproxy) =
        Program::start("haproxy", ("haproxy.cfg", &configuration), &["-db", "-f", "haproxy.cfg"])
    else {
        return;
    };
    haproxy.wait_listening(address);
    follows_registrations(&server, || balanced_ports(address));
}
