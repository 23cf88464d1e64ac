//! Tests of the DNS engine: the zone's names, size limits, malformed queries and permissions.

use std::collections::BTreeSet;

use hickory_proto::{
    op::{Edns, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{DNSClass, Name, Record, RecordType},
};

use super::{
    DnsQuery, DnsUser, Protocol,
    engine::{DnsEngine, ZoneOptions},
};
use crate::{
    command::{KeyRange, Permission},
    storage::{
        catalog::ServiceCatalog,
        mvcc::{
            State,
            auth::AuthState,
            record::{KeyHead, KeyRecord},
        },
    },
    types::Revision,
};

struct Fixture {
    engine: DnsEngine,
    catalog: ServiceCatalog,
    auth: AuthState,
}

fn engine(address_limit: Option<usize>) -> DnsEngine {
    let (domain, datacenter, user) = ("cb.test".into(), "eu".into(), DnsUser(Some("dns".into())));
    DnsEngine::new(ZoneOptions { domain, datacenter, ttl_seconds: 7, address_limit, user }, 1)
        .unwrap()
}

impl Fixture {
    fn new<K: AsRef<str>, V: AsRef<str>>(keys: impl IntoIterator<Item = (K, V)>) -> Fixture {
        let mut state = State::new(Vec::new());
        for (key, value) in keys {
            let head = KeyHead { mod_revision: Revision(1), ..KeyHead::default() };
            let key = format!("/s/{}", key.as_ref());
            state.put_key(KeyRecord::new(key.as_bytes(), value.as_ref().as_bytes(), head));
        }
        let mut catalog = ServiceCatalog::new("/s/");
        catalog.update(&state);
        Fixture { engine: engine(None), catalog, auth: AuthState::default() }
    }

    fn send(&mut self, message: Vec<u8>, protocol: Protocol) -> Option<(Message, usize)> {
        let mut resolve = |host: &str| match host {
            "known.example" => vec!["10.9.9.9".parse().unwrap(), "::9".parse().unwrap()],
            _ => Vec::new(),
        };
        let query = DnsQuery { message, protocol };
        let response = self.engine.respond(&query, &self.catalog, &self.auth, &mut resolve)?;
        Some((Message::from_vec(&response.message).unwrap(), response.message.len()))
    }

    fn ask(&mut self, query: &Message) -> Message {
        self.send(query.to_vec().unwrap(), Protocol::Udp).unwrap().0
    }
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut query = Message::new(77, MessageType::Query, OpCode::Query);
    query.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    query
}

fn with_edns(mut query: Message, payload: u16, version: u8) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(payload).set_version(version);
    query.set_edns(edns);
    query
}

fn sorted_data(records: &[Record]) -> String {
    let mut data: Vec<String> = records.iter().map(|record| record.data.to_string()).collect();
    data.sort();
    data.join(", ")
}

