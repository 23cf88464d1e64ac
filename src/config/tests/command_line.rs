//! Tests of flags, variables, cross-option rules and the bootstrap check.

use super::super::settings::{SETTINGS, SettingSupport};
use super::*;

#[test]
fn flags_use_go_syntax() {
    for args in [
        &["--name=x"][..],
        &["--name", "x"],
        &["-name", "x"],
        &["-name=x"],
        &["--name=y", "--name=x"], // the last one is used
    ] {
        assert_eq!(config(args).name, "x", "{args:?}");
    }
    for (args, pre_vote) in [
        (&["--pre-vote"][..], true),
        (&["-pre-vote=true"], true),
        (&["--pre-vote=F"], false),
        (&["--pre-vote=0"], false),
    ] {
        assert_eq!(config(args).pre_vote, pre_vote, "{args:?}");
    }
    assert_eq!(config(&["--quota-backend-bytes", "-1"]).quota_backend_bytes, None);
    assert_eq!(config(&["--quota-backend-bytes=0x1000"]).quota_backend_bytes, Some(4096));
    assert_eq!(config(&["--wal-dir="]).wal_dir, None);
    assert_eq!(config(&["--name", "--odd"]).name, "--odd", "the next argument is the value");
    assert_eq!(config(&["--initial-cluster-token=a=b"]).initial_cluster_token, "a=b");
    assert_eq!(config(&["--name", "x", "--"]).name, "x");
}

#[test]
fn flags_become_typed_values() {
    let config = config(&[
        "--name=n1",
        "--wal-dir=/wal",
        "--listen-client-urls=http://0.0.0.0:2379,http://127.0.0.1:4001",
        "--advertise-client-urls=http://n1.example:2379",
        "--initial-advertise-peer-urls=http://10.0.0.1:2380",
        "--initial-cluster=n2=http://10.0.0.2:2380,n1=http://10.0.0.1:2380,n2=http://10.0.0.2:7001",
        "--initial-cluster-state=existing",
        "--listen-metrics-urls=http://127.0.0.1:2381",
        "--metrics=extensive",
        "--warning-apply-duration=1m30s",
        "--log-outputs=stderr,stdout,/var/log/x.log,stderr,systemd/journal",
        "--log-format=pretty",
        "--cors=http://a.example, http://b.example",
        "--host-whitelist=",
        "--mailbox-watch=1",
        "--http-workers=3",
        "--auth-token-ttl=60",
    ]);
    assert_eq!(config.data_dir, Path::new("n1.etcd"));
    assert_eq!(config.wal_dir.as_deref(), Some(Path::new("/wal")));
    assert_eq!(config.listen_client_urls.len(), 2);
    assert_eq!(config.advertise_client_urls[0].host(), "n1.example");
    let members: Vec<(&str, usize)> =
        config.initial_cluster.iter().map(|m| (m.name.as_str(), m.peer_urls.len())).collect();
    assert_eq!(members, [("n2", 2), ("n1", 1)], "in the order given");
    assert_eq!(config.initial_cluster_state, ClusterState::Existing);
    assert_eq!(config.metrics, MetricsDetail::Extensive);
    assert_eq!(config.warning_apply_duration, Duration::from_secs(90));
    let file = LogOutput::File("/var/log/x.log".into());
    assert_eq!(config.log_outputs, [LogOutput::Stderr, LogOutput::Stdout, file]);
    assert_eq!(config.log_format, LogFormat::Console);
    assert_eq!(config.cors, ["http://a.example", "http://b.example"]);
    assert_eq!(config.host_whitelist, [""; 0]);
    assert_eq!((config.mailbox_watch, config.http_workers), (1, 3));
    assert_eq!(config.auth_token_ttl_seconds, 60);
}

#[test]
fn the_default_initial_cluster_is_this_member_alone() {
    let named = config(&["--name=n7", "--initial-advertise-peer-urls=http://10.0.0.7:2380"]);
    assert_eq!(named.initial_cluster[0].name, "n7");
    assert_eq!(named.initial_cluster[0].peer_urls[0].as_str(), "http://10.0.0.7:2380");
    assert_eq!(verify_bootstrap(&named), Ok(()));
}

