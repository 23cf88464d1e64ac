//! The error messages and exit status of the real binary for invalid configurations.

use std::process::Output;

use test_support::{programs::callboard_command, server::Server};

fn callboard(args: &[&str], env: &[(&str, &str)], dir: &std::path::Path) -> Output {
    callboard_command()
        .args(args)
        .env_clear()
        .envs(env.iter().copied())
        .current_dir(dir)
        .output()
        .unwrap()
}

/// Runs the binary with an invalid configuration. Returns the single line on standard error and the
/// exit status.
fn run_with_error(args: &[&str], env: &[(&str, &str)]) -> (String, i32) {
    let dir = tempfile::tempdir().unwrap();
    let output = callboard(args, env, dir.path());
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "", "{args:?}");
    let err = String::from_utf8(output.stderr).unwrap();
    assert_eq!(err.lines().count(), 1, "{args:?}: {err}");
    let files: Vec<_> = std::fs::read_dir(dir.path()).unwrap().collect();
    assert!(files.is_empty(), "no files were created: {files:?}");
    (err.trim_end().to_owned(), output.status.code().unwrap())
}

#[test]
fn a_new_member_waits_for_its_host_name() {
    let files = [("hosts", ""), ("nsswitch.conf", "hosts: files\n")];
    let mut server = Server::named("n1").with_etc_files(&files);
    let peer = server.peer_addr();
    server.spawn_with(&[&format!("--initial-cluster=n1=http://late.example:{}", peer.port())]);
    server.wait_for_log("cannot resolve http://late.example");
    std::fs::write(server.dir().join("hosts"), format!("{} late.example\n", peer.ip())).unwrap();
    server.wait_ready();
}

#[test]
fn an_error_is_one_line_with_etcds_exit_status() {
    for (args, env, line, status) in [
        (
            &["serve", "--nosuch"][..],
            &[][..],
            "callboard: unknown flag --nosuch; see `callboard serve --help`",
            2,
        ),
        (
            &["serve", "-heartbeat-interval=abc"],
            &[],
            "callboard: invalid value \"abc\" for --heartbeat-interval: expected a non-negative integer in milliseconds, or a duration such as 100ms or 2s",
            2,
        ),
        (
            &["serve", "stray"],
            &[],
            "callboard: \"stray\" is not a valid flag; expected --name=value or --name value",
            1,
        ),
        (
            &["serve"],
            &[("ETCD_ELECTION_TIMEOUT", "100")],
            "callboard: invalid value \"100\" for ETCD_ELECTION_TIMEOUT: expected at least 5 times heartbeat-interval (5 × 100 = 500) and at most 50000 milliseconds",
            1,
        ),
        (
            &["serve", "--name=a"],
            &[("ETCD_NAME", "b")],
            "callboard: conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line flag --name (either unset environment variable or disable flag)",
            1,
        ),
        (
            &["serve", "--config-file=none.toml"],
            &[],
            "callboard: configuration file none.toml: No such file or directory (os error 2)",
            1,
        ),
        (
            &["serve", "--key-file=a"],
            &[],
            "callboard: invalid value \"a\" for --key-file: requires --cert-file",
            1,
        ),
        (
            &["serve", "--name=x", "--initial-cluster=y=http://localhost:2380"],
            &[],
            "callboard: invalid value \"y=http://localhost:2380\" for --initial-cluster: expected a list that includes this member's name, \"x\"",
            1,
        ),
        (
            &["serve", "--log-outputs=none/x.log"],
            &[],
            "callboard: invalid value \"none/x.log\" for log-outputs: No such file or directory (os error 2); expected stderr, stdout or a writable file",
            1,
        ),
        (&["srve"], &[], "callboard: \"srve\" is not a command; did you mean serve?", 2),
    ] {
        assert_eq!(run_with_error(args, env), (line.to_owned(), status), "{args:?}");
    }
}

#[test]
fn version_and_help_go_to_standard_output() {
    let dir = tempfile::tempdir().unwrap();
    for (args, beginning) in [
        (&["--version"][..], "etcd Version: 3.6.0\n"),
        (&["serve", "--version"], "etcd Version: 3.6.0\n"),
        (&["--help"], "Callboard is a linearizable key-value store"),
        (&["serve", "-h"], "Run a member"),
    ] {
        let output = callboard(args, &[], dir.path());
        assert_eq!(output.status.code(), Some(0), "{args:?}");
        let out = String::from_utf8(output.stdout).unwrap();
        assert!(out.starts_with(beginning), "{args:?}: {out}");
        assert!(output.stderr.is_empty(), "{args:?}");
    }
}

#[test]
fn notices_are_printed_before_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let text = "listen-peer-urls: https://127.0.0.1:1
peer-transport-security:
  peer-cert-file: server.crt
