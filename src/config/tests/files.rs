//! Tests of configuration files in TOML, YAML and JSON.

use super::*;

#[test]
fn a_file_replaces_flags_and_variables() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("x.toml");
    std::fs::write(&path, "name = \"from-file\"\n").unwrap();
    let path = path.to_str().unwrap();
    let LoadedConfig { config, notices, .. } = loaded(
        &["--config-file", path, "--name=flag"],
        &[("ETCD_NAME", "x"), ("ETCD_PRE_VOTE", "0")],
    );
    assert_eq!(
        config,
        Config {
            name: "from-file".to_owned(),
            data_dir: "from-file.etcd".into(),
            initial_cluster: config.initial_cluster.clone(),
            ..Config::default()
        }
    );
    assert_eq!(
        notices,
        [format!(
            "configuration file {path} does not set merge-with-flags, so these are ignored and other values are in effect: --name, ETCD_NAME, ETCD_PRE_VOTE"
        )]
    );
    let quiet = loaded(&[], &[("CALLBOARD_CONFIG_FILE", path)]);
    assert_eq!((quiet.config.name.as_str(), quiet.notices.len()), ("from-file", 0));
    let bad = rejected(&["--config-file", path, "--pre-vote=x"], &[]);
    assert_eq!(bad.1, 2, "the command line is checked although the file replaces it");
}

#[test]
fn yaml_is_read_as_in_etcd() {
    let text = "
        # etcd's sample, shortened
        name: n1
        data-dir: /var/lib/x
        wal-dir:
        snapshot-count: 5000
        heartbeat-interval: 50
        election-timeout: 500
        quota-backend-bytes: -1
        listen-client-urls: http://0.0.0.0:2379
        max-snapshots: 5
        cors:
        discovery-fallback: 'exit'
        strict-reconfig-check: yes
        pre-vote: off
        proxy: off
        auto-compaction-mode: periodic
        auto-compaction-retention: \"1\"
        warning-apply-duration: 200000000
        grpc-keepalive-timeout: 3s
        client-transport-security:
          cert-file:
          client-cert-auth: false
        peer-transport-security:
        log-level: debug
        logger: zap
        log-outputs: [stderr, stdout]
        self-signed-cert-validity: 1
        mailbox:
          watch: 9
        nonsense: 1
        socket-options:
          reuse-port: true
          odd: true
    ";
    let unindented: Vec<&str> =
        text.lines().map(|line| line.strip_prefix("        ").unwrap_or(line)).collect();
    let text = unindented.join("\n");
    for name in ["x.yaml", "x.yml", "etcd.conf"] {
        let LoadedConfig { config, notices, .. } = from_file(name, &text).unwrap();
        assert_eq!(config.name, "n1");
        assert_eq!((config.snapshot_count, config.heartbeat_interval.as_millis()), (5000, 50));
        assert_eq!(config.quota_backend_bytes, None);
        assert_eq!(config.auto_compaction, AutoCompaction::Period(Duration::from_secs(3600)));
        assert_eq!(config.warning_apply_duration, Duration::from_millis(200));
        assert_eq!(config.grpc_keepalive_timeout, Duration::from_secs(3));
        assert!(config.strict_reconfig_check && !config.pre_vote, "the old words for booleans");
        assert_eq!(config.log_level, "debug");
        assert_eq!(config.log_outputs, [LogOutput::Stderr, LogOutput::Stdout]);
        assert_eq!(config.mailbox_watch, 9);
        assert_eq!(config.advertise_client_urls[0].as_str(), "http://localhost:2379");
        for expected in [
            format!("ignoring unknown key nonsense in {name}"),
            format!("ignoring unknown key socket-options.odd in {name}"),
            "option advertise-client-urls: not set although listen-client-urls is; this member advertises http://localhost:2379".to_owned(),
        ] {
            assert!(notices.contains(&expected), "{expected}: {notices:#?}");
        }
    }
}

