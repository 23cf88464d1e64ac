//! Tests how values are written in unit files, environment files and templates. The expected
//! results match etcd 3.4 and 3.5.1, except that Callboard also accepts surrounding whitespace and
//! quotes.

use super::super::settings::{Kind, SETTINGS, Unit, by_name};
use super::*;

/// Returns `text` as the option stores it, `None` if it is invalid.
fn read(name: &str, text: &str) -> Option<String> {
    let setting = by_name(name).unwrap();
    let text = setting.normalize(text);
    setting.check(&text).ok().map(|()| text)
}

#[test]
fn settings_of_one_kind_accept_the_same_notations() {
    for setting in SETTINGS {
        let (accepted, rejected): (&[&str], &[&str]) = match setting.kind {
            Kind::Bool => (
                &[
                    "1", "t", "T", "true", "TRUE", "True", "0", "F", " true", "true\r", "\"true\"",
                    "'0'",
                ],
                &["", "yes", "on", "2", "tRUE", "\"\""],
            ),
            // The accepted numbers depend on the bounds of each option and are tested below.
            Kind::Count(..) | Kind::Signed => {
                (&[], &["", "10.0", "1e3", "1k", "abc", "0x", "08", "1 0", "--1"])
            }
            Kind::Duration => (
                &["0", "0s", "5s", "+5s", "-5s", "1.5h", "1h30m", "5m0s", "5s ", "\"5s\"", "5s\r"],
                &["", "5", "5000", "5S", "5 s", "1d", "--5s"],
            ),
            _ => (&[], &[]),
        };
        for text in accepted {
            assert!(read(setting.name, text).is_some(), "{} {text:?}", setting.name);
        }
        for text in rejected.iter().filter(|_| !setting.is_ignored()) {
            assert!(read(setting.name, text).is_none(), "{} {text:?}", setting.name);
        }
        if let Kind::Count(0, max) = setting.kind
            && max >= 16
        {
            for text in ["0", "0x10", "010", "0b1", "0o17", "1_0", " 10", "10\r\n", "\"10\""] {
                assert!(read(setting.name, text).is_some(), "{} {text:?}", setting.name);
            }
        }
        if let Kind::Choice(words) = setting.kind {
            for word in words {
                let quoted = format!(" \"{}\"\r", word.to_uppercase());
                assert_eq!(read(setting.name, &quoted).as_deref(), Some(*word), "{}", setting.name);
            }
            assert_eq!(read(setting.name, "nonsense"), None, "{}", setting.name);
            let expected = setting.expected();
            assert!(!expected.starts_with(',') && !expected.contains(", ,"), "{expected}");
        }
    }
}

#[test]
fn choices_and_empty_values_are_accepted_as_in_etcd() {
    for (text, level) in [
        ("INFO", "info"),
        ("Warn", "warn"),
        ("warning", "warn"),
        ("DPANIC", "dpanic"),
        ("panic", "panic"),
        ("fatal", "fatal"),
        ("", "info"),
    ] {
        assert_eq!(config(&[&format!("--log-level={text}")]).log_level, level);
    }
    for empty in [
        "--metrics=",
        "--listen-client-urls=",
        "--advertise-client-urls=",
        "--auto-compaction-mode=",
        "--auto-compaction-retention=",
        "--backend-bbolt-freelist-type=",
        "--log-outputs=default,default",
        "--cors=",
    ] {
        assert_eq!(config(&[empty]), Config::default(), "{empty}");
    }
    for rejected_by_etcd in ["--initial-cluster-state=", "--proxy=", "--log-format=", "--name="] {
        rejected(&[rejected_by_etcd], &[]);
    }
}

#[test]
fn lists_may_have_empty_entries_and_whitespace() {
    let urls = |urls: &[Url]| urls.iter().map(|url| url.as_str().to_owned()).collect::<Vec<_>>();
    for list in ["http://a:1,http://b:2", "http://a:1,,http://b:2,", " http://a:1 , http://b:2\r"] {
        let parsed = config(&[&format!("--advertise-client-urls={list}")]);
        assert_eq!(urls(&parsed.advertise_client_urls), ["http://a:1", "http://b:2"], "{list:?}");
    }
    for list in [
        "default=http://localhost:2380,",
        ",default=http://localhost:2380",
        "\"default=http://localhost:2380\"",
        "default = http://localhost:2380 ,, ",
    ] {
        let parsed = config(&[&format!("--initial-cluster={list}")]);
        assert_eq!(parsed.initial_cluster, Config::default().initial_cluster, "{list:?}");
    }
    assert_eq!(config(&["--host-whitelist=a, b,"]).host_whitelist, ["a", "b"]);
    assert_eq!(config(&["--cors=http://a:1,"]).cors, ["http://a:1"]);
    assert_eq!(config(&["--log-outputs=stderr,"]).log_outputs, [LogOutput::Stderr]);
}

