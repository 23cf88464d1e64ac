//! Services resolve through dnsmasq and unbound, configured as in docs/service-discovery.md.

use std::net::SocketAddr;

use test_support::{process::free_addr, programs::require, recipes::for_local_dns};

use super::{dns::dig, programs::Program, register, register_many, start_with_dns, try_command};

fn sorted_answers(server: SocketAddr, arguments: &str) -> Vec<String> {
    let mut answers: Vec<String> =
        dig(server, &format!("+short {arguments}")).lines().map(str::to_owned).collect();
    answers.sort();
    answers
}

#[test]
fn large_services_and_host_names_resolve_through_forwarders() {
    require("dig");
    let (dnsmasq, unbound) = (free_addr(), free_addr());
    // With a TTL, an alias in a forwarder's cache would hide the SRV records.
    let resolvers = format!("--dns-resolvers={dnsmasq}");
    let (server, dns) = start_with_dns(&["--dns-address-limit=16", "--dns-ttl=1m", &resolvers]);
    let configuration = format!(
        "{}no-resolv\nno-hosts\nbind-interfaces\nlisten-address=127.0.0.1\nport={}\n\
         local=/example/\nhost-record=db1.example,10.9.0.1\nhost-record=db2.example,10.9.0.2\n",
        for_local_dns("server=/callboard/", dns.port()),
        dnsmasq.port(),
    );
    let arguments = ["--no-daemon", "--conf-file=DIR/conf"];
    let mut first = Program::start("dnsmasq", ("conf", &configuration), &arguments);
    let configuration = format!(
        "{}server:\n interface: 127.0.0.1@{}\n username: \"\"\n chroot: \"\"\n pidfile: \"\"\n \
         directory: \"\"\n use-syslog: no\nforward-zone:\n name: \".\"\n forward-addr: 127.0.0.1@{}\n",
        for_local_dns("stub-zone", dns.port()),
        unbound.port(),
        dnsmasq.port(),
    );
    let arguments = ["-d", "-c", "DIR/conf"];
    let mut second = Program::start("unbound", ("conf", &configuration), &arguments);
    first.wait_listening(dnsmasq);
    second.wait_listening(unbound);

    register_many(&server, "large", 2000);
    register(&server, "db/1", "db1.example:5432");
    register(&server, "db/2", "db2.example:5432");
    register(&server, "db/3", "gone.example:5432");
    register(&server, "alias/1", "db.service.callboard:5432");
    for forwarder in [dnsmasq, unbound] {
        // This is how musl before 1.2.4 queries: without EDNS, and without retrying over TCP.
        assert_eq!(sorted_answers(forwarder, "+noedns +ignore large.service.callboard").len(), 16);
        assert!(sorted_answers(forwarder, "+tcp large.service.callboard SRV").len() > 1000);
        for name in ["db.service", "alias.service", "db.service.dc1"] {
            let addresses = sorted_answers(forwarder, &format!("{name}.callboard"));
            assert_eq!(addresses, ["10.9.0.1", "10.9.0.2"], "{name} through {forwarder}");
        }
        for name in ["db.service", "_db._tcp", "_db._tcp.service.dc1"] {
            let targets = ["db1", "db2", "gone"].map(|host| format!("1 1 5432 {host}.example."));
            assert_eq!(sorted_answers(forwarder, &format!("{name}.callboard SRV")), targets);
        }
    }
    assert!(!try_command(&server, "doctor").1.contains("dns-address-limit"));
}

#[test]
fn doctor_suggests_an_address_limit_for_a_large_service() {
    let (server, _) = start_with_dns(&[]);
    register_many(&server, "web", 30);
    let (_, report) = try_command(&server, "doctor");
    assert!(
        report.contains("30 instances") && report.contains("--dns-address-limit=16"),
        "{report}"
    );
}