#[test]
fn json_toml_and_empty_files_are_read() {
    let json =
        "{\"name\": \"j\", \"pre-vote\": false, \"initial-cluster\": \"j=http://localhost:2380\"}";
    for name in ["x.json", "x.yaml", "x"] {
        let config = from_file(name, json).unwrap().config;
        assert_eq!((config.name.as_str(), config.pre_vote), ("j", false), "{name}");
    }
    let toml = "name = \"t\"\nwarning-apply-duration = \"1s\"\n[mailbox]\nraft-node = 1\n";
    for name in ["x.toml", "x"] {
        let config = from_file(name, toml).unwrap().config;
        assert_eq!((config.name.as_str(), config.mailbox_raft_node), ("t", 1), "{name}");
    }
    for name in ["x.toml", "x.yaml", "x"] {
        for text in ["", "# nothing\n"] {
            let LoadedConfig { config, notices, .. } = from_file(name, text).unwrap();
            assert_eq!(config, Config::default(), "{name} {text:?}");
            assert_eq!(notices.len(), usize::from(text.is_empty()), "{notices:?}");
        }
    }
}

#[test]
fn errors_in_files_are_reported_on_one_line() {
    for (name, text, line) in [
        (
            "x.toml",
            "snapshot-cuont = 1",
            "unknown key snapshot-cuont in x.toml, did you mean snapshot-count?",
        ),
        (
            "x.toml",
            "[mailbox]\nraft-nod = 1",
            "unknown key mailbox.raft-nod in x.toml, did you mean mailbox.raft-node?",
        ),
        ("x.toml", "zzzzzzzzz = 1", "unknown key zzzzzzzzz in x.toml"),
        (
            "x.toml",
            "[mailbox]\nstore = 0",
            "invalid value \"0\" for key mailbox.store in x.toml: expected an integer from 1 to 16777216",
        ),
        (
            "x.toml",
            "listen-client-urls = \"http://127.0.0.1:1\"",
            "invalid value \"http://127.0.0.1:1\" for key listen-client-urls in x.toml: requires --advertise-client-urls, the URLs at which clients reach this member",
        ),
        (
            "x.yaml",
            "peer-transport-security:\n  cert-file: a.crt",
            "invalid value \"a.crt\" for key peer-transport-security.cert-file in x.yaml: requires --peer-key-file",
        ),
        (
            "x.yaml",
            "peer-transport-security:\n  allowed-cn: [a]",
            "invalid value \"a\" for key peer-transport-security.allowed-cn in x.yaml: requires --peer-trusted-ca-file",
        ),
        (
            "x.yaml",
            "peer-cert-file: a.crt",
            "invalid value \"a.crt\" for key peer-cert-file in x.yaml: requires --peer-key-file",
        ),
        (
            "x.yaml",
            "discovery-config:\n  token: x\n  endpoints: ['http://a:1']\n  secure:\n    cert: y",
            "invalid value \"y\" for key discovery-config.secure.cert in x.yaml: requires https URLs in --discovery-endpoints",
        ),
        (
            "x.yaml",
            "client-transport-security: 5",
            "invalid value \"5\" for key client-transport-security in x.yaml: expected a section of key-value pairs",
        ),
        (
            "x.yaml",
            "pre-vote: {a: 1}",
            "invalid value \"{\\\"a\\\":1}\" for key pre-vote in x.yaml: expected true or false",
        ),
        (
            "x.yaml",
            "cors: [1]",
            "invalid value \"[1]\" for key cors in x.yaml: expected *, none, or comma-separated origins, such as https://a.example",
        ),
        (
            "x.yaml",
            "election-timeout: 7",
            "invalid value \"7\" for key election-timeout in x.yaml: expected at least 5 times heartbeat-interval (5 × 100 = 500) and at most 50000 milliseconds",
        ),
        ("x.yaml", "just words", "configuration file x.yaml: expected key-value pairs"),
    ] {
        let error = from_file(name, text).unwrap_err();
        assert_eq!(error.to_string(), line);
        assert_eq!(error.exit_status(), ExitStatus::Failure);
    }
    for (name, text) in [
        ("x.toml", "a = \nb"),
        ("x.yaml", "a: [1"),
        ("x", "}{"),
        ("x.json", "{\"a\":"),
        ("x.toml", "name = \"a\"\nname = \"b\""),
        ("etcd.conf", "# comment\nname = a"),
        ("x.yaml", "name:\u{a0}a\npre-vote: true"),
    ] {
        let line = from_file(name, text).unwrap_err().to_string();
        assert!(line.starts_with(&format!("configuration file {name}: invalid ")), "{line}");
        assert!(line.contains(" line "), "{line}");
        assert_eq!(line.contains("line 1 has a no-break space"), text.contains('\u{a0}'), "{line}");
        assert_eq!(line.lines().count(), 1, "{line}");
    }
}

