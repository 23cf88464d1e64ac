//! Saved connection options: `context`.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use test_support::{
    certs::{CertificateSpec, TestCa, VALID},
    process::free_addr,
    server::Server,
};

use crate::harness::{command, command_as_etcdctl, output_of, run, succeed};

#[test]
fn flags_override_variables_which_override_the_current_context() {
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
fn the_context_flag_overrides_the_cluster_of_the_variables() {
    let [production, staging] = ["production", "staging"].map(|name| {
        let server = Server::start(&["--bcrypt-cost=4"]);
        for line in [&format!("put /db {name}"), "user add root:root", "auth enable"] {
            succeed(&server, line);
        }
        server
    });
    let endpoints = format!("--endpoints={}", staging.endpoint());
    succeed(&production, &format!("context save anonymous {endpoints}"));
    succeed(
        &production,
        &format!("context save admin {endpoints} --user=root:root --save-password"),
    );
    let cluster = production.endpoint();
    let (cluster, user) = (("ETCDCTL_ENDPOINTS", &*cluster), ("ETCDCTL_USER", "root:root"));
    for (context, variables, expected) in [
        ("admin", &[cluster][..], "staging\n"),
        (
            "admin",
            &[cluster, ("CALLBOARD_PASSWORD", "other"), ("ETCDCTL_CERT", "/no")],
            "staging\n",
        ),
        ("admin", &[("ETCDCTL_DISCOVERY_SRV", "invalid"), ("ETCDCTL_CACERT", "/no")], "staging\n"),
        ("anonymous", &[user], "staging\n"),
        // These credentials are meant for the other cluster.
        ("anonymous", &[cluster, user], ""),
    ] {
        let mut get =
            command(&production, &["--context", context, "get", "/db", "--print-value-only"]);
        let output = output_of(get.env_remove(cluster.0).envs(variables.iter().copied()), b"");
        assert_eq!(output.stdout, expected, "{context} {variables:?}: {output:?}");
    }
}

#[test]
fn the_context_flag_overrides_the_ca_of_the_variables() {
    let files = tempfile::tempdir().unwrap();
    let path = |name: &str| files.path().join(name).display().to_string();
    let ca = TestCa::new("ca");
    ca.write_ca_pair(files.path(), "ca");
    ca.sign(files.path(), "member", CertificateSpec { hosts: &["127.0.0.1"], ..VALID });
    TestCa::new("other").write_ca_pair(files.path(), "other");
    let server = Server::start(&[]);
    let plain = format!("http://{}", server.endpoint());
    let secure = format!("https://{}", free_addr());
    let mut server = server.with([
        &format!("--listen-client-urls={plain},{secure}"),
        &format!("--cert-file={}", path("member.crt")),
        &format!("--key-file={}", path("member.key")),
    ]);
    server.restart();
    for (saved, variable, is_trusted) in [
        ("ca.crt", ("ETCDCTL_CACERT", &*path("other.crt")), true),
        ("other.crt", ("ETCDCTL_CACERT", &path("ca.crt")), false),
        ("other.crt", ("ETCDCTL_INSECURE_SKIP_TLS_VERIFY", "true"), false),
    ] {
        let save = ["context", "save", "c", "--endpoints", &secure, "--cacert", &path(saved)];
        assert_eq!(run(&server, &save).status, 0);
        let mut get = command(&server, &["--context=c", "get", "key"]);
        let output = output_of(get.env_remove("ETCDCTL_ENDPOINTS").envs([variable]), b"");
        assert_eq!(output.status == 0, is_trusted, "{saved} {variable:?}: {output:?}");
    }
}
