//! Runs unmodified etcd clients through operational events, and compares what keeps working with
//! recordings of etcd and the previous release. This file finds the programs and starts the
//! scripts, which `README.md` describes.

use std::{fs, path::Path, process::Command};

use test_support::{etcd, matrix, process::free_addr, programs};

/// How many events run concurrently. An event mostly waits for a TTL to pass.
const CLUSTERS: usize = 4;
/// Must match the constant in `cluster.py`.
const PORTS_PER_CLUSTER: usize = 17;

/// Returns a command that runs a script of the suite with the installed clients.
fn script(name: &str) -> Command {
    let suite = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/suites/real_clients");
    let clients = programs::callboard().parent().unwrap().with_file_name("clients");
    let pins = ["requirements.txt", "package-lock.json"];
    let pins = pins.map(|file| fs::read(suite.join(file)).unwrap()).concat();
    if fs::read(clients.join("installed")).ok() != Some(pins) {
        programs::fail_prerequisite(
            "the clients are not installed; run tests/suites/real_clients/install",
        );
    }
    let mut command = Command::new(programs::require("python3"));
    command
        .arg("-B")
        .arg(suite.join(name))
        .env("PYTHONPATH", clients.join("python"))
        .env("NODE_PATH", clients.join("node_modules"))
        .env("ETCDCTL", etcd::etcdctl())
        .env(
            "ETCD_CLIENT_DRIVER",
            programs::require_built("etcd-client", "debug/etcd-client-driver"),
        );
    command
}

#[test]
fn clients_keep_working_through_events() {
    for program in ["bash", "curl", "jq", "node", "openssl"] {
        programs::require(program);
    }
    let server = programs::path_in("CLIENTS_SERVER").unwrap_or_else(programs::callboard);
    let ports = (0..CLUSTERS * PORTS_PER_CLUSTER).map(|_| free_addr().port().to_string());
    let status = script("run.py")
        .args(ports)
        .env("CLIENTS_SERVER", programs::require_any(&[server]))
        .env("CALLBOARD_PREVIOUS", programs::previous_release())
        .env("HAPROXY", programs::require("haproxy"))
        .env("NGINX", programs::require("nginx"))
        .status();
    assert!(status.unwrap().success(), "an event failed; see the output");
}

#[test]
fn clients_get_the_events_of_large_changes_and_keep_leases_while_the_store_is_saturated() {
    for program in ["bash", "curl", "node", "openssl"] {
        programs::require(program);
    }
    let server = programs::path_in("CLIENTS_SERVER").unwrap_or_else(programs::callboard);
    let status = script("large_changes.py")
        .args((0..2 * PORTS_PER_CLUSTER).map(|_| free_addr().port().to_string()))
        .env("CLIENTS_SERVER", programs::require_any(&[server]))
        .env("CALLBOARD_PREVIOUS", programs::previous_release())
        .env("HAPROXY", programs::require("haproxy"))
        .status();
    assert!(status.unwrap().success(), "see the output");
}

#[test]
fn manual_matches_the_expectations() {
    assert!(script("manual.py").status().unwrap().success(), "a table is outdated; see the output");
}

#[test]
fn applications_work_with_a_generated_client_and_through_proxies() {
    let mut command = script("applications.py");
    command.args((0..2).map(|_| free_addr().port().to_string()));
    for program in
        matrix::few_or_all(&["nginx", "haproxy"][..], &["nginx", "haproxy", "varnishd", "apache2"])
    {
        command.env(program.to_uppercase(), programs::require(program));
    }
    let status = command.env("CLIENTS_SERVER", programs::callboard()).status();
    assert!(status.unwrap().success(), "see the output");
}
