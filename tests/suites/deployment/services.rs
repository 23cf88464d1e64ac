//! Service discovery with the recipes of the manual: nginx in front of the members,
//! four instances, and their consumers.
//!
//! Two instances use `callboard register`, and two the `curl` loop through nginx. The consumers are
//! a long poll of `/services`, DNS through dnsmasq and unbound, `callboard render`, and HAProxy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{SocketAddr, UdpSocket},
    sync::Mutex,
    time::Duration,
};

use hickory_proto::op::{Message, ResponseCode};
use test_support::{
    clock::now,
    http::{Client, Request},
    recipes::{NGINX_PROXY, documented, nginx_configuration},
};

use crate::{
    members::{APP_AUTHORIZATION, AS_APP, is_permanent, json, send},
    sandbox::{Daemon, read, sh},
    timeline::{ensure, expect, fail, observe, repeat, sleep},
};

const INSTANCES: [&str; 4] = ["10.0.0.5", "10.0.0.6", "10.0.0.7", "10.0.0.8"];
/// The instances that the test kills: one of each kind.
const VICTIMS: [usize; 2] = [1, 3];
pub const CONSUMERS: [&str; 5] = ["services poll", "dnsmasq", "unbound", "template", "haproxy"];
/// A query for the A records of `web.service.callboard`.
const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x03web\x07service\x09callboard\0\0\x01\0\x01";

/// The instances that each consumer has last seen.
static VIEWS: Mutex<BTreeMap<&str, BTreeSet<String>>> = Mutex::new(BTreeMap::new());
/// The instances that no consumer may lose.
static HEALTHY: Mutex<Vec<&str>> = Mutex::new(Vec::new());

pub struct Services {
    pub instances: [Daemon; 4],
    pub others: Vec<Daemon>,
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

/// Returns a client of the nginx in front of the members.
pub fn proxy_client() -> Client {
    Client::new(local(8379))
}

/// Returns a recipe of the manual with replacements, each of which must apply.
fn recipe(text: &str, replacements: &[(&str, &str)]) -> String {
    replacements.iter().fold(text.to_owned(), |text, (from, to)| {
        assert!(text.contains(from), "no {from:?} in {text}");
        text.replace(from, to)
    })
}

/// Configures an nginx, and returns its command line.
fn nginx(name: &str, site: &str) -> String {
    fs::create_dir(name).unwrap();
    let configuration = nginx_configuration("master_process off;", site);
    fs::write(format!("{name}/nginx.conf"), configuration).unwrap();
    format!("nginx -p {name} -c nginx.conf -e stderr")
}

fn start_instance(index: usize) -> Daemon {
    let (name, ip) = (format!("web{}", index + 1), INSTANCES[index]);
    sh(&format!("ip address add {ip}/32 dev lo"));
    let server = nginx(&name, &format!("server {{ listen {ip}:8080; return 200 {ip}; }}"));
    let script = if index < 2 {
        let replacements = [("10.0.0.5", ip), ("127.0.0.1", ip), ("./server", &*server)];
        format!("{AS_APP}; exec {}", recipe(&documented("--shutdown-delay 5s"), &replacements))
    } else {
        let key = format!("services/web/{name}");
        let replacements =
            [("10.0.0.5", ip), ("services/web/a", &*key), ("curl", "curl -u app:pass")];
        format!("{server} &\n{}", recipe(&documented("web/a?ttl=10"), &replacements))
    };
    Daemon::start(&name, &script)
}

impl Services {
    pub fn start() -> Services {
        let tls = "proxy_pass https://callboard;
            proxy_ssl_certificate ../clients/client-anonymous.crt;
            proxy_ssl_certificate_key ../clients/client-anonymous.key;";
        let proxy = nginx("proxy", &recipe(NGINX_PROXY, &[("proxy_pass http://callboard;", tls)]));
        fs::write("dnsmasq.conf", documented("server=/callboard/")).unwrap();
        let unbound = "server:\n interface: 127.0.0.1@5353\n username: \"\"\n chroot: \"\"\n \
                       pidfile: \"\"\n directory: \"\"\n use-syslog: no\n";
        fs::write("unbound.conf", documented("stub-zone") + unbound).unwrap();
        fs::write("haproxy.conf", recipe(&documented("server-template"), &[("web 300", "web 8")]))
            .unwrap();
        fs::write("web.j2", documented("service(\"web\")")).unwrap();
        let dnsmasq = "dnsmasq --no-daemon --no-resolv --no-hosts --conf-file=dnsmasq.conf";
        let others = [
            ("proxy", &*proxy),
            ("dnsmasq", dnsmasq),
            ("unbound", "unbound -d -c $PWD/unbound.conf"),
            ("haproxy", "haproxy -db -f haproxy.conf"),
            ("template", "callboard render web.j2 web.conf"),
        ];
        let others = others.map(|(name, it)| Daemon::start(name, &format!("{AS_APP}; exec {it}")));
        let instances = [0, 1, 2, 3].map(start_instance);
        start_consumers();
        expect_instances(&INSTANCES);
        Services { instances, others: others.into() }
    }

