//! Turns a DNS query into a response, given the service catalog and the users and roles.

use core::net::IpAddr;
use std::{collections::BTreeSet, iter};

use callboard_common::services::Instance;
use hickory_proto::{
    op::{Header, Message, MessageType, OpCode, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{CNAME, SOA, SRV},
    },
    serialize::binary::{BinDecodable as _, BinDecoder},
};

use super::{
    DnsQuery, DnsResponse, DnsUser, Protocol,
    encode::{Answer, encode},
    zone::{ZoneName, address_name, host_name},
};
use crate::storage::{
    catalog::{Catalog, is_in_spans},
    mvcc::auth::AuthState,
};

/// An authoritative name server for one domain.
#[derive(Debug)]
pub struct DnsEngine {
    domain: Name,
    ttl_seconds: u32,
    user: DnsUser,
    /// The state of the generator that shuffles answers.
    random: u64,
}

/// The result of a lookup.
enum Lookup<'a> {
    /// The name exists. The iterator may be empty.
    Found(Box<dyn Iterator<Item = Answer> + 'a>),
    /// The query fails with this code.
    Failed(ResponseCode),
}

impl DnsEngine {
    /// Creates the engine. Returns `None` if `domain` is not a valid DNS name.
    pub fn new(domain: &str, ttl_seconds: u32, user: DnsUser, seed: u64) -> Option<DnsEngine> {
        Some(DnsEngine { domain: host_name(domain)?, ttl_seconds, user, random: seed })
    }

    /// Answers a query. Returns `None` for a message that must be ignored.
    pub fn respond(
        &mut self,
        query: &DnsQuery,
        catalog: &Catalog,
        auth: &AuthState,
    ) -> Option<DnsResponse> {
        let protocol = query.protocol;
        let query = match decode(&query.message)? {
            Ok(query) => query,
            Err((header, code)) => return error_response(&header, protocol, code),
        };
        let seed = next_random(&mut self.random);
        let (code, answers): (_, Box<dyn Iterator<Item = Answer>>) =
            match self.look_up(&query, catalog, auth, seed) {
                Lookup::Found(answers) => (ResponseCode::NoError, answers),
                Lookup::Failed(ResponseCode::NXDomain) => {
                    (ResponseCode::NXDomain, Box::new(iter::empty()))
                }
                Lookup::Failed(code) => return error_response(&query, protocol, code),
            };
        let mut answers = answers.peekable();
        // The SOA record tells resolvers how long they may cache a negative response.
        let authority = answers.peek().is_none().then(|| self.soa(catalog)).flatten();
        let response = encode(&query, protocol, code, answers, authority).ok();
        response.or_else(|| error_response(&query, protocol, ResponseCode::ServFail))
    }