#[test]
fn command_line_errors_have_the_exit_status_of_etcd() {
    for (args, line, code) in [
        (&["--nosuch=1"][..], "unknown flag --nosuch; see `callboard serve --help`", 2),
        (
            &["--port", "80"],
            "unknown flag --port, did you mean --listen-client-urls?; see `callboard serve --help`",
            2,
        ),
        (
            &["-heartbeat-intervall", "5"],
            "unknown flag --heartbeat-intervall, did you mean --heartbeat-interval?; see `callboard serve --help`",
            2,
        ),
        (
            &["-heartbeat-interval=abc"],
            "invalid value \"abc\" for --heartbeat-interval: expected a non-negative integer in milliseconds, or a duration such as 100ms or 2s",
            2,
        ),
        (
            &["--initial-cluster-state=foo"],
            "invalid value \"foo\" for --initial-cluster-state: expected one of new, existing",
            2,
        ),
        (
            &["--pre-vote=maybe"],
            "invalid value \"maybe\" for --pre-vote: expected true or false",
            2,
        ),
        (&["--proxy"], "flag needs an argument: --proxy=VALUE", 2),
        (
            &["---name=x"],
            "bad flag syntax: \"---name=x\"; expected --name=value or --name value",
            2,
        ),
        (
            &["--listen-client-urls", "foo", "--advertise-client-urls", "http://a:1"],
            "invalid value \"foo\" for --listen-client-urls: expected URLs whose scheme is http, https, unix or unixs, such as http://127.0.0.1:2379",
            2,
        ),
        (
            &["--grpc-keepalive-timeout=20"],
            "invalid value \"20\" for --grpc-keepalive-timeout: expected a duration with a unit, such as 100ms, 5s, 10m or 1h30m",
            2,
        ),
        (
            &["--mailbox-store=0"],
            "invalid value \"0\" for --mailbox-store: expected an integer from 1 to 16777216",
            2,
        ),
        (
            &["--experimental-warning-apply-duration=x"],
            "invalid value \"x\" for --experimental-warning-apply-duration: expected a duration with a unit, such as 100ms, 5s, 10m or 1h30m",
            2,
        ),
        (
            &["--cors=http://a,foo"],
            "invalid value \"http://a,foo\" for --cors: expected *, none, or comma-separated origins, such as https://a.example",
            2,
        ),
        (
            &["--initial-cluster=foo"],
            "invalid value \"foo\" for --initial-cluster: expected comma-separated name=url pairs, such as n1=http://10.0.0.1:2380",
            1,
        ),
        (
            &["--initial-cluster=a=http://a:1,b=b:1"],
            "invalid value \"a=http://a:1,b=b:1\" for --initial-cluster: expected comma-separated name=url pairs, such as n1=http://10.0.0.1:2380; invalid entry: \"b=b:1\"",
            1,
        ),
        (
            &["--advertise-client-urls=http://a:1,b:1"],
            "invalid value \"http://a:1,b:1\" for --advertise-client-urls: expected URLs whose scheme is http, https, unix or unixs, such as http://127.0.0.1:2379; invalid entry: \"b:1\"",
            2,
        ),
        // The following values can be parsed, but a rule forbids them.
        (&["stray"], "\"stray\" is not a valid flag; expected --name=value or --name value", 1),
        (
            &["--pre-vote", "false"],
            "\"false\" is not a valid flag; expected --name=value or --name value",
            1,
        ),
        (
            &["--election-timeout=200"],
            "invalid value \"200\" for --election-timeout: expected at least 5 times heartbeat-interval (5 × 100 = 500) and at most 50000 milliseconds",
            1,
        ),
        (
            &["--heartbeat-interval=300"],
            "invalid value \"300\" for --heartbeat-interval: expected at most a fifth of election-timeout, which is 1000",
            1,
        ),
        (
            &["--heartbeat-interval=0"],
            "invalid value \"0\" for --heartbeat-interval: expected a positive number of milliseconds",
            1,
        ),
        (
            &["--election-timeout=60000"],
            "invalid value \"60000\" for --election-timeout: expected at least 5 times heartbeat-interval (5 × 100 = 500) and at most 50000 milliseconds",
            1,
        ),
        (
            &["--listen-client-urls=http://127.0.0.1:2379"],
            "invalid value \"http://127.0.0.1:2379\" for --listen-client-urls: requires --advertise-client-urls, the URLs at which clients reach this member",
            1,
        ),
        (
            &["--listen-peer-urls=http://a.example:2380"],
            "invalid value \"http://a.example:2380\" for --listen-peer-urls: expected URLs with an IP address or localhost to listen on, such as http://127.0.0.1:2379 or http://0.0.0.0:2379",
            1,
        ),
        (
            &["--advertise-client-urls=http://:2379"],
            "invalid value \"http://:2379\" for --advertise-client-urls: expected URLs with a host and a port that others can reach, such as http://10.0.0.1:2379",
            1,
        ),
        (&["--name="], "invalid value \"\" for --name: expected a non-empty name", 1),
        (
            &["--auto-compaction-mode=foo"],
            "invalid value \"foo\" for --auto-compaction-mode: expected revision or periodic",
            1,
        ),
        (
            &["--log-outputs=default,stdout"],
            "invalid value \"default,stdout\" for --log-outputs: expected default alone, or a comma-separated list of stderr, stdout, systemd/journal and file paths",
            1,
        ),
        (
            &["--max-learners=1", "--experimental-max-learners=2"],
            "--max-learners and --experimental-max-learners are the same option; set only one",
            1,
        ),
        (
            &["--name=a\nb", "--election-timeout=1\u{1b}"],
            "invalid value \"1\\u{1b}\" for --election-timeout: expected a non-negative integer in milliseconds, or a duration such as 100ms or 2s",
            2,
        ),
    ] {
        assert_eq!(rejected(args, &[]), (line.to_owned(), code), "{args:?}");
    }
}

