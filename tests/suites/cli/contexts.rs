//! Saved connection options: `context`.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use test_support::{
    certs::{CertificateSpec, TestCa, VALID},
    gate,
    process::free_addr,
    server::Server,
};

use crate::harness::{command, command_as_etcdctl, output_of, run};

#[test]
fn flags_override_variables_which_override_contexts() {
    let server = Server::start(&[]);
    let endpoint = server.endpoint();
    let callboard = |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = command(&server, args);
        command.env_remove("ETCDCTL_ENDPOINTS").envs(variables.iter().copied());
        let output = output_of(&mut command, b"");
        format!("{}{}", output.stdout, output.stderr)
    };
    let run = |args: &[&str]| callboard(args, &[]);
    // The endpoint in the error message shows which context was used.
    let bad = ["--dial-timeout=100ms", "--command-timeout=200ms"];
    assert_eq!(
        run(&[&["context", "save", "bad", "--endpoints=bad:x"], &bad[..]].concat()),
        "saved bad\n"
    );
    assert_eq!(run(&["context", "save", "good", "--endpoints", &endpoint]), "saved good\n");
    assert_eq!(run(&["context", "list"]), "bad\ngood\n");
    assert_eq!(run(&["context", "use", "good"]), "switched to context good\n");

    let put = |args: &[&str], variables: &[(&str, &str)]| {
        let output = callboard(&[&["put", "key", "value"], args].concat(), variables);
        if output == "OK\n" {
            "good"
        } else if output.contains("bad:") {
            "bad"
        } else {
            "other"
        }
    };
    let good = endpoint.as_str();
    for (args, variables, used) in [
        (&[][..], &[][..], "good"),
        (&["--context=bad"], &[], "bad"),
        (&[], &[("CALLBOARD_CONTEXT", "bad")], "bad"),
        (&["--context=good"], &[("CALLBOARD_CONTEXT", "bad")], "good"),
        (&[], &[("CALLBOARD_CONTEXT", "bad"), ("ETCDCTL_ENDPOINTS", good)], "good"),
        (&[], &[("ETCDCTL_ENDPOINTS", "bad:x")], "bad"),
        (&[], &[("ETCDCTL_ENDPOINTS", "bad:x"), ("CALLBOARD_ENDPOINTS", good)], "good"),
        (&["--endpoints=bad:x"], &[("CALLBOARD_ENDPOINTS", good)], "bad"),
    ] {
        assert_eq!(put(args, variables), used, "{args:?} {variables:?}");
    }
    let missing = run(&["get", "key", "--context", "goood"]);
    assert_eq!(missing, "callboard: there is no context \"goood\"\n  saved contexts: bad, good\n");

    // etcdctl ignores contexts, so a missing one is an error only for `callboard`.
    assert_eq!(callboard(&["get", "key"], &[("CALLBOARD_CONTEXT", "goood")]), missing);
    let mut etcdctl: Command = command_as_etcdctl(&server, &["get", "key"]);
    etcdctl.env("CALLBOARD_CONTEXT", "goood");
    assert_eq!(output_of(&mut etcdctl, b"").stdout, "key\nvalue\n");
}

