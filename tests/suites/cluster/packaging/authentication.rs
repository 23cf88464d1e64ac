//! The guide's commands enable authentication, and the manifest works before and after them.

use std::io::{self, Write as _};

use test_support::{certs, clock::poll, cluster::SETTLE, http::Client};

use super::{list, pods::Pods, read, text, yaml};

/// Runs a command in the first pod until it succeeds, and returns its output. Prompts get the
/// password `secret`.
fn exec(pods: &Pods, line: &str) -> String {
    let mut last = None;
    let stdout = poll(SETTLE, || {
        let (input, mut writer) = io::pipe().unwrap();
        writer.write_all(b"secret\nsecret\n").unwrap();
        drop(writer);
        let output = last.insert(pods.exec(0).args(line.split(' ')).stdin(input).output().unwrap());
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    });
    stdout.unwrap_or_else(|| panic!("{line}: {last:?}"))
}

/// Waits until the kubelet's probes and the pod monitor's request succeed on every pod.
fn probe(pods: &Pods) {
    let manifest = yaml("packaging/kubernetes/statefulset.yaml");
    let container = &list(&manifest["spec"]["template"]["spec"]["containers"])[0];
    let probes = ["startupProbe", "livenessProbe", "readinessProbe"];
    let paths = probes.map(|name| text(&container[name]["httpGet"]["path"]));
    for path in paths.into_iter().chain(["/metrics"]) {
        for pod in 0..3 {
            let get =
                || Client::new(pods.metrics(pod)).get(path).ok().filter(|it| it.status() == 200);
            assert!(poll(SETTLE, get).is_some(), "callboard-{pod}: {path}");
        }
    }
}

#[test]
fn the_guide_enables_authentication() {
    const ADVICE: &str = "every client certificate is an administrator";
    let mut pods = Pods::start();
    probe(&pods);
    exec(&pods, "put /a kept");
    assert!(exec(&pods, "doctor").contains(ADVICE));

    for line in read("docs/kubernetes.md").lines().filter(|it| it.starts_with("kubectl exec")) {
        exec(&pods, line.split_once(" -- callboard ").unwrap().1);
    }
    assert!(!exec(&pods, "doctor").contains(ADVICE));

    pods.processes.wipe(0);
    pods.processes[0].restart();
    probe(&pods);
    assert!(exec(&pods, "status").contains("authentication on"));
    assert!(exec(&pods, "get /a --user root").contains("kept"));
    let response = certs::send_request(&pods.tls_client(), pods.clients(0), "GET", "/kv/a", "");
    assert_eq!(response.unwrap().0, 403);
}