#[test]
fn contradictory_tls_settings_and_missing_features_are_rejected() {
    for (args, line) in [
        (
            &["--peer-cert-file=a.crt"][..],
            "invalid value \"a.crt\" for --peer-cert-file: requires --peer-key-file",
        ),
        (
            &["--peer-client-key-file=a.key"],
            "invalid value \"a.key\" for --peer-client-key-file: requires --peer-client-cert-file",
        ),
        (
            &["--peer-client-cert-auth"],
            "invalid value \"true\" for --peer-client-cert-auth: requires --peer-trusted-ca-file",
        ),
        (
            &["--peer-crl-file=x"],
            "invalid value \"x\" for --peer-crl-file: requires --peer-trusted-ca-file",
        ),
        (
            &["--peer-auto-tls", "--peer-cert-allowed-cn=x", "--peer-trusted-ca-file=ca"],
            "invalid value \"x\" for --peer-cert-allowed-cn: conflicts with --peer-auto-tls, whose certificates are not signed by a CA",
        ),
        (
            &["--peer-auto-tls", "--peer-ca-file=x"],
            "invalid value \"x\" for --peer-ca-file: conflicts with --peer-auto-tls, whose certificates are not signed by a CA",
        ),
        (
            &["--peer-client-cert-auth", "--peer-trusted-ca-file=ca"],
            "invalid value \"http://localhost:2380\" for --listen-peer-urls (default): expected only https URLs, because members must present a certificate",
        ),
        (
            &["--peer-ca-file=ca", "--listen-peer-urls=http://127.0.0.1:1"],
            "invalid value \"http://127.0.0.1:1\" for --listen-peer-urls: expected only https URLs, because members must present a certificate",
        ),
        (
            &["--listen-peer-urls=https://127.0.0.1:1"],
            "invalid value \"https://127.0.0.1:1\" for --listen-peer-urls: https requires --peer-cert-file and --peer-key-file, or --peer-auto-tls",
        ),
        (
            &[
                "--listen-client-urls=http://127.0.0.1:1,https://127.0.0.1:2",
                "--advertise-client-urls=http://a:1",
            ],
            "invalid value \"http://127.0.0.1:1,https://127.0.0.1:2\" for --listen-client-urls: https requires --cert-file and --key-file, or --auto-tls",
        ),
        (&["--cert-file=a.crt"], "invalid value \"a.crt\" for --cert-file: requires --key-file"),
        (&["--key-file=a.key"], "invalid value \"a.key\" for --key-file: requires --cert-file"),
        (
            &["--auto-tls", "--self-signed-cert-validity=0"],
            "invalid value \"0\" for --self-signed-cert-validity: expected a positive number of years",
        ),
        (
            &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
            "invalid value \"TLS1.2\" for --tls-max-version: expected tls-min-version or later",
        ),
        (
            &[
                "--peer-client-cert-auth",
                "--peer-trusted-ca-file=ca",
                "--peer-auto-tls=false",
                "--peer-cert-file=c",
                "--peer-key-file=k",
                "--listen-peer-urls=http://127.0.0.1:1,https://127.0.0.1:1",
            ],
            "invalid value \"http://127.0.0.1:1,https://127.0.0.1:1\" for --listen-peer-urls: expected only https URLs, because members must present a certificate",
        ),
        (
            &["--peer-ca-file=ca", "--listen-peer-urls=unix:///x"],
            "invalid value \"unix:///x\" for --listen-peer-urls: expected only https URLs, because members must present a certificate",
        ),
    ] {
        assert_eq!(rejected(args, &[]), (line.to_owned(), 1), "{args:?}");
    }
    assert_eq!(
        rejected(&["--discovery-password=secret"], &[]).0,
        "unsupported value \"***\" for --discovery-password: this version does not support authentication to discovery servers"
    );
    for setting in SETTINGS.iter().filter(|s| matches!(s.support, SettingSupport::NotYet(_))) {
        let flag = format!("--{}={}", setting.name, setting.default);
        assert!(try_load(&[&flag], &[]).is_ok(), "{flag} is the default");
    }
}

