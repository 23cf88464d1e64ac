//! Tests of the options for service discovery.

use super::*;

#[test]
fn dns_is_off_by_default() {
    assert_eq!(
        (config(&[]).listen_dns, config(&[]).services_prefix),
        (vec![], "/services/".to_owned())
    );
    let notices = loaded(&["--dns-user=dns"], &[]).notices;
    assert!(notices[0].contains("listen-dns is not set"), "{notices:?}");
}

#[test]
fn service_options_are_normalized() {
    let config = config(&[
        "--services-prefix=/sd",
        "--listen-dns=Localhost:53, [::1]:53,,127.0.0.1:53,:8600",
        "--dns-domain=SD.Example.",
        "--dns-ttl=1m",
        "--dns-datacenter=EU-1",
        "--dns-resolvers=::1, 127.0.0.1:54",
    ]);
    assert_eq!(format!("{:?}", config.listen_dns), "[127.0.0.1:53, [::1]:53, 0.0.0.0:8600]");
    assert_eq!(format!("{:?}", config.dns_resolvers), "[[::1]:53, 127.0.0.1:54]");
    assert_eq!(
        (&*config.dns_datacenter, config.dns_address_limit, config.dns_max_stale),
        ("eu-1", None, None)
    );
    assert_eq!(
        (&*config.services_prefix, &*config.dns_domain, config.dns_ttl.as_secs()),
        ("/sd/", "sd.example", 60)
    );
}

#[test]
fn invalid_dns_options_are_rejected() {
    for (name, value) in [
        ("listen-dns", "127.0.0.1"),
        ("listen-dns", "http://127.0.0.1:53"),
        ("dns-domain", "."),
        ("dns-domain", "a..b"),
        ("dns-datacenter", "eu.west"),
        ("dns-datacenter", "service"),
        ("dns-resolvers", "ns.example"),
        ("dns-ttl", "500ms"),
        ("dns-ttl", "25h"),
    ] {
        let listener = if name == "listen-dns" { "" } else { "listen-dns = ':53'" };
        let text = format!("{listener}\n{name} = '{value}'");
        let message = from_file("x.toml", &text).unwrap_err().to_string();
        assert!(message.contains(name) && message.contains("expected"), "{message}");
    }
}