#[test]
fn numbers_out_of_range_are_replaced_as_in_etcd() {
    let default = Config::default();
    for zero in ["--snapshot-count=0", "--snapshot-catchup-entries=0", "--bcrypt-cost=0"] {
        assert_eq!(config(&[zero]), default, "{zero}");
    }
    for (cost, used) in [("3", 10), ("4", 4), ("31", 31), ("32", 10), ("99999999999", 10)] {
        let LoadedConfig { config, notices, .. } = loaded(&[&format!("--bcrypt-cost={cost}")], &[]);
        assert_eq!(config.bcrypt_cost, used, "{cost}");
        assert_eq!(notices.is_empty(), used.to_string() == cost, "{cost}: {notices:?}");
    }
    for (streams, used) in [("0", u32::MAX), ("7", 7)] {
        let parsed = config(&[&format!("--max-concurrent-streams={streams}")]);
        assert_eq!(parsed.max_concurrent_streams, used, "{streams}");
    }
    let millis = Duration::from_millis;
    for (interval, used) in
        [("0", 600_000), ("-1s", 600_000), ("1ms", 100), ("100ms", 100), ("3s", 3000)]
    {
        for name in
            ["watch-progress-notify-interval", "experimental-watch-progress-notify-interval"]
        {
            let parsed = config(&[&format!("--{name}={interval}")]);
            assert_eq!(parsed.watch_progress_interval, millis(used), "{interval}");
        }
    }
    assert_eq!(config(&["--grpc-keepalive-timeout=-5s"]).grpc_keepalive_timeout, Duration::ZERO);
    for (time, used) in [("0", 0), ("1ms", 100), ("5m", 300_000)] {
        let parsed = config(&[&format!("--corrupt-check-time={time}")]);
        assert_eq!(parsed.corrupt_check_time, millis(used), "{time}");
    }
}

#[test]
fn quotes_around_variables_are_removed() {
    let env = [
        ("ETCD_NAME", "\"n1\""),
        ("ETCD_DATA_DIR", "'/var/lib/x'\r"),
        ("ETCD_INITIAL_CLUSTER", "\"n1=http://localhost:2380\""),
        ("ETCD_SNAPSHOT_COUNT", "5000\r"),
        ("ETCD_WAL_DIR", "\"\""),
        ("ETCD_PRE_VOTE", " "),
    ];
    let LoadedConfig { config, notices, .. } = loaded(&[], &env);
    assert_eq!((config.name.as_str(), config.data_dir.as_path()), ("n1", Path::new("/var/lib/x")));
    assert_eq!((config.snapshot_count, config.wal_dir.clone()), (5000, None));
    assert_eq!(verify_bootstrap(&config), Ok(()));
    assert_eq!(
        notices,
        ["removed the quotes around these values: ETCD_DATA_DIR, ETCD_INITIAL_CLUSTER, ETCD_NAME"]
    );
}

/// A member that was started with such a path before must find its data.
#[test]
fn an_existing_path_is_not_normalized() {
    let dir = tempfile::tempdir().unwrap();
    let odd = dir.path().join("data\r");
    let flag = format!("--data-dir={}", odd.display());
    assert_eq!(config(&[&flag]).data_dir, dir.path().join("data"));
    std::fs::create_dir(&odd).unwrap();
    assert_eq!(config(&[&flag]).data_dir, odd);
}

#[test]
fn settings_overridden_by_others_are_reported() {
    for (args, line) in [
        (&["--proxy-read-timeout=7"][..], "option --proxy-read-timeout: only a proxy uses it"),
        (
            &["--audit-log-max-files=7"],
            "option --audit-log-max-files has no effect: audit-log is not set",
        ),
        (&["--debug", "--log-level=info"], "option --debug has no effect: log-level is set"),
        (
            &["--discovery-srv-name=x"],
            "option --discovery-srv-name has no effect: discovery-srv is not set",
        ),
        (
            &["--self-signed-cert-validity=3"],
            "option --self-signed-cert-validity has no effect: neither auto-tls nor peer-auto-tls generates a certificate",
        ),
        (
            &["--auth-token=jwt,pub-key=a,sign-method=RS256", "--auth-token-ttl=5"],
            "option --auth-token-ttl has no effect: auth-token has its own ttl",
        ),
        (
            &["--proxy=on", "--name=p", "--quota-backend-bytes=5", "--enable-v2=false"],
            "a proxy does not use these options: --enable-v2, --quota-backend-bytes",
        ),
    ] {
        assert_eq!(loaded(args, &[]).notices, [line]);
    }
    for used in [
        &["--proxy-read-timeout=0"][..],
        &["--proxy=on", "--proxy-read-timeout=7"],
        &["--discovery=http://a/t", "--proxy-read-timeout=7"],
        &["--audit-log=x", "--audit-log-max-files=7"],
        &["--debug"],
    ] {
        assert_eq!(loaded(used, &[]).notices, [""; 0], "{used:?}");
    }
}