#[test]
fn peer_tls_settings_are_combined() {
    let tls = |args: &[&str]| loaded(args, &[]).config.peer_tls;
    let file = |name, path: &str| Some(crate::tls::FileSetting { name, path: path.into() });
    let files = ["--peer-cert-file=c", "--peer-key-file=k", "--peer-trusted-ca-file=ca"];
    let same_files = tls(&files);
    assert_eq!(same_files.port.serving.cert_file, file("peer-cert-file", "c"));
    assert_eq!(same_files.outgoing, same_files.port.serving);
    assert!(same_files.port.serving.client_cert_auth && same_files.checks_address);

    let client_files = ["--peer-client-cert-file=c2", "--peer-client-key-file=k2"];
    let skip = "--experimental-peer-skip-client-san-verification";
    let args: Vec<&str> = files.into_iter().chain(client_files).chain([skip]).collect();
    let own_files = tls(&args);
    assert_eq!(own_files.port.serving, same_files.port.serving);
    assert_eq!(own_files.outgoing.cert_file, file("peer-client-cert-file", "c2"));
    assert_eq!(own_files.outgoing.key_file, file("peer-client-key-file", "k2"));
    assert_eq!(own_files.outgoing.ca_file, same_files.outgoing.ca_file);
    assert!(!own_files.checks_address);

    let auto = tls(&["--peer-auto-tls"]);
    assert!(auto.outgoing.insecure_skip_verify && auto.port.is_self_signed());
    assert!(!tls(&["--peer-auto-tls", files[0], files[1]]).outgoing.insecure_skip_verify);
    assert_eq!(tls(&["--discovery-srv=a.example"]).server_name.as_deref(), Some("a.example"));
    assert_eq!(tls(&["--discovery-srv=a.example", files[2]]).server_name, None);
}