    fn look_up<'a>(
        &'a self,
        query: &'a Message,
        catalog: &'a Catalog,
        auth: &AuthState,
        seed: u64,
    ) -> Lookup<'a> {
        if query.version() > 0 {
            return Lookup::Failed(ResponseCode::BADVERS);
        }
        let [question] = &query.queries[..] else { return Lookup::Failed(ResponseCode::FormErr) };
        let (owner, wanted) = (question.name(), question.query_type());
        let readable = self.user.readable_part(auth, &catalog.span(None));
        let is_served = question.query_class() == DNSClass::IN
            && !matches!(wanted, RecordType::AXFR | RecordType::IXFR)
            && !readable.is_empty();
        let Some(name) = ZoneName::parse(owner, &self.domain).filter(|_| is_served) else {
            return Lookup::Failed(ResponseCode::Refused);
        };
        let single = |record: Option<Record>| {
            Lookup::Found(Box::new(record.into_iter().map(|record| (record, None))))
        };
        match name {
            ZoneName::Apex if matches!(wanted, RecordType::SOA | RecordType::ANY) => {
                single(self.soa(catalog))
            }
            ZoneName::Apex | ZoneName::Intermediate => single(None),
            ZoneName::Address(ip) => {
                single(is_of_type(ip, wanted).then(|| self.record(owner.clone(), ip.into())))
            }
            ZoneName::Unknown => Lookup::Failed(ResponseCode::NXDomain),
            ZoneName::Service { name, tag } => {
                let all = || {
                    let registrations = catalog.instances_ignoring_case(&name);
                    registrations
                        .filter(|found| is_in_spans(&readable, &found.key))
                        .map(|found| &found.instance)
                };
                let is_selected =
                    |instance: &&Instance| tag.as_ref().is_none_or(|tag| instance.has_tag(tag));
                let instances: Vec<&Instance> = all().filter(is_selected).collect();
                if !instances.is_empty() {
                    return Lookup::Found(self.answers(owner, wanted, instances, seed));
                }
                // With a tag `v1.2`, the name `2.NAME.service.DOMAIN` is an intermediate name.
                let suffix = format!(".{}", tag.unwrap_or_default());
                let mut tags = all().flat_map(|instance| &instance.tags);
                if tags.any(|tag| tag.to_ascii_lowercase().ends_with(&suffix)) {
                    single(None)
                } else {
                    Lookup::Failed(ResponseCode::NXDomain)
                }
            }
        }
    }

    /// Returns the distinct records of the instances, in random order.
    fn answers<'a>(
        &'a self,
        owner: &'a Name,
        wanted: RecordType,
        instances: Vec<&'a Instance>,
        seed: u64,
    ) -> Box<dyn Iterator<Item = Answer> + 'a> {
        let record = move |data| self.record(owner.clone(), data);
        match wanted {
            RecordType::SRV => {
                let (mut addresses, mut ips) = (BTreeSet::new(), BTreeSet::new());
                let distinct = shuffled(instances, seed)
                    .filter(move |&it| addresses.insert((&it.host, it.port)));
                Box::new(distinct.filter_map(move |instance| {
                    let ip = instance.ip();
                    let target = match ip {
                        Some(ip) => address_name(ip, &self.domain)?,
                        None => host_name(&instance.host)?,
                    };
                    let additional = ip
                        .filter(|ip| ips.insert(*ip))
                        .map(|ip| self.record(target.clone(), ip.into()));
                    Some((
                        record(RData::SRV(SRV::new(1, instance.weight, instance.port, target))),
                        additional,
                    ))
                }))
            }
            // A name has either addresses or one alias, so host names are used only as a last resort.
            RecordType::A | RecordType::AAAA | RecordType::CNAME | RecordType::ANY
                if instances.iter().all(|instance| instance.ip().is_none()) =>
            {
                let targets =
                    shuffled(instances, seed).filter_map(|instance| host_name(&instance.host));
                Box::new(
                    targets.take(1).map(move |target| (record(RData::CNAME(CNAME(target))), None)),
                )
            }
            RecordType::A | RecordType::AAAA | RecordType::ANY => {
                let mut seen = BTreeSet::new();
                let ips = shuffled(instances, seed).filter_map(Instance::ip);
                let ips = ips.filter(move |ip| is_of_type(*ip, wanted) && seen.insert(*ip));
                Box::new(ips.map(move |ip| (record(ip.into()), None)))
            }
            _ => Box::new(iter::empty()),
        }
    }

    fn record(&self, owner: Name, data: RData) -> Record {
        Record::from_rdata(owner, self.ttl_seconds, data)
    }

    /// Returns the zone's SOA record. The zone has no secondary servers, so its timers are nominal.
    fn soa(&self, catalog: &Catalog) -> Option<Record> {
        let server = self.domain.prepend_label(&b"ns"[..]).ok()?;
        let contact = self.domain.prepend_label(&b"hostmaster"[..]).ok()?;
        let serial = catalog.revision().0 as u32; // serial numbers wrap around
        let soa = SOA::new(server, contact, serial, 3600, 600, 86400, self.ttl_seconds);
        Some(self.record(self.domain.clone(), RData::SOA(soa)))
    }
}

/// Returns SERVFAIL for a query that this member cannot answer now, so that the client tries
/// another server.
pub fn server_failure(message: &[u8], protocol: Protocol) -> Option<DnsResponse> {
    match decode(message)? {
        Ok(query) => error_response(&query, protocol, ResponseCode::ServFail),
        Err((header, code)) => error_response(&header, protocol, code),
    }
}

/// Decodes a query, or returns its bare header and an error code. Returns `None` for a message
/// without a header, and for a response, because responding to it could start a loop.
fn decode(message: &[u8]) -> Option<Result<Message, (Message, ResponseCode)>> {
    let Header { metadata, counts } = Header::read(&mut BinDecoder::new(message)).ok()?;
    if metadata.message_type != MessageType::Query {
        return None;
    }
    let reject = |code| {
        let mut header = Message::new(metadata.id, metadata.message_type, metadata.op_code);
        header.metadata = metadata;
        (header, code)
    };
    Some(if metadata.op_code != OpCode::Query {
        Err(reject(ResponseCode::NotImp))
    } else if counts.queries != 1 {
        // Checked before decoding, because the decoder allocates memory for the declared count.
        Err(reject(ResponseCode::FormErr))
    } else {
        Message::from_vec(message).map_err(|_| reject(ResponseCode::FormErr))
    })
}

fn error_response(query: &Message, protocol: Protocol, code: ResponseCode) -> Option<DnsResponse> {
    encode(query, protocol, code, iter::empty(), None).ok()
}

fn is_of_type(ip: IpAddr, wanted: RecordType) -> bool {
    wanted == RecordType::ANY
        || wanted == if ip.is_ipv4() { RecordType::A } else { RecordType::AAAA }
}

/// Yields the items in random order. Items that are never requested are not shuffled.
fn shuffled<T>(mut items: Vec<T>, mut seed: u64) -> impl Iterator<Item = T> {
    iter::from_fn(move || {
        let index = next_random(&mut seed).checked_rem(items.len() as u64)?;
        Some(items.swap_remove(index as usize))
    })
}

/// Advances a SplitMix64 generator.
fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
