//! The client commands on the hosts and the workstation of a cluster from `callboard setup`.

use std::process::Command;

use test_support::programs;

/// Runs a function of `operator_commands.sh` with a private network and a private `/etc`.
fn run(function: &str) {
    let namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"];
    programs::require_namespaces(&namespaces);
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new("unshare")
        .args(namespaces)
        .args(["bash", "-c", include_str!("operator_commands.sh"), "bash", function])
        .arg(programs::callboard())
        .current_dir(&dir)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn diagnostics_find_the_member_of_a_host_from_setup() {
    run("host_from_setup");
}

#[test]
fn diagnostics_find_a_member_that_is_configured_by_hand() {
    run("host_by_hand");
}

#[test]
fn mailbox_sizes_that_differ_are_shown() {
    run("mailbox_sizes");
}

#[test]
fn the_context_follows_the_membership() {
    run("membership");
}

#[test]
fn the_socket_of_a_run_as_root_does_not_block_the_service() {
    run("socket_of_root");
}