#[test]
fn listeners_that_require_no_client_certificate_are_reported() {
    let certificate = ["--cert-file=c", "--key-file=k"];
    let client_auth = ["--client-cert-auth", "--trusted-ca-file=ca"];
    let plain_http = "--listen-client-http-urls=http://127.0.0.1:1";
    let https = ["--listen-client-urls=https://127.0.0.1:1", "--advertise-client-urls=https://a:1"];
    let metrics = "--listen-metrics-urls=http://127.0.0.1:2";
    let reported = |args: &[&[&str]]| -> Vec<String> {
        let notices = loaded(&args.concat(), &[]).notices.into_iter();
        let settings = notices.filter_map(|notice| {
            let (setting, text) = notice.split_once(": ")?;
            text.contains("do not require a client certificate").then(|| setting.to_owned())
        });
        settings.collect()
    };
    assert_eq!(reported(&[&client_auth]), ["option listen-client-urls"]);
    assert_eq!(reported(&[&["--ca-file=ca"]]), ["option listen-client-urls"], "2.3's name");
    assert_eq!(reported(&[&client_auth, &certificate, &https, &[metrics]]), [""; 0]);
    assert_eq!(
        reported(&[&client_auth, &certificate, &https, &[plain_http]]),
        ["option listen-client-http-urls"]
    );
    assert_eq!(reported(&[&["--peer-trusted-ca-file=ca"]]), ["option listen-peer-urls"]);
    assert_eq!(reported(&[&certificate]), [""; 0], "clients need no certificate");
}

#[test]
fn settings_without_effect_are_accepted_and_reported() {
    let LoadedConfig { config, notices, .. } = loaded(
        &["--backend-batch-limit=-5", "--enable-pprof", "-v", "--snapshot=x"],
        &[("ETCD_FEATURE_GATES", "InitialCorruptCheck=false"), ("ETCD_SOCKET_REUSE_PORT", "1")],
    );
    assert_eq!(config, Config::default());
    let starts: Vec<&str> = notices.iter().map(|n| n.split(" effect").next().unwrap()).collect();
    assert_eq!(
        starts,
        [
            "option --backend-batch-limit has no",
            "option --enable-pprof has no",
            "option ETCD_FEATURE_GATES has no",
            "option --snapshot has no",
            "option ETCD_SOCKET_REUSE_PORT has no",
            "option --v has no",
        ]
    );
}

#[test]
fn auto_compaction_settings_mean_what_they_mean_in_etcd() {
    let hours = |h: u64| AutoCompaction::Period(Duration::from_secs(3600 * h));
    for (args, expected) in [
        (&[][..], AutoCompaction::Default),
        (&["--auto-compaction-mode=Revision"], AutoCompaction::Default),
        (
            &["--auto-compaction-mode=revision", "--auto-compaction-retention=10"],
            AutoCompaction::Revisions(10),
        ),
        (
            &["--auto-compaction-mode=revision", "--auto-compaction-retention=0"],
            AutoCompaction::Off,
        ),
        (&["--auto-compaction-mode=PERIODIC"], AutoCompaction::Off),
        (&["--auto-compaction-mode=periodic", "--auto-compaction-retention=2"], hours(2)),
        (&["--auto-compaction-mode=periodic", "--auto-compaction-retention=1h"], hours(1)),
        (&["--auto-compaction-retention=1"], hours(1)),
        (&["--experimental-auto-compaction-retention=3"], hours(3)),
        (&["--auto-compaction-retention=5m"], AutoCompaction::Period(Duration::from_secs(300))),
        (&["--auto-compaction-retention=0"], AutoCompaction::Off),
    ] {
        assert_eq!(config(args).auto_compaction, expected, "{args:?}");
    }
    assert_eq!(loaded(&["--auto-compaction-mode=periodic"], &[]).notices.len(), 1);
    for args in [
        &["--auto-compaction-mode=revision", "--auto-compaction-retention=5x"][..],
        &["--auto-compaction-mode=periodic", "--auto-compaction-retention=-1h"],
        &["--auto-compaction-retention=99999999999999999"],
        &["--auto-compaction-retention=often"],
    ] {
        let (line, code) = rejected(args, &[]);
        assert!(line.contains("for --auto-compaction-retention: expected"), "{line}");
        assert_eq!(code, 1);
    }
}

