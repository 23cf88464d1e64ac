//! Tests of a configuration file next to flags and variables.

use super::*;

/// Loads a file with this name and text, together with flags and variables.
fn with_file(name: &str, text: &str, args: &[&str], env: &[(&str, &str)]) -> LoadedConfig {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(name);
    std::fs::write(&path, text).unwrap();
    loaded(&[args, &["--config-file", path.to_str().unwrap()]].concat(), env)
}

#[test]
fn a_merged_file_overrides_only_its_own_options() {
    let env = [("ETCD_DATA_DIR", "/data"), ("ETCD_MAILBOX_STORE", "5"), ("ETCD_MAILBOX_PEER", "6")];
    for (name, text, flag) in [
        ("c.toml", "merge-with-flags = true\n[mailbox]\nstore = 7\npeer = 6", "--name=n1"),
        ("c.yaml", "Merge-With-Flags: yes\r\nmailbox: {store: 7, peer: 6}\r\n", "--name=n1"),
        ("c.toml", "name = 'n1'\n[mailbox]\nstore = 7\npeer = 6", "--merge-with-flags"),
    ] {
        let LoadedConfig { config, notices, sources, .. } = with_file(name, text, &[flag], &env);
        assert_eq!((&*config.name, &*config.data_dir), ("n1", Path::new("/data")), "{text}");
        assert_eq!(config.mailbox_store, 7);
        let [notice] = &notices[..] else { panic!("{notices:?}") };
        assert!(notice.ends_with("with other values: ETCD_MAILBOX_STORE"), "{notice}");
        assert_eq!(sources.0[0].0, "file");
        assert!(sources.0.contains(&("variable", "ETCD_DATA_DIR".to_owned())), "{sources:?}");
    }
}

#[test]
fn only_ignored_values_that_differ_are_named() {
    let text = "data-dir = '/data/'\nscrub-interval = '1h'\nname = 'a'";
    let env = [
        ("ETCD_DATA_DIR", "\"/data\""),
        ("ETCD_SCRUB_INTERVAL", "60m"),
        ("ETCD_PRE_VOTE", "1"),
        ("ETCD_CORS", "*"),
    ];
    let notices = with_file("c.toml", text, &["--name=b"], &env).notices;
    assert!(notices[0].ends_with("in effect: --name, ETCD_CORS"), "{notices:?}");
    assert_eq!(with_file("c.toml", text, &["--name=a"], &env[..3]).notices, [""; 0]);
}

#[test]
fn ignored_flags_and_variables_select_directories() {
    let paths = |loaded: LoadedConfig| -> Vec<String> {
        loaded.ignored_directories.iter().map(|it| it.path.display().to_string()).collect()
    };
    let data_dir = [("ETCD_DATA_DIR", "/old")];
    assert_eq!(paths(with_file("c.toml", "", &["--name=a"], &[])), ["a.etcd"]);
    let flags = ["--name=a", "--wal-dir=/wal"];
    assert_eq!(paths(with_file("c.toml", "", &flags, &data_dir)), ["/wal", "/old"]);
    let merged = "merge-with-flags = true";
    assert_eq!(paths(with_file("c.toml", merged, &flags, &data_dir)), ["default.etcd"]);
    let moved = format!("{merged}\ndata-dir = '/new'");
    assert_eq!(paths(with_file("c.toml", &moved, &[], &data_dir)), ["/old", "/new"]);
    let dir = tempfile::tempdir().unwrap();
    let other = dir.path().join("etcd.yml");
    std::fs::write(&other, "data-dir: /etcd").unwrap();
    let overridden = with_file("c.toml", "", &[], &[("ETCD_CONFIG_FILE", other.to_str().unwrap())]);
    assert!(overridden.notices.join("").contains("overrides ETCD_CONFIG_FILE"));
    assert_eq!(paths(overridden), ["/etcd"]);
    assert_eq!(paths(loaded(&[], &[data_dir[0], ("CALLBOARD_DATA_DIR", "/new")])), ["/old"]);
}

#[test]
fn only_the_paths_in_the_file_can_start_at_its_directory() {
    let text = "merge-with-flags = true\ndata-dir = 'data'\naudit-log = '/audit'\n";
    let unchanged = with_file("c.toml", text, &["--wal-dir=wal"], &[]).config;
    assert_eq!(unchanged.data_dir, Path::new("data"));
    let text = format!("{text}config-relative-paths = true");
    let LoadedConfig { config, sources, .. } = with_file("c.toml", &text, &["--wal-dir=wal"], &[]);
    assert_eq!(config.data_dir, Path::new(&sources.0[0].1).with_file_name("data"));
    assert_eq!((config.wal_dir, config.audit_log), (unchanged.wal_dir, unchanged.audit_log));
}
