//! `status` and `doctor` tell separate stores with the same IDs from several routes to one member.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
};

use serde_json::Value;
use test_support::{
    etcd,
    process::{Process, free_addr},
    server::Server,
};

use crate::harness::{Output, command, output_of, run, start_cluster};

/// The flags from which the IDs are derived. A single member never connects to its peer URL.
const SAME_IDS: [&str; 2] = [
    "--initial-advertise-peer-urls=http://localhost:2380",
    "--initial-cluster=n1=http://localhost:2380",
];

fn run_at(server: &Server, endpoints: &[String], line: &str) -> Output {
    let mut command = command(server, &line.split(' ').collect::<Vec<_>>());
    output_of(command.env("ETCDCTL_ENDPOINTS", endpoints.join(",")), b"")
}

/// Returns two spellings of each server's address.
fn aliases(servers: &[Server]) -> Vec<String> {
    let both = |it: &Server| [it.endpoint(), format!("localhost:{}", it.client_addr().port())];
    servers.iter().flat_map(both).collect()
}

/// Checks that the servers are reported once each, and returns the commands that `doctor` suggests.
#[track_caller]
fn check_separate(servers: &[Server]) -> Vec<String> {
    let status = run_at(&servers[0], &aliases(servers), "status");
    assert!(status.status == 1 && status.stdout.contains("not one cluster"), "{status:?}");
    let doctor = run_at(&servers[0], &aliases(servers), "doctor -w json");
    let problem = &serde_json::from_str::<Value>(&doctor.stdout).unwrap()["problems"][0];
    assert!(doctor.status == 1 && problem["check"] == "separate-stores", "{doctor:?}");
    assert!(!doctor.stdout.contains("Remove it from"), "{doctor:?}");
    let steps = problem["steps"].as_array().unwrap();
    assert_eq!(steps.len(), servers.len(), "{problem}");
    check_same(&run_at(&servers[0], &aliases(&servers[..1]), "status"));
    steps.iter().map(|step| step["command"].as_str().unwrap().to_owned()).collect()
}

/// Ignores the exit status, which also depends on the speed of the disk.
#[track_caller]
fn check_same(status: &Output) {
    assert!(status.stdout.contains("\nn1 ") && !status.stdout.contains("separate"), "{status:?}");
}

#[test]
fn empty_stores_with_the_same_ids_are_reported_with_commands_that_save_them() {
    for flag in ["--enable-v2=true", "--enable-v2=false"] {
        let servers = [(); 3].map(|()| Server::prepare(&SAME_IDS).with([flag]).started());
        for step in check_separate(&servers) {
            let saved = run_at(&servers[0], &aliases(&servers), &step["callboard ".len()..]);
            assert_eq!(saved.status, 0, "{step}: {saved:?}");
        }
    }
}

#[test]
fn separate_stores_are_found_without_credentials() {
    let servers = [(); 2].map(|()| Server::prepare(&SAME_IDS).with(["--bcrypt-cost=4"]).started());
    for server in &servers {
        for line in ["user add root:pw", "user grant-role root root", "auth enable"] {
            assert_eq!(run(server, &line.split(' ').collect::<Vec<_>>()).status, 0, "{line}");
        }
    }
    check_separate(&servers);
}

#[test]
fn separate_etcd_stores_are_found() {
    let binary = etcd::binary();
    check_separate(&[(); 2].map(|()| etcd::start_binary(&binary, &SAME_IDS)));
}

#[test]
fn aliases_and_a_load_balancer_of_a_busy_cluster_are_one_store() {
    let servers: [Server; 3] = start_cluster(&[]);
    let (mut endpoints, balancer) = (aliases(&servers), free_addr());
    let targets = format!("--endpoints={}", servers.each_ref().map(Server::endpoint).join(","));
    let args = ["gateway", "start", &targets, &format!("--listen-addr={balancer}")];
    let dir = tempfile::tempdir().unwrap();
    let mut gateway = Process::callboard(dir.path(), &args);
    gateway.wait_listening(balancer);
    endpoints.push(balancer.to_string());
    let (is_done, mut writer) = (AtomicBool::new(false), servers[0].client());
    let outputs = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Relaxed) {
                _ = writer.put("/key", &[("value", "1")]);
            }
        });
        let outputs = [(); 5].map(|()| run_at(&servers[0], &endpoints, "status"));
        is_done.store(true, Relaxed);
        outputs
    });
    assert_eq!(writer.get("/v2/keys/key").unwrap().status(), 200);
    outputs.iter().for_each(check_same);
}