#[test]
fn variables_set_the_same_settings_as_flags() {
    let env = [("ETCD_NAME", "etcd"), ("CALLBOARD_NAME", "ours"), ("ETCD_PRE_VOTE", "false")];
    let LoadedConfig { config, notices, .. } = loaded(&[], &env);
    assert_eq!(config.name, "ours", "CALLBOARD_ takes precedence");
    assert_eq!(notices, ["option ETCD_NAME has no effect: CALLBOARD_NAME is set"]);
    assert!(!config.pre_vote);
    assert_eq!(loaded(&["--name=x"], &[("ETCD_NAME", "")]).config.name, "x", "empty means not set");
    assert_eq!(
        loaded(&[], &[("CALLBOARD_NAME", ""), ("ETCD_NAME", "etcd")]).config.name,
        "etcd",
        "an empty variable takes no precedence"
    );
    let advertised = [
        ("ETCD_LISTEN_CLIENT_URLS", "http://127.0.0.1:1"),
        ("CALLBOARD_ADVERTISE_CLIENT_URLS", "http://a:1"),
    ];
    assert_eq!(loaded(&[], &advertised).config.advertise_client_urls[0].as_str(), "http://a:1");
    let old_name = [("ETCD_EXPERIMENTAL_WARNING_APPLY_DURATION", "1s")];
    assert_eq!(loaded(&[], &old_name).config.warning_apply_duration, Duration::from_secs(1));
    let unknown = [
        ("ETCD_NAMES", "x"),
        ("CALLBOARD_ENDPOINTS", "127.0.0.1:2379"), // for client commands
        ("CALLBOARD_SERVICE_HOST", "y"),
        ("ETCDCTL_API", "3"),
        ("ETCD_UNSUPPORTED_ARCH", "arm64"),
        ("HOME", "/root"),
    ];
    assert_eq!(
        loaded(&[], &unknown).notices,
        [
            "unrecognized environment variable CALLBOARD_SERVICE_HOST",
            "unrecognized environment variable ETCD_NAMES, did you mean ETCD_NAME?",
        ]
    );
}

#[test]
fn errors_in_variables_have_exit_status_1() {
    for (args, env, line) in [
        (
            &["--name=default"][..],
            &[("ETCD_NAME", "a")][..],
            "conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line flag --name (either unset environment variable or disable flag)",
        ),
        (
            &["--name=default"],
            &[("CALLBOARD_NAME", "a")],
            "conflicting environment variable \"CALLBOARD_NAME\" is shadowed by corresponding command-line flag --name (either unset environment variable or disable flag)",
        ),
        (
            &[],
            &[("ETCD_HEARTBEAT_INTERVAL", "abc")],
            "invalid value \"abc\" for ETCD_HEARTBEAT_INTERVAL: expected a non-negative integer in milliseconds, or a duration such as 100ms or 2s",
        ),
        (
            &[],
            &[("ETCD_INITIAL_CLUSTER_STATE", "foo")],
            "invalid value \"foo\" for ETCD_INITIAL_CLUSTER_STATE: expected one of new, existing",
        ),
        (
            &[],
            &[("CALLBOARD_PEER_CERT_FILE", "a.crt")],
            "invalid value \"a.crt\" for CALLBOARD_PEER_CERT_FILE: requires --peer-key-file",
        ),
        (
            &[],
            &[("ETCD_CONFIG_FILE", "/does/not/exist.yaml")],
            "configuration file /does/not/exist.yaml: No such file or directory (os error 2)",
        ),
    ] {
        assert_eq!(rejected(args, env), (line.to_owned(), 1));
    }
}