    /// Kills two instances, runs `meanwhile`, waits until they are gone, and starts them again.
    pub fn kill_instances(&mut self, meanwhile: impl FnOnce()) {
        let survivors = VICTIMS.map(|victim| INSTANCES[victim - 1]);
        *HEALTHY.lock().unwrap() = survivors.into();
        for victim in VICTIMS {
            self.instances[victim].process.kill();
        }
        meanwhile();
        expect_instances(&survivors);
        for victim in VICTIMS {
            self.instances[victim].restart();
        }
        expect_instances(&INSTANCES);
    }
}

/// Waits until all consumers see exactly these instances, and then requires that they keep them.
fn expect_instances(instances: &[&'static str]) {
    expect("consumers see the live instances, and no dead ones", || {
        let views = VIEWS.lock().unwrap();
        let is_current = |name| views.get(name).is_some_and(|view| view.iter().eq(instances));
        ensure(CONSUMERS.iter().all(is_current), format!("{views:?}"))
    });
    *HEALTHY.lock().unwrap() = instances.into();
}

/// Requests a consumer's instances again and again, and checks that it has the healthy ones.
fn consume(
    name: &'static str,
    pause: Duration,
    mut request: impl FnMut() -> Result<BTreeSet<String>, String> + Send + 'static,
) {
    repeat(pause, move || {
        let (sent, mut healthy) = (now(), HEALTHY.lock().unwrap().clone());
        let result = request();
        observe(name, sent, &result);
        if let Err(error) = &result
            && is_permanent(error)
        {
            fail("a poll loop can continue", format!("{name}: {error}"));
        }
        let Ok(view) = result else { return sleep(Duration::from_secs(1)) };
        healthy.retain(|ip| HEALTHY.lock().unwrap().contains(ip) && !view.contains(*ip));
        if !healthy.is_empty() {
            fail("no healthy instance disappears", format!("{name} lacks {healthy:?}"));
        }
        VIEWS.lock().unwrap().insert(name, view);
    });
}

fn start_consumers() {
    let pause = Duration::from_millis(200);
    let (mut client, mut etag, mut view) = (proxy_client(), "none".to_owned(), BTreeSet::new());
    consume("services poll", Duration::ZERO, move || {
        let request = Request::new("GET", "/services/web?wait&timeout=1s")
            .header("Authorization", APP_AUTHORIZATION)
            .header("If-None-Match", &etag);
        let response = send(&mut client, &request, &[304])?;
        if response.status() == 200 {
            let instances = json(&response)?["instances"].take();
            let instances = instances.as_array().unwrap().iter();
            view = instances.map(|it| it["host"].as_str().unwrap().to_owned()).collect();
            response.header("ETag").unwrap().clone_into(&mut etag);
        }
        Ok(view.clone())
    });
    for (name, port) in [("dnsmasq", 53), ("unbound", 5353)] {
        consume(name, pause, move || resolve(port).map_err(|error| error.to_string()));
    }
    consume("template", pause, || {
        let text = read("web.conf");
        Ok(INSTANCES.into_iter().filter(|ip| text.contains(ip)).map(str::to_owned).collect())
    });
    // Round robin starts over when HAProxy's servers change, so it can take more than one round.
    consume("haproxy", Duration::from_millis(250), || {
        let (mut client, mut view) = (Client::new(local(8000)), BTreeSet::new());
        let are_all_healthy = || HEALTHY.lock().unwrap().len() == INSTANCES.len();
        for _ in 0..6 * INSTANCES.len() {
            let result = send(&mut client, &Request::new("GET", "/"), &[]);
            if let Err(error) = &result
                && are_all_healthy()
            {
                fail("no request to healthy instances fails", error);
            }
            view.insert(result?.text());
            if view.len() == INSTANCES.len() {
                break;
            }
        }
        Ok(view)
    });
}

fn resolve(port: u16) -> Result<BTreeSet<String>, Box<dyn std::error::Error>> {
    let (socket, mut buffer) = (UdpSocket::bind(local(0))?, [0; 512]);
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    // Like a resolver, this repeats the query.
    let mut attempt = || socket.send_to(QUERY, local(port)).and_then(|_| socket.recv(&mut buffer));
    let length = attempt().or_else(|_| attempt())?;
    let response = Message::from_vec(&buffer[..length])?;
    let code = response.metadata.response_code;
    ensure(matches!(code, ResponseCode::NoError | ResponseCode::NXDomain), code)?;
    Ok(response.answers.iter().map(|record| record.data.to_string()).collect())
}
