//! A rolling restart under load fails no request through Traefik, HAProxy and nginx, with the
//! recipes in docs/service-discovery.md and docs/load-balancers.md.
//!
//! By default, each shutdown delay ends as soon as the proxies have dropped the instance. With
//! `CALLBOARD_DOCUMENTED_DELAY=1`, it is the documented one, which a loaded machine may exceed.

use std::{
    env,
    net::SocketAddr,
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use test_support::{
    clock::{now, poll},
    http::Client,
    process::free_addr,
    programs::require,
    recipes::{documented, nginx_configuration},
    server::Server,
};

use super::{
    consumers::{start_haproxy, start_traefik},
    programs::{NGINX_ARGUMENTS, Program, WAIT},
    start_with_dns,
};

const BINARY: &str = env!("CARGO_BIN_EXE_callboard");
const INSTANCES: usize = 5;
/// Each proxy gets 200 requests per second.
const CLIENTS: usize = 4;
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// The number of consecutive responses that show which instances a proxy uses.
const SAMPLE: usize = 40;

/// For each request, the port of the instance that responded, or the failure.
type Results = Mutex<Vec<Result<u16, String>>>;

/// Sends requests to a proxy until the results are dropped.
fn send_requests(proxy: SocketAddr, results: &Weak<Results>) {
    let mut next = now();
    loop {
        let result = match Client::new(proxy).get("/") {
            Ok(response) if response.status() == 200 => Ok(response.text().parse().unwrap()),
            Ok(response) => Err(format!("status {}", response.status())),
            Err(error) => Err(error.to_string()),
        };
        let Some(results) = results.upgrade() else { return };
        results.lock().unwrap().push(result);
        next += REQUEST_INTERVAL;
        thread::park_timeout(next.saturating_duration_since(now()));
    }
}

/// Waits until each proxy uses exactly these instances.
fn wait_for_instances(proxies: &[(&str, Arc<Results>)], instances: &[SocketAddr]) {
    for (name, results) in proxies {
        let is_current = poll(WAIT, || {
            let results = results.lock().unwrap();
            let sample = results.last_chunk::<SAMPLE>()?;
            let expected: Vec<_> = instances.iter().map(|address| Ok(address.port())).collect();
            let is_same = sample.iter().all(|result| expected.contains(result))
                && expected.iter().all(|port| sample.contains(port));
            is_same.then_some(())
        });
        assert!(is_current.is_some(), "{name} does not use {instances:?}");
    }
}

/// Runs an nginx that responds with its port, under the documented `register` command.
fn start_instance(server: &Server, address: SocketAddr, is_documented_delay: bool) -> Program {
    let mut command = documented("--shutdown-delay")
        .replace("10.0.0.5:8080", &address.to_string())
        .replace("127.0.0.1:8080", &address.to_string())
        .replace("./server", require("nginx").to_str().unwrap())
        .replace('\\', "");
    if !is_documented_delay {
        command = command.replace("--shutdown-delay 5s", "--shutdown-delay 10m");
    }
    let endpoints = format!("--endpoints={}", server.client_addr());
    let words = command.split_whitespace().skip(1).chain(NGINX_ARGUMENTS);
    let arguments: Vec<&str> = [&*endpoints].into_iter().chain(words).collect();
    let site = format!("server {{ listen {address}; return 200 {}; }}", address.port());
    let configuration = nginx_configuration("master_process off;", &site);
    Program::start(BINARY, ("nginx.conf", &configuration), &arguments)
}

/// Starts nginx, and the `render` command that maintains its upstream.
fn start_nginx(server: &Server) -> ([Program; 2], SocketAddr) {
    let address = free_addr();
    let site = format!(
        "include *.upstream; server {{ listen {address}; location / {{ proxy_pass http://$name; }} \
         set $name web; proxy_next_upstream off; }}"
    );
    let configuration = nginx_configuration("", &site);
    let mut nginx = Program::start("nginx", ("nginx.conf", &configuration), &NGINX_ARGUMENTS);
    nginx.wait_listening(address);
    let (binary, directory) = (require("nginx"), nginx.directory().display());
    let arguments = [
        &format!("--endpoints={}", server.client_addr()),
        "render",
        "web.j2",
        &format!("{directory}/web.upstream"),
        &format!("--reload={} -p {directory} -c nginx.conf -e stderr -s reload", binary.display()),
    ];
    let render = Program::start(BINARY, ("web.j2", &documented("service(\"web\")")), &arguments);
    ([render, nginx], address)
}

#[test]
fn a_rolling_restart_fails_no_request() {
    require("nginx");
    let is_documented_delay = env::var_os("CALLBOARD_DOCUMENTED_DELAY").is_some();
    let (server, dns) = start_with_dns(&[]);
    let (_traefik, traefik) = start_traefik(&server, "service=web", "", &[]);
    let (_haproxy, haproxy) = start_haproxy(dns, "");
    let (_nginx, nginx) = start_nginx(&server);
    let addresses = [(); INSTANCES].map(|()| free_addr());
    let mut instances =
        addresses.map(|address| start_instance(&server, address, is_documented_delay));
    let proxies =
        [("Traefik", traefik), ("HAProxy", haproxy), ("nginx", nginx)].map(|(name, proxy)| {
            let results = Arc::default();
            for _ in 0..CLIENTS {
                let results = Arc::downgrade(&results);
                thread::spawn(move || send_requests(proxy, &results));
            }
            (name, results)
        });
    wait_for_instances(&proxies, &addresses);
    for (_, results) in &proxies {
        results.lock().unwrap().clear();
    }

    for (instance, address) in instances.iter_mut().zip(addresses) {
        instance.terminate();
        let others: Vec<_> = addresses.into_iter().filter(|&other| other != address).collect();
        wait_for_instances(&proxies, &others);
        if !is_documented_delay {
            assert!(!instance.terminate(), "the instance did not wait for the delay");
        }
        poll(WAIT, || instance.has_exited().then_some(())).unwrap();
        *instance = start_instance(&server, address, is_documented_delay);
        wait_for_instances(&proxies, &addresses);
    }
    for (name, results) in proxies {
        let results = results.lock().unwrap().clone();
        let failures: Vec<_> = results.iter().filter(|result| result.is_err()).collect();
        eprintln!("{name}: {} of {} requests failed", failures.len(), results.len());
        assert!(failures.is_empty(), "{name}: {failures:?}");
    }
}
