//! The documented recoveries of a pod whose volume is lost: automatic rejoin, and `callboard member
//! replace` from a healthy pod. They must work without restarting a healthy member.

use std::time::Duration;

use test_support::{certs, clock::poll, cluster::SETTLE, process::Process};

use super::pods::Pods;

/// Membership changes are rejected until all members have been connected for several seconds.
const REPLACE_TIMEOUT: Duration = Duration::from_secs(90);

/// Selects the manual procedure.
const MANUAL: &str = "--auto-rejoin=false";

#[test]
fn an_empty_pod_rejoins_by_itself() {
    let mut pods = Pods::start();
    put(&pods, 0, "initial");
    pods.processes.wipe(0);
    pods.processes[0].restart();
    send_until_ok(&pods, 0, "GET", "/v2/keys/initial?quorum=true", "");
}

/// The empty pod keeps its flags, and is restarted whenever it exits, as the kubelet does. It must
/// not take its old ID at any point during the replacement.
#[test]
fn a_crash_looping_pod_rejoins_without_a_change_to_the_stateful_set() {
    replace_every_pod(|pods, lost, healthy| {
        pods.processes[lost].spawn_with(&[MANUAL]);
        assert!(!pods.processes[lost].wait_exit().success(), "an empty pod must not start");
        pods.processes[lost].spawn_with(&[MANUAL]);
        start_replacement(pods, lost, healthy)
    });
}

/// Some deployments set `initial-cluster-state=existing` after bootstrap.
#[test]
fn a_pod_with_cluster_state_existing_rejoins() {
    replace_every_pod(|pods, lost, healthy| {
        let replacement = start_replacement(pods, lost, healthy);
        // The command prints this line once it has added the new member.
        let line = replacement.next_line(REPLACE_TIMEOUT).unwrap_or_default();
        assert!(line.contains("callboard serve"), "{line}");
        pods.processes[lost].spawn_with(&["--initial-cluster-state=existing"]);
        replacement
    });
}

fn start_replacement(pods: &Pods, lost: usize, healthy: usize) -> Process {
    let mut command = pods.exec(healthy);
    command.args(["member", "replace", &format!("callboard-{lost}"), "--yes"]);
    Process::spawn_piped(&mut command)
}

/// Wipes each pod's volume in turn, until no original member remains. `recover` gets the lost and a
/// healthy ordinal; it starts the empty pod and returns the running `member replace`.
fn replace_every_pod(recover: impl Fn(&mut Pods, usize, usize) -> Process) {
    let mut pods = Pods::start();
    put(&pods, 0, "initial");
    for lost in 0..3 {
        let healthy = (lost + 1) % 3;
        pods.processes.wipe(lost);
        let missed = format!("missed-by-{lost}");
        put(&pods, healthy, &missed);

        let mut replacement = recover(&mut pods, lost, healthy);
        let status = poll(REPLACE_TIMEOUT, || {
            let pod = &mut pods.processes[lost];
            if pod.exited().is_some() {
                pod.kill(); // resets the handle
                pod.spawn_with(&[MANUAL]);
            }
            replacement.exited()
        });
        assert!(status.is_some_and(|status| status.success()), "callboard-{lost}: {status:?}");

        // A learner is never ready, so this also shows that the new member was promoted.
        pods.processes[lost].wait_ready();
        for key in ["initial", &missed] {
            send_until_ok(&pods, lost, "GET", &format!("/v2/keys/{key}?quorum=true"), "");
        }
    }
}

fn put(pods: &Pods, pod: usize, key: &str) {
    send_until_ok(pods, pod, "PUT", &format!("/v2/keys/{key}"), "value=1");
}

/// Retries server errors, because the lost pod may have been the leader.
fn send_until_ok(pods: &Pods, pod: usize, method: &str, target: &str, form: &str) {
    let client = pods.tls_client();
    let response = poll(SETTLE, || {
        let response = certs::send_request(&client, pods.clients(pod), method, target, form);
        response.ok().filter(|(status, _)| *status < 500)
    });
    assert!(matches!(response, Some((200 | 201, _))), "{method} {target}: {response:?}");
}