#[test]
fn the_proxy_command_overrides_the_setting_of_a_file() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x.yaml");
    std::fs::write(&path, "proxy: off\nproxy-read-timeout: 7\ninitial-cluster: a=http://a:1\n")
        .unwrap();
    let ParsedArgs::Run(mut flags) =
        flags::parse(["--config-file".into(), path.clone().into_os_string()]).unwrap()
    else {
        panic!("the arguments are flags of `serve`");
    };
    flags.set_proxy(true);
    let LoadedConfig { config, notices, .. } = load(&flags, &Variables::new([]).unwrap()).unwrap();
    assert_eq!(config.proxy, ProxyMode::ReadOnly);
    let source = format!("key initial-cluster in {}", path.display());
    assert_eq!(notices, [format!("a proxy does not use these options: {source}")]);
}

#[test]
fn combinations_without_effect_in_etcd_are_accepted_with_a_notice() {
    let args = [
        "--auto-compaction-mode=revision",
        "--auto-compaction-retention=5m",
        "--listen-peer-urls=https://127.0.0.1:1",
        "--initial-advertise-peer-urls=https://127.0.0.1:1",
        "--peer-auto-tls",
        "--peer-client-cert-auth",
    ];
    let LoadedConfig { config, notices, .. } = loaded(&args, &[]);
    assert_eq!(config.auto_compaction, AutoCompaction::Off);
    assert!(!config.peer_tls.port.serving.client_cert_auth);
    for text in ["disables compaction", "peers are not authenticated"] {
        assert!(notices.iter().any(|notice| notice.contains(text)), "{notices:?}");
    }
    let (error, _) = rejected(&[&args[..], &["--peer-trusted-ca-file=ca"]].concat(), &[]);
    assert!(error.contains("conflicts with --peer-auto-tls"), "{error}");
}

#[test]
fn a_size_or_a_time_may_have_a_unit() {
    for (name, text, expected) in [
        ("quota-backend-bytes", "8GB", Some("8000000000")),
        ("quota-backend-bytes", "8GiB", Some("8589934592")),
        ("quota-backend-bytes", "\"8 gi\"", Some("8589934592")),
        ("quota-backend-bytes", "-1", Some("-1")),
        ("quota-backend-bytes", "0x1b", Some("0x1b")),
        ("quota-backend-bytes", "8G", None),
        ("quota-backend-bytes", "1,5GB", None),
        ("quota-backend-bytes", "1.2.3GB", None),
        ("quota-backend-bytes", "GB", None),
        ("quota-backend-bytes", "99999999TiB", None),
        ("max-request-bytes", "1.5MiB", Some("1572864")),
        ("max-request-bytes", "2s", None),
        ("history-bytes-max", "0.1B", Some("1")), // 0 would remove the limit
        ("wal-segment-bytes", "4kB", None),
        ("election-timeout", "2s", Some("2000")),
        ("election-timeout", "1.5s", Some("1500")),
        ("heartbeat-interval", "500us", None),
        ("auth-token-ttl", "1h30m", Some("5400")),
        ("auth-token-ttl", "1500ms", None),
        ("mailbox-watch", "2kB", None),
    ] {
        assert_eq!(read(name, text).as_deref(), expected, "{name} {text}");
    }
    let file = "election-timeout = '2s'\nquota-backend-bytes = '8GB'";
    let config = from_file("x.toml", file).unwrap().config;
    assert_eq!(config.election_timeout.as_millis(), 2000);
    assert_eq!(config.quota_backend_bytes, Some(8_000_000_000));
    let (line, _) = rejected(&["--quota-backend-bytes=8G"], &[]);
    assert!(
        line.ends_with("an integer in bytes, or a size with a unit, such as 64MiB, 8GiB or 8GB")
    );
}

#[test]
fn an_option_has_the_unit_that_its_help_names() {
    for setting in SETTINGS.iter().filter(|it| matches!(it.kind, Kind::Count(..) | Kind::Signed)) {
        let units = [
            (", in bytes", Unit::Bytes),
            (", in milliseconds", Unit::Milliseconds),
            (", in seconds", Unit::Seconds),
        ];
        let named = units.into_iter().find(|(words, _)| setting.help.contains(words));
        assert_eq!(setting.unit, named.map(|(_, unit)| unit), "{}", setting.name);
    }
}

#[test]
fn a_guessed_flag_leads_to_the_configuration_file_and_never_to_an_obsolete_option() {
    for (flag, status) in [("--conf", 2), ("-c", 2), ("--configuration", 2), ("--config", 1)] {
        let (line, code) = rejected(&[flag, "a.toml"], &[]);
        assert!(code == status && line.contains("did you mean --config-file?"), "{line}");
    }
    assert!(loaded(&["--config=a.toml"], &[]).notices.concat().contains("config-file"));
    assert!(!rejected(&["--cluster-active-siz"], &[]).0.contains("did you mean"));
}

#[test]
fn a_polling_time_in_the_wrong_unit_is_rejected() {
    assert!(try_load(&["--busy-poll-time=1ms"], &[]).is_ok());
    let error = try_load(&["--busy-poll-time=300ms"], &[]).unwrap_err().to_string();
    assert!(error.contains("busy-poll-time") && error.contains("at most 1ms"), "{error}");
}