";
    std::fs::write(dir.path().join("etcd.yml"), text).unwrap();
    let output = callboard(&["serve", "--config-file=etcd.yml"], &[], dir.path());
    let err = String::from_utf8(output.stderr).unwrap();
    assert_eq!(
        err.lines().collect::<Vec<_>>(),
        [
            "callboard: notice: ignoring unknown key peer-transport-security.peer-cert-file in etcd.yml, did you mean peer-transport-security.cert-file?",
            "callboard: invalid value \"https://127.0.0.1:1\" for key listen-peer-urls in etcd.yml: https requires --peer-cert-file and --peer-key-file, or --peer-auto-tls",
        ]
    );
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn no_store_is_created_while_an_ignored_setting_leads_to_one() {
    let mut server = Server::start(&[]);
    server.terminate();
    let (dir, data) = (tempfile::tempdir().unwrap(), server.data_dir().display().to_string());
    let (flag, wal) = (format!("--data-dir={data}"), format!("{data}/member/wal"));
    let file = "--config-file=tuned.toml";
    std::fs::write(dir.path().join("tuned.toml"), "[mailbox]\nraft-node = 8192\n").unwrap();
    for (args, env, ignored) in [
        (&[file][..], &[("ETCD_DATA_DIR", &*data)][..], "ETCD_DATA_DIR"),
        (&[file, &flag], &[], "--data-dir"),
        (&[file], &[("ETCD_WAL_DIR", &wal)], "ETCD_WAL_DIR"),
        (&[], &[("ETCD_DATA_DIR", &data), ("CALLBOARD_DATA_DIR", "new")], "ETCD_DATA_DIR"),
    ] {
        for mode in ["--check-config", "--check-config=false"] {
            let output = callboard(&[&["serve", mode], args].concat(), env, dir.path());
            let err = String::from_utf8(output.stderr).unwrap();
            assert!(err.contains(&data) && err.contains("holds a store"), "{err}");
            assert!(err.contains(&format!("{ignored} is ignored")), "{err}");
            assert_eq!(output.status.code(), Some(1));
        }
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    for (merge, data) in [("--merge-with-flags", &*data), ("--merge-with-flags=false", "unused")] {
        let args = ["serve", "--check-config", file, merge];
        assert!(callboard(&args, &[("ETCD_DATA_DIR", data)], dir.path()).status.success());
    }
}

#[test]
fn the_check_requires_a_ca_for_clients_of_a_generated_certificate() {
    let args = [
        "serve",
        "--check-config",
        "--auto-tls",
        "--client-cert-auth",
        "--listen-client-urls=https://127.0.0.1:1",
        "--advertise-client-urls=https://127.0.0.1:1",
    ];
    assert!(run_with_error(&args, &[]).0.contains("trusted-ca-file: required"));
}

#[test]
fn the_check_covers_the_settings_of_the_backup() {
    let dir = tempfile::tempdir().unwrap();
    for (flag, endpoint, expected) in [
        ("--name=n1", "http://127.0.0.1:1", None),
        ("--name=n1", "127.0.0.1:1", Some("invalid AWS_ENDPOINT_URL")),
        ("--backup-key-file=missing.key", "http://127.0.0.1:1", Some("missing.key")),
    ] {
        let env = [
            ("AWS_ENDPOINT_URL", endpoint),
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ];
        let args = ["serve", "--check-config", "--backup-to=s3://bucket", flag];
        let output = callboard(&args, &env, dir.path());
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), expected.is_none(), "{err}");
        assert!(err.contains(expected.unwrap_or("")), "{err}");
    }
}

#[test]
fn the_endpoint_and_role_of_an_aws_profile_are_not_silently_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("aws").display().to_string();
    let profile = "[p]\naws_access_key_id=dummy\naws_secret_access_key=dummy\nrole_arn=dummy\n\
                   endpoint_url=127.0.0.1:1";
    std::fs::write(&file, profile).unwrap();
    let env = [
        ("AWS_CONFIG_FILE", &*file),
        ("AWS_SHARED_CREDENTIALS_FILE", &file),
        ("AWS_PROFILE", "p"),
        ("AWS_ACCESS_KEY_ID", ""),
        ("AWS_SECRET_ACCESS_KEY", ""),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    let output = callboard(&["serve", "--check-config", "--backup-to=s3://b"], &env, dir.path());
    assert!(String::from_utf8_lossy(&output.stdout).contains("endpoint_url"), "{output:?}");

    let mut variables = test_support::bucket::Bucket::start().variables().to_vec();
    variables.extend(env.map(|(name, value)| (name, value.to_owned())));
    let mut server = Server::prepare(&["--backup-to=s3://b"]);
    server.spawn_with_variables(&variables);
    server.wait_ready();
    server.wait_for_log("role_arn is not supported");
}
