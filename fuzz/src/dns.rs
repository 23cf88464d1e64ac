//! Fuzzes the DNS server with arbitrary queries, and the instance parser with arbitrary values.

use bytes::Bytes;
use callboard::{
    actors::dns::{
        DnsQuery, Protocol,
        engine::{DnsEngine, ZoneOptions},
    },
    command::{Command, Proposal, ProposalId, V3Command, V3Op, V3Put},
    storage::{catalog::ServiceCatalog, mvcc::State},
    types::{MemberId, Term, UnixNanos},
};
use callboard_common::services::Instance;
use hickory_proto::op::{Message, MessageType};

use super::{Input, chunks};

pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let protocol = if input.byte().is_multiple_of(2) { Protocol::Udp } else { Protocol::Tcp };
    let value = input.chunk();
    if let Ok(instance) = Instance::parse(value) {
        let encoded = instance.to_value();
        if encoded.len() <= callboard_common::services::VALUE_BYTES_MAX {
            assert_eq!(Instance::parse(encoded.as_bytes()), Ok(instance));
        }
    }

    let mut state = State::new(Vec::new());
    put(&mut state, "/s/web/fuzzed".into(), value);
    for id in 0..16 {
        put(&mut state, format!("/s/many/{id}"), format!("[2001:db8::{id}]:80").as_bytes());
    }
    let mut catalog = ServiceCatalog::new("/s/");
    catalog.update(&state);
    let options =
        ZoneOptions { domain: "cb".into(), datacenter: "dc1".into(), ..ZoneOptions::default() };
    let mut engine = DnsEngine::new(options, 1).expect("a valid domain");
    let query = DnsQuery { message: input.0.to_vec(), protocol };
    let Some(response) = engine.respond(&query, &catalog, state.auth(), &mut |_| Vec::new()) else {
        assert!(input.0.len() < 12 || input.0[2] & 0x80 != 0, "a query was ignored");
        return;
    };
    let decoded = Message::from_vec(&response.message).expect("a well-formed response");
    assert_eq!(decoded.message_type, MessageType::Response);
    assert_eq!(response.message[..2], input.0[..2], "the ID is echoed");
    if protocol == Protocol::Udp {
        let limit = Message::from_vec(input.0).map_or(512, |query| query.max_payload());
        assert!(response.message.len() <= usize::from(limit));
    }
}

fn put(state: &mut State, key: String, value: &[u8]) {
    let put = V3Put { key: key.into(), value: Bytes::copy_from_slice(value), ..V3Put::default() };
    let command = Command::V3(V3Command { caller: None, op: V3Op::Put(put) });
    let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(1), command };
    state.apply(state.applied_index.next(), Term(1), Some(&proposal));
}

pub fn seeds() -> Vec<Vec<u8>> {
    let json = r#"{"host":"::1","port":"80","weight":2,"tags":["a"],"meta":{"b":1}}"#;
    let seeds = [
        (0, "10.0.0.1:80", "web.service.cb", 1),
        (0, json, "a.web.service.cb", 28),
        (1, "https://web.example/", "_web._tcp.service.cb", 33),
        (0, r#"{"Addr":"web.example:80"}"#, "web.service.cb", 255),
        (0, "many.service.cb:80", "web.service.dc1.cb", 28),
        (0, "", "many.service.cb", 33),
        (0, "", "0a000001.addr.cb", 1),
        (1, "", "cb", 6),
    ];
    let seeds = seeds.map(|(protocol, value, name, kind)| {
        let mut seed = chunks(&[protocol], [value.as_bytes()]);
        seed.extend([0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1]); // one question, one additional record
        for label in name.split('.') {
            seed.push(label.len() as u8);
            seed.extend(label.bytes());
        }
        seed.extend([0, 0, kind, 0, 1]);
        seed.extend([0, 0, 41, 2, 88, 0, 0, 0, 0, 0, 4, 0, 12, 0, 0]); // EDNS: 600 bytes, padding
        seed
    });
    seeds.into()
}