#[test]
fn passwords_are_saved_only_on_demand() {
    let server = Server::start(&[]);
    let folder = server.dir().join("xdg");
    let run = |args: &[&str]| {
        let mut command = command(&server, &[&["context"], args].concat());
        output_of(command.env("XDG_CONFIG_HOME", &folder), b"from input\r\n")
    };
    let passwords = folder.join("callboard/passwords.toml");
    let saved = || fs::read_to_string(&passwords).unwrap_or_default();
    assert_eq!(run(&["save", "prod", "--user=root:secret", "--cacert=ca.pem"]).status, 0);
    assert_eq!(saved(), "");
    let contexts = fs::read_to_string(folder.join("callboard/contexts.toml")).unwrap();
    assert!(!contexts.contains("secret") && contexts.contains("user = \"root\""), "{contexts}");
    assert!(contexts.contains(&format!("cacert = \"{}/ca.pem\"", server.dir().display())));

    assert_eq!(run(&["save", "prod", "--save-password"]).status, 0);
    assert_eq!(saved(), "prod = \"from input\"\n");
    assert_eq!(fs::metadata(&passwords).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(run(&["show", "prod"]).stdout.contains("# with a saved password\n"));
    // The password belongs to the user.
    assert_eq!(run(&["save", "prod", "--user=guest"]).status, 0);
    assert!(!passwords.exists());
    assert_eq!(run(&["delete", "prod"]).stdout, "deleted prod\n");
    assert_eq!(run(&["show"]).status, 1);
}

#[test]
fn a_variable_cannot_direct_a_change_out_of_the_named_cluster() {
    // The same configuration gives the first two the same cluster ID.
    let [production, twin, staging] = [1, 1, 2].map(|port| {
        let url = format!("http://127.0.0.1:{port}");
        Server::start(&[
            &format!("--initial-advertise-peer-urls={url}"),
            &format!("--initial-cluster=n1={url}"),
        ])
    });
    // `ETCDCTL_ENDPOINTS` names `production`.
    let run = |line: &str| run(&production, &line.split(' ').collect::<Vec<_>>());
    for (name, endpoint, is_accepted) in [
        ("same", production.endpoint(), true),
        ("alias", gate::start(production.client_addr().to_string(), |_| false), true),
        ("twin", twin.endpoint(), false),
        ("staging", staging.endpoint(), false),
        ("invalid", "bad:x".to_owned(), false),
    ] {
        assert_eq!(run(&format!("context save {name} --endpoints={endpoint}")).status, 0);
        let output = run(&format!("--context={name} put /{name} 1"));
        assert_eq!(output.stderr.contains("unset ETCDCTL_ENDPOINTS"), !is_accepted, "{output:?}");
    }
    for (line, status) in [
        ("del --prefix /", 128),
        ("lease grant 60", 128),
        ("services drain web a --force", 128),
        ("revert /same", 128),
        ("revert /same --dry-run", 0),
        ("lease list", 0),
        ("services", 0),
        (&format!("put /flag 1 --endpoints={}", production.endpoint()), 0),
    ] {
        assert_eq!(run(&format!("{line} --context=staging")).status, status, "{line}");
    }
    assert_eq!(run("ls /").stdout, "alias\nflag\nsame\n");
    assert_eq!(run("lease list").stdout, "found 0 leases\n");
}

#[test]
fn a_full_cluster_accepts_deletions_at_another_address() {
    let url = "http://127.0.0.1:1";
    let [server, twin] = [(); 2].map(|()| {
        Server::start(&[
            &format!("--initial-advertise-peer-urls={url}"),
            &format!("--initial-cluster=n1={url}"),
            "--quota-backend-bytes=10000",
        ])
    });
    let fill = |server| {
        assert_ne!(run(server, &["put", "large", &"x".repeat(20_000)]).status, 0);
        assert!(run(server, &["alarm", "list"]).stdout.contains("NOSPACE"));
    };
    let delete_in = |endpoint: &str| {
        assert_eq!(run(&server, &["context", "save", "c", "--endpoints", endpoint]).status, 0);
        run(&server, &["--context=c", "del", "key"])
    };
    fill(&twin);
    assert_eq!(delete_in(&twin.endpoint()).status, 128, "only the twin is full");
    assert_eq!(run(&server, &["put", "key", "value"]).status, 0);
    fill(&server);
    assert_eq!(delete_in(&twin.endpoint()).status, 128, "the revisions differ");
    assert_eq!(delete_in(&gate::start(server.client_addr().to_string(), |_| false)).stdout, "1\n");
}

#[test]
fn a_certificate_identifies_the_cluster_of_an_unreachable_context() {
    let files = tempfile::tempdir().unwrap();
    let path = |name: &str| files.path().join(name).display().to_string();
    let ca = TestCa::new("ca");
    ca.write_ca_pair(files.path(), "ca");
    ca.sign(
        files.path(),
        "member",
        CertificateSpec { hosts: &["127.0.0.1", "127.0.0.2"], ..VALID },
    );
    let server = Server::start(&[]);
    let plain = format!("http://{}", server.endpoint());
    let tunnel = format!("https://{}", free_addr());
    let mut server = server.with([
        &format!("--listen-client-urls={plain},{tunnel}"),
        &format!("--cert-file={}", path("member.crt")),
        &format!("--key-file={}", path("member.key")),
    ]);
    server.restart();
    let cacert = format!("--cacert={}", path("ca.crt"));
    let other = Server::start(&[]);
    for (saved_host, endpoint, flag, status) in [
        ("127.0.0.2", &tunnel, None, 0),
        // Only the endpoints with such a certificate are used.
        ("127.0.0.2", &format!("https://{},{tunnel}", free_addr()), None, 0),
        ("127.0.0.2", &format!("http://{},{tunnel}", other.endpoint()), None, 0),
        ("127.0.0.2", &plain, None, 128),
        // Another cluster with the same CA.
        ("127.0.0.3", &tunnel, None, 128),
        ("127.0.0.3", &tunnel, Some("--insecure-skip-tls-verify"), 128),
        ("127.0.0.1", &tunnel, None, 128),
    ] {
        let saved = format!("--endpoints=https://{saved_host}:1");
        assert_eq!(run(&server, &["context", "save", "c", &saved, &cacert]).status, 0);
        let mut put = command(&server, &["--context=c", "put", "key", "value"]);
        let output = output_of(put.env("ETCDCTL_ENDPOINTS", endpoint).args(flag), b"");
        assert_eq!(output.status, status, "{saved_host} {endpoint}: {output:?}");
        assert_eq!(
            output.stderr.contains("no verified TLS certificate"),
            status != 0,
            "{output:?}"
        );
        let written = if status == 0 { "1\n" } else { "0\n" };
        assert_eq!(run(&server, &["del", "key"]).stdout, written, "{endpoint}");
        assert_eq!(run(&other, &["del", "key"]).stdout, "0\n", "{endpoint}");
    }
}
