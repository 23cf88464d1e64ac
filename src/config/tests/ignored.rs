//! Tests etcd's options and feature gates that have no effect.

use super::*;
use crate::config::settings::SETTINGS;

#[test]
fn an_ignored_option_accepts_any_value_from_any_source() {
    for setting in SETTINGS.iter().filter(|setting| setting.is_ignored()) {
        let (name, value) = (setting.name, "a-later-value");
        assert_eq!(config(&[&format!("--{name}={value}")]), Config::default());
        let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        assert_eq!(loaded(&[], &[(&variable, value)]).config, Config::default());
        for value in [value, "1.5", "[a, 1]", "{a: 1}"] {
            let loaded = from_file("etcd.yml", &format!("{name}: {value}"));
            assert!(loaded.is_ok(), "{name}: {value}: {:?}", loaded.err());
        }
    }
}

#[test]
fn a_notice_names_the_option_that_does_what_etcd_would() {
    for (flag, expected) in [
        ("v2-deprecation=write-only-skip-check", Some("enable-v2")),
        ("feature-gates=InitialCorruptCheck=true", Some("corrupt-check-time")),
        ("feature-gates= Later=true, SetMemberLocalAddr = TRUE,", Some("peer-skip-client-san")),
        ("feature-gates=AllAlpha=true", Some("max-requests-leases")),
        ("feature-gates=Later", Some(r#"unknown gate "Later""#)),
        ("feature-gates=CompactHashCheck=false,FastLeaseKeepAlive=true", None),
    ] {
        let notices = loaded(&[&format!("--{flag}")], &[]).notices;
        match expected {
            Some(text) => assert!(notices.iter().any(|it| it.contains(text)), "{notices:?}"),
            None => assert_eq!(notices.len(), 1, "{notices:?}"),
        }
    }
}