#[test]
fn a_common_mistake_in_toml_is_named() {
    let unquoted =
        "line 2; if the value of name is text or has a unit, put it in double quotes (\")";
    for (text, expected) in [
        ("[mailboxes]\nstore = 1", "did you mean the section mailbox?"),
        ("[peer_transport_security]", "did you mean the section peer-transport-security?"),
        ("raft-node = 1", "did you mean raft-node in the section mailbox?"),
        ("Raft_Node = 1", "did you mean raft-node in the section mailbox?"),
        ("raft-nod = 1", "did you mean mailbox.raft-node?"),
        ("key_file = 'a'", "did you mean key-file?"),
        ("[mailbox]\nraft_node = 1", "did you mean mailbox.raft-node?"),
        ("[mailbox]\nname = 'a'", "did you mean name outside of mailbox?"),
        ("\nname = n1", unquoted),
        ("\nname=2s # a comment", unquoted),
        ("\n name = http://a:1/?b=c", unquoted),
        ("\nname = “n1”", unquoted),
        ("name = 1\nname = 2", "duplicate key at line 2"),
    ] {
        let line = from_file("x.toml", text).unwrap_err().to_string();
        assert!(line.ends_with(expected), "{text}: {line}");
    }
}

#[test]
fn the_last_of_repeated_yaml_keys_is_used() {
    for (name, text, repeated) in [
        ("x.yaml", "name: a\npre-vote: true\nname: b\n", &["name"][..]),
        ("x.yaml", "name: a\nname: c\nname: b\n", &["name", "name"]),
        ("x.yaml", "Name: a\nname: b\n", &["Name"]),
        ("x.json", "{\"name\": \"a\", \"name\": \"b\"}", &["name"]),
        ("x", "mailbox:\n  watch: 1\n  watch: 9\nname: b\n", &["mailbox.watch"]),
        ("x.yaml", "mailbox:\n  store: 1\nmailbox:\n  watch: 9\nname: b\n", &["mailbox"]),
    ] {
        let LoadedConfig { config, notices, .. } = from_file(name, text).unwrap();
        let default = Config::default();
        let watch = if text.contains("watch") { 9 } else { default.mailbox_watch };
        assert_eq!((config.name.as_str(), config.mailbox_watch), ("b", watch), "{text}");
        assert_eq!(config.mailbox_store, default.mailbox_store, "{text}");
        let expected = repeated
            .iter()
            .map(|key| format!("key {key} in {name}: given more than once; the last one is used"));
        assert_eq!(notices, expected.collect::<Vec<_>>());
    }
}

#[test]
fn an_unknown_key_is_reported_with_the_most_similar_one() {
    for (text, key, suggestion) in [
        ("snapshot_count: 1", "snapshot_count", "snapshot-count"),
        ("listen-client-url: http://a:1", "listen-client-url", "listen-client-urls"),
        ("ETCD_NAME: x", "ETCD_NAME", "name"),
        (
            "peer-transport-security:\n  peer-cert-file: x",
            "peer-transport-security.peer-cert-file",
            "peer-transport-security.cert-file",
        ),
        (
            "peer-transport-security:\n  allowed-cns: [x]",
            "peer-transport-security.allowed-cns",
            "peer-transport-security.allowed-cn",
        ),
        (
            "peer-transport-security:\n  snapshot-count: 1",
            "peer-transport-security.snapshot-count",
            "snapshot-count outside of peer-transport-security",
        ),
    ] {
        let loaded = from_file("x.yaml", text).unwrap();
        let line = format!("ignoring unknown key {key} in x.yaml, did you mean {suggestion}?");
        assert_eq!(loaded.notices, [line]);
        assert_eq!(loaded.config, Config::default());
    }
}