#[test]
fn the_initial_settings_are_checked_for_a_member_without_data() {
    let check = |args: &[&str]| {
        verify_bootstrap(&config(args)).map_err(|e| (e.to_string(), e.exit_status().code()))
    };
    assert_eq!(check(&["--name=x", "--initial-cluster=x=http://localhost:2380"]), Ok(()));
    assert_eq!(
        check(&["--name=x", "--initial-cluster=x=http://127.0.0.1:2380"]),
        Ok(()),
        "localhost is resolved"
    );
    for args in [
        &["--initial-cluster=default=http://localhost:2380,b=http://10.0.0.2:2380"][..],
        &["--initial-cluster=default=http://10.0.0.3:1", "--initial-cluster-state=existing"],
        &["--discovery=http://a:1/token"],
        &["--discovery-srv=example"],
        &["--discovery-srv=example", "--initial-cluster-state=existing"],
    ] {
        assert_eq!(check(args), Ok(()), "{args:?}");
    }
    for (args, line) in [
        (
            &["--name=x", "--initial-cluster=y=http://localhost:2380"][..],
            "invalid value \"y=http://localhost:2380\" for --initial-cluster: expected a list that includes this member's name, \"x\"",
        ),
        (
            &["--initial-cluster=default=http://localhost:2390"],
            "invalid value \"http://localhost:2380\" for --initial-advertise-peer-urls: expected the URLs of \"default\" in initial-cluster: http://localhost:2390",
        ),
        (
            &["--initial-cluster=default=http://localhost:2380,b=http://localhost:2380"],
            "invalid value \"default=http://localhost:2380,b=http://localhost:2380\" for --initial-cluster: two members have the same URL",
        ),
        (
            &["--initial-cluster-state=existing", "--discovery=http://a:1/token"],
            "invalid value \"http://a:1/token\" for --discovery: requires --initial-cluster-state=new; a joining member needs --initial-cluster instead",
        ),
    ] {
        assert_eq!(check(args), Err((line.to_owned(), 1)));
    }
}

#[test]
fn arguments_and_variables_must_be_utf_8() {
    use std::os::unix::ffi::OsStringExt;
    let odd = OsString::from_vec(b"--name=\xff".to_vec());
    let error = flags::parse([odd.clone()]).unwrap_err();
    assert_eq!(error.to_string(), "argument: not valid UTF-8: \"--name=\u{fffd}\"");
    let error = Variables::new([(OsString::from("ETCD_NAME"), odd.clone())]).unwrap_err();
    assert!(error.to_string().starts_with("variable ETCD_NAME: not valid UTF-8"), "{error}");
    assert!(Variables::new([(OsString::from("LS_COLORS"), odd)]).is_ok(), "not a variable of ours");
}

#[test]
fn a_proxy_has_timeouts_and_needs_no_advertised_urls() {
    assert_eq!(Config::default().proxy, ProxyMode::Off);
    let listen = "--listen-client-urls=http://127.0.0.1:1";
    assert!(rejected(&[listen], &[]).0.contains("--advertise-client-urls"));
    for (word, mode) in [("on", ProxyMode::On), ("readonly", ProxyMode::ReadOnly)] {
        let word = format!("--proxy={word}");
        let parsed = config(&[listen, &word, "--proxy-read-timeout=7", "--proxy-dial-timeout=0"]);
        let millis = Duration::from_millis;
        assert_eq!((parsed.proxy, parsed.proxy_read_timeout), (mode, millis(7)));
        assert_eq!(
            (parsed.proxy_dial_timeout, parsed.proxy_failure_wait),
            (millis(0), millis(5000))
        );
    }
    assert!(rejected(&["--proxy=off", listen], &[]).0.contains("--advertise-client-urls"));
}

#[test]
fn an_explicit_retention_wins_over_the_default_history_limit() {
    for (args, bytes_max, quota) in [
        (&[][..], 1 << 30, Some(2 << 30)),
        (&["--quota-backend-bytes=104857600"], 50 << 20, Some(100 << 20)),
        (&["--quota-backend-bytes=-1"], 1 << 30, None),
        (&["--auto-compaction-retention=1h"], 0, None),
        (&["--auto-compaction-retention=1h", "--history-bytes-max=7"], 7, None),
    ] {
        let config = config(args);
        assert_eq!(
            (config.history_bytes_max, config.history_quota()),
            (bytes_max, quota),
            "{args:?}"
        );
    }
}