#[test]
fn names_resolve_as_in_consul() {
    use RecordType::{A, AAAA, ANY, SRV, TXT};
    use ResponseCode::{NXDomain, NoError};
    let mut fixture = Fixture::new([
        ("web/1", r#"{"Addr":"10.0.0.1:80","weight":5,"tags":["Blue","v1.2","udp"]}"#),
        ("web/2", "10.0.0.1:81"),
        ("web/3", "[::1]:82"),
        ("web/4", "web.example:83"),
        ("web/duplicate", "10.0.0.1:81"),
        ("web/invalid", "10.0.0.9"),
        ("Mail/1", "10.0.0.2:25"),
        ("log/1", r#"{"Addr":"10.0.0.3:514","tags":["UDP"]}"#),
        ("log/2", r#"{"Addr":"10.0.0.4:601","tags":["tcp"]}"#),
        ("log/3", "10.0.0.5:601"),
        ("_drained/instances/log/1", ""),
        ("db/1", "db.example:5432"),
    ]);
    let blue = "1 5 80 0a000001.addr.cb.test.";
    for (name, kind, code, answers) in [
        ("web.service.", A, NoError, "10.0.0.1"),
        ("web.service.", AAAA, NoError, "::1"),
        ("web.service.", ANY, NoError, "10.0.0.1, ::1"),
        ("web.service.", TXT, NoError, ""),
        ("mAIL.SERVICE.", A, NoError, "10.0.0.2"),
        ("mail.service.", AAAA, NoError, ""),
        ("_mail._tcp.service.", SRV, NoError, "1 1 25 0a000002.addr.cb.test."),
        ("blue.web.service.", SRV, NoError, blue),
        ("_web._blue.service.", SRV, NoError, blue),
        ("_web._udp.service.", SRV, NoError, blue),
        ("_mail._udp.service.", SRV, NoError, "1 1 25 0a000002.addr.cb.test."),
        ("udp.mail.service.", SRV, NXDomain, ""),
        ("_log._udp.service.", SRV, NXDomain, ""),
        ("_log._tcp.service.", A, NoError, "10.0.0.4, 10.0.0.5"),
        ("v1.2.web.service.", SRV, NoError, blue),
        ("mail.service.eu.", A, NoError, "10.0.0.2"),
        ("mail.service.eu.dc.", A, NoError, "10.0.0.2"),
        ("mail.service.default.ns.default.ap.EU.dc.", A, NoError, "10.0.0.2"),
        ("blue.web.service.eu.", SRV, NoError, blue),
        ("_web._blue.", SRV, NoError, blue),
        ("_web._blue.eu.", SRV, NoError, blue),
        ("_web._blue.service.eu.", SRV, NoError, blue),
        ("0a000001.addr.eu.", A, NoError, "10.0.0.1"),
        ("eu.", A, NoError, ""),
        ("dc.", A, NoError, ""),
        ("service.eu.", A, NoError, ""),
        ("_tcp.", A, NoError, ""),
        ("mail.service.us.", A, NXDomain, ""),
        ("mail.service.us.dc.", A, NXDomain, ""),
        ("db.service.", SRV, NoError, "1 1 5432 db.example."),
        ("0A000001.addr.", A, NoError, "10.0.0.1"),
        ("0a000001.addr.", AAAA, NoError, ""),
        ("00000000000000000000000000000001.addr.", AAAA, NoError, "::1"),
        ("", A, NoError, ""),
        ("service.", A, NoError, ""),
        ("_tcp.service.", A, NoError, ""),
        ("2.web.service.", A, NoError, ""),
        ("green.web.service.", A, NXDomain, ""),
        ("we.service.", A, NXDomain, ""),
        ("0a0001.addr.", A, NXDomain, ""),
        ("web.", A, NXDomain, ""),
    ] {
        let query = query(&format!("{name}CB.test."), kind);
        let response = fixture.ask(&query);
        let found = sorted_data(&response.answers);
        assert_eq!((response.response_code, &*found), (code, answers), "{name} {kind}");
        assert!(response.authoritative && !response.recursion_available && response.id == 77);
        assert!(response.queries[0].name().eq_case(query.queries[0].name()), "{name}");
        let authorities: Vec<_> = response.authorities.iter().map(Record::record_type).collect();
        assert_eq!(authorities == [RecordType::SOA], answers.is_empty(), "{name} {kind}");
        assert!(response.all_sections().all(|record| record.ttl == 7));
    }
    let response = fixture.ask(&query("web.service.cb.test.", SRV));
    assert_eq!(response.answers.len(), 4);
    assert_eq!(sorted_data(&response.additionals), "10.0.0.1, ::1");
}

#[test]
fn addresses_follow_host_names_weights_and_drains() {
    use RecordType::{A, AAAA, SRV};
    let mut fixture = Fixture::new([
        ("blue/1", "10.0.0.1:80"),
        ("blue/2", r#"{"Addr":"10.0.0.2:80","weight":0}"#),
        ("blue/3", "10.0.0.3:80"),
        ("blue/4", "10.0.0.4:80"),
        ("_drained/instances/blue/3", ""),
        ("_drained/hosts/10.0.0.4", ""),
        ("idle/1", r#"{"Addr":"10.0.0.2:80","weight":0}"#),
        ("alias/1", "blue.service.eu.cb.test:81"),
        ("mixed/1", "alias.service.cb.test:80"),
        ("mixed/2", "known.example:80"),
        ("mixed/3", "unknown.example:80"),
        ("mixed/4", "mixed.service.cb.test:80"),
        ("mixed/5", "0a000005.addr.cb.test:80"),
        ("cycle/1", "cycle.service.cb.test:80"),
        ("unknown/1", "unknown.example:80"),
    ]);
    for (name, kind, answers) in [
        ("blue", A, "10.0.0.1"),
        ("blue", SRV, "1 0 80 0a000002.addr.cb.test., 1 1 80 0a000001.addr.cb.test."),
        ("idle", A, "10.0.0.2"),
        ("alias", A, "10.0.0.1"),
        ("alias", AAAA, ""),
        ("alias", SRV, "1 1 81 blue.service.eu.cb.test."),
        ("mixed", A, "10.0.0.1, 10.0.0.5, 10.9.9.9"),
        ("mixed", AAAA, "::9"),
        ("cycle", A, ""),
        ("unknown", A, "unknown.example."),
        ("_unknown._tcp", A, ""),
    ] {
        let response = fixture.ask(&query(&format!("{name}.service.cb.test."), kind));
        let found = (response.response_code, &*sorted_data(&response.answers));
        assert_eq!(found, (ResponseCode::NoError, answers), "{name} {kind}");
        let ttl = if name == "unknown" { 0 } else { 7 };
        assert!(response.answers.iter().all(|record| record.ttl == ttl), "{name} {kind}");
    }
}

#[test]
fn srv_answers_include_the_known_addresses_of_host_names() {
    let mut fixture = Fixture::new([("web/1", "known.example:80"), ("web/2", "other.example:80")]);
    let response = fixture.ask(&query("web.service.cb.test.", RecordType::SRV));
    assert_eq!((response.answers.len(), &*sorted_data(&response.additionals)), (2, "10.9.9.9"));
    assert_eq!(response.additionals[0].name.to_ascii(), "known.example.");
}

#[test]
fn an_address_limit_returns_random_subsets_without_truncation() {
    let mut fixture = large_service(100);
    let addresses = query("web.service.cb.test.", RecordType::A);
    assert!(fixture.ask(&addresses).truncation);
    for (limit, count) in [(16, 16), (90, 29)] {
        fixture.engine = engine(Some(limit));
        let mut seen = BTreeSet::new();
        for _ in 0..100 {
            let response = fixture.ask(&addresses);
            assert_eq!((response.answers.len(), response.truncation), (count, false));
            seen.extend(response.answers.iter().map(|record| record.data.to_string()));
        }
        assert_eq!(seen.len(), 100);
        assert!(fixture.ask(&query("web.service.cb.test.", RecordType::SRV)).truncation);
    }
}

#[test]
fn errors_keep_the_opt_record() {
    let mut fixture = large_service(1);
    let valid = with_edns(query("web.service.cb.test.", RecordType::A), 1232, 0).to_vec().unwrap();
    let mut unknown_opcode = valid.clone();
    unknown_opcode[2] |= 15 << 3;
    let mut two_opts = [&valid[..], &valid[valid.len() - 11..]].concat();
    two_opts[11] = 2;
    for (message, code) in
        [(unknown_opcode, ResponseCode::NotImp), (two_opts, ResponseCode::FormErr)]
    {
        let (response, _) = fixture.send(message, Protocol::Udp).unwrap();
        assert_eq!((response.response_code, response.edns.is_some()), (code, true));
    }
}

fn large_service(instances: u32) -> Fixture {
    Fixture::new(
        (0..instances).map(|n| (format!("web/{n}"), format!("10.0.{}.{}:80", n / 256, n % 256))),
    )
}

#[test]
fn every_instance_is_sometimes_first() {
    let mut fixture = large_service(5);
    let query = query("web.service.cb.test.", RecordType::A);
    let first: BTreeSet<_> =
        (0..100).map(|_| fixture.ask(&query).answers[0].data.to_string()).collect();
    assert_eq!(first.len(), 5);
}

#[test]
fn responses_fit_the_size_limit_and_keep_their_opt_record() {
    let mut fixture = large_service(3000);
    let plain = query("web.service.cb.test.", RecordType::SRV);
    let sizes = (512..600).chain([0, 1232, u16::MAX]);
    let edns =
        sizes.map(|size| (with_edns(plain.clone(), size, 0), Protocol::Udp, size.clamp(512, 8192)));
    for (query, protocol, limit) in
        edns.chain([(plain.clone(), Protocol::Udp, 512), (plain.clone(), Protocol::Tcp, u16::MAX)])
    {
        let (response, length) = fixture.send(query.to_vec().unwrap(), protocol).unwrap();
        assert!((usize::from(limit) - 70..=limit.into()).contains(&length), "{length} of {limit}");
        assert_eq!(response.truncation, protocol == Protocol::Udp);
        assert_eq!(response.edns.is_some(), query.edns.is_some());
    }
}

#[test]
fn omitting_additional_records_is_not_truncation() {
    let response = large_service(10).ask(&query("web.service.cb.test.", RecordType::SRV));
    assert_eq!((response.answers.len(), response.truncation), (10, false));
    assert!(response.additionals.len() < 10);
}

#[test]
fn unsupported_queries_get_an_error_code() {
    let mut fixture = large_service(1);
    let valid = query("web.service.cb.test.", RecordType::A);
    let changed = |change: fn(&mut Message)| {
        let mut query = valid.clone();
        change(&mut query);
        query.to_vec().unwrap()
    };
    let bytes = |query: Message| query.to_vec().unwrap();
    for (message, code) in [
        (bytes(query("example.org.", RecordType::A)), Some(ResponseCode::Refused)),
        (bytes(query("web.service.xcb.test.", RecordType::A)), Some(ResponseCode::Refused)),
        (bytes(query(".", RecordType::NS)), Some(ResponseCode::Refused)),
        (bytes(query("cb.test.", RecordType::AXFR)), Some(ResponseCode::Refused)),
        (changed(|query| query.queries[0].query_class = DNSClass::CH), Some(ResponseCode::Refused)),
        (bytes(with_edns(valid.clone(), 512, 1)), Some(ResponseCode::BADVERS)),
        (changed(|query| query.metadata.op_code = OpCode::Update), Some(ResponseCode::NotImp)),
        (changed(|query| query.queries.clear()), Some(ResponseCode::FormErr)),
        (bytes(valid.clone())[..20].to_vec(), Some(ResponseCode::FormErr)),
        (bytes(valid.clone())[..11].to_vec(), None),
        (changed(|query| query.metadata.message_type = MessageType::Response), None),
    ] {
        let response = fixture.send(message.clone(), Protocol::Udp).map(|(response, _)| response);
        // Compare numbers, because BADVERS shares its number with another code.
        let found = response.as_ref().map(|response| u16::from(response.response_code));
        assert_eq!(found, code.map(u16::from), "{message:?}");
        assert!(response.is_none_or(|it| it.id == 77 && it.all_sections().next().is_none()));
    }
}

#[test]
fn only_keys_that_the_dns_user_may_read_are_served() {
    let mut fixture =
        Fixture::new([("web/1", "10.0.0.1:80"), ("Web/2", "10.0.0.2:80"), ("db/1", "10.0.0.3:80")]);
    let ask = |fixture: &mut Fixture, service: &str| {
        let response = fixture.ask(&query(&format!("{service}.service.cb.test."), RecordType::A));
        (response.response_code, sorted_data(&response.answers))
    };
    fixture.auth.add_user("root", None).unwrap();
    fixture.auth.grant_role("root", "root").unwrap();
    fixture.auth.enable().unwrap();
    assert_eq!(ask(&mut fixture, "web"), (ResponseCode::Refused, String::new()));
    fixture.auth.add_user("dns", None).unwrap();
    assert_eq!(ask(&mut fixture, "web"), (ResponseCode::Refused, String::new()));
    fixture.auth.add_role("web").unwrap();
    let permission =
        Permission { keys: KeyRange::children_of(b"/s/web"), read: true, write: false };
    fixture.auth.grant_permission("web", &permission).unwrap();
    fixture.auth.grant_role("dns", "web").unwrap();
    assert_eq!(ask(&mut fixture, "web"), (ResponseCode::NoError, "10.0.0.1".into()));
    assert_eq!(ask(&mut fixture, "db"), (ResponseCode::NXDomain, String::new()));
}