/// etcd accepts whole numbers in all these YAML notations.
#[test]
fn yaml_numbers_are_read_in_every_notation() {
    for (value, quota) in [
        ("2e9", 2_000_000_000),
        ("100.0", 100),
        ("010", 8),
        ("1_000", 1000),
        ("0x10", 16),
        ("'7'", 7),
    ] {
        for name in ["x.yaml", "x"] {
            let config = from_file(name, &format!("quota-backend-bytes: {value}")).unwrap().config;
            assert_eq!(config.quota_backend_bytes, Some(quota), "{value}");
        }
    }
    let line = |text| from_file("x.yaml", text).unwrap_err().to_string();
    assert_eq!(
        line("heartbeat-interval: 1.5"),
        "invalid value \"1.5\" for key heartbeat-interval in x.yaml: expected a non-negative integer in milliseconds, or a duration such as 100ms or 2s"
    );
    assert_eq!(
        line("initial-cluster-token: 1.10"),
        "invalid value \"1.1\" for key initial-cluster-token in x.yaml: expected a quoted string; an unquoted value is parsed as a number, which can alter it"
    );
    let LoadedConfig { config, notices, .. } =
        from_file("x.toml", "grpc-keepalive-timeout = 20").unwrap();
    assert_eq!(config.grpc_keepalive_timeout, Duration::from_nanos(20));
    assert_eq!(
        notices,
        ["key grpc-keepalive-timeout in x.toml: 20 is in nanoseconds; write \"20s\" for seconds"]
    );
}

/// With the inner section `client`, as in etcd 3.6, and without it.
#[test]
fn discovery_settings_are_read_from_their_section() {
    let plain = "token: T
endpoints: ['https://a:1']
dial-timeout: 3000000000
secure:
  cacert: ca.crt
  insecure-transport: false
auth:
";
    let nested = plain.replace('\n', "\n  ").replace("token: T\n", "token: T\nclient:\n");
    for section in [plain, &nested] {
        let text = format!("discovery-config:\n  {}", section.trim_end().replace('\n', "\n  "));
        let LoadedConfig { config, notices, .. } = from_file("x.yaml", &text).unwrap();
        let Discovery::Token { token, endpoints, tls, dial_timeout, .. } = config.discovery else {
            panic!("{text}");
        };
        assert_eq!((token.as_str(), endpoints[0].as_str()), ("T", "https://a:1"));
        assert_eq!(tls.ca_file.unwrap().path, Path::new("ca.crt"));
        assert_eq!((dial_timeout, notices), (Duration::from_secs(3), vec![]));
    }
}

#[test]
fn only_the_first_yaml_document_is_used() {
    let LoadedConfig { config, notices, .. } =
        from_file("x.yaml", "---\nname: a\n---\nname: b\n...\n").unwrap();
    assert_eq!(config.name, "a");
    assert_eq!(notices, ["x.yaml has 2 YAML documents; only the first one is used"]);
}

#[test]
fn windows_files_are_read_and_other_encodings_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let utf16: Vec<u8> = std::iter::once(0xfeff)
        .chain("name: \"n\u{fc}\"\r\n".encode_utf16())
        .flat_map(u16::to_le_bytes)
        .collect();
    for (name, bytes) in [
        ("a.yaml", utf16.clone()),
        ("b.toml", b"# comment\rname = \"n\xc3\xbc\"\r".to_vec()),
        ("c.yaml", b"# comment\rname: n\xc3\xbc\r".to_vec()),
        ("appended.yaml", "# comment\n\u{feff}name: n\u{fc}\n".into()),
        ("d.conf", b"\xef\xbb\xbfname = \"n\xc3\xbc\"\r\n".to_vec()),
    ] {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        let path = path.to_str().unwrap();
        assert_eq!(config(&["--config-file", path]).name, "n\u{fc}", "{name}");
    }
    let path = dir.path().join("e.yaml");
    std::fs::write(&path, &utf16[2..]).unwrap();
    let path = path.to_str().unwrap();
    assert_eq!(
        rejected(&["--config-file", path], &[]),
        (
            format!(
                "configuration file {path}: line 1 has a NUL character; save the file as UTF-8"
            ),
            1
        )
    );
}

#[test]
fn list_items_that_can_contain_commas_are_not_split() {
    let loaded = from_file("x.yaml", "log-outputs: [\"/a,b/log\", stdout]").unwrap();
    assert_eq!(loaded.config.log_outputs, [LogOutput::File("/a,b/log".into()), LogOutput::Stdout]);
    let urls = |items| {
        from_file("x.yaml", &format!("listen-peer-urls: ['http://[::1]:1{items}http://[::1]:2']"))
            .unwrap()
            .config
            .listen_peer_urls
    };
    assert_eq!(urls(","), urls("', '"));
}
