//! Turns a DNS query into a response, given the service catalog and the users and roles.

use core::net::IpAddr;
use std::{collections::BTreeSet, iter};

use callboard_common::services::Instance;
use hickory_proto::{
    op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode},
    rr::{
        DNSClass, Name, RData, Record, RecordType,
        rdata::{CNAME, SOA, SRV},
    },
    serialize::binary::{BinDecodable as _, BinDecoder},
};

use super::{
    DnsQuery, DnsResponse, DnsUser, Protocol,
    encode::{Answer, bytes_max, encode},
    zone::{TagFilter, ZoneName, address_name, host_name},
};
use crate::storage::{
    catalog::{ServiceCatalog, is_in_spans},
    mvcc::auth::{AuthState, KeySpan},
};

/// The size of an A record with a compressed name, which is the smallest answer.
const ADDRESS_RECORD_BYTES_MIN: usize = 16;
/// The maximum length of a chain of instances whose hosts are names of other services.
const ALIAS_DEPTH_MAX: usize = 8;

/// The options that determine the contents of the zone.
#[derive(Clone, Debug, Default)]
pub struct ZoneOptions {
    /// `dns-domain`.
    pub domain: String,
    /// `dns-datacenter`, in lowercase.
    pub datacenter: String,
    /// `dns-ttl`.
    pub ttl_seconds: u32,
    /// `dns-address-limit`.
    pub address_limit: Option<usize>,
    /// `dns-user`.
    pub user: DnsUser,
}

/// Returns the addresses of a host outside the zone, as far as they are known.
pub type Resolve<'a> = &'a mut dyn FnMut(&str) -> Vec<IpAddr>;

/// An authoritative name server for one domain.
#[derive(Debug)]
pub struct DnsEngine {
    domain: Name,
    options: ZoneOptions,
    /// The state of the generator that shuffles answers.
    random: u64,
}

type Answers<'a> = Box<dyn Iterator<Item = Answer> + 'a>;

/// The part of the zone that the DNS user may read, at one revision.
struct Zone<'a> {
    domain: &'a Name,
    options: &'a ZoneOptions,
    catalog: &'a ServiceCatalog,
    readable: Vec<KeySpan>,
}

/// The state of a search for the addresses of a service.
struct AddressSearch<'a, 'r> {
    wanted: RecordType,
    count_max: usize,
    resolve: Resolve<'r>,
    random: u64,
    /// The addresses of the wanted type, in random order.
    found: Vec<IpAddr>,
    /// The addresses of any type.
    seen: BTreeSet<IpAddr>,
    /// The host names that have been followed. Aliases may form a cycle.
    hosts: BTreeSet<&'a str>,
    /// A host outside the zone without known addresses.
    unresolved: Option<Name>,
}

impl DnsEngine {
    /// Creates the engine. Returns `None` if the domain is not a valid DNS name.
    pub fn new(options: ZoneOptions, seed: u64) -> Option<DnsEngine> {
        Some(DnsEngine { domain: host_name(&options.domain)?, options, random: seed })
    }

    /// Answers a query. Returns `None` for a message that must be ignored.
    pub fn respond(
        &mut self,
        query: &DnsQuery,
        catalog: &ServiceCatalog,
        auth: &AuthState,
        resolve: Resolve<'_>,
    ) -> Option<DnsResponse> {
        let protocol = query.protocol;
        let query = match decode(&query.message)? {
            Ok(query) => query,
            Err((query, code)) => return error_response(&query, protocol, code),
        };
        let question = query.queries.first()?;
        let (wanted, random) = (question.query_type(), next_random(&mut self.random));
        let limit = self.options.address_limit.filter(|_| wanted != RecordType::SRV);
        // One more than can fit, so that the encoder notices the truncation.
        let room = usize::from(bytes_max(&query, protocol)) / ADDRESS_RECORD_BYTES_MIN + 1;
        let search = AddressSearch {
            wanted,
            count_max: limit.map_or(room, |limit| limit.min(room)),
            resolve,
            random,
            found: Vec::new(),
            seen: BTreeSet::new(),
            hosts: BTreeSet::new(),
            unresolved: None,
        };
        let readable = self.options.user.readable_part(auth, &catalog.span(None));
        let zone = Zone { domain: &self.domain, options: &self.options, catalog, readable };
        let (code, answers): (_, Answers<'_>) = match zone.look_up(question, search) {
            Ok(answers) => (ResponseCode::NoError, answers),
            Err(ResponseCode::NXDomain) => (ResponseCode::NXDomain, Box::new(iter::empty())),
            Err(code) => return error_response(&query, protocol, code),
        };
        let mut answers = answers.peekable();
        // The SOA record tells resolvers how long they may cache a negative response.
        let authority = answers.peek().is_none().then(|| zone.soa()).flatten();
        let response = encode(&query, protocol, code, answers, limit.is_some(), authority).ok();
        response.or_else(|| error_response(&query, protocol, ResponseCode::ServFail))
    }
}

impl<'a> Zone<'a> {
    /// Returns the answers, which may be none if the name exists, or the code of the failure.
    fn look_up<'z>(
        &'z self,
        question: &'z Query,
        mut search: AddressSearch<'a, 'z>,
    ) -> Result<Answers<'z>, ResponseCode> {
        let (owner, wanted) = (question.name(), question.query_type());
        let is_served = matches!(question.query_class(), DNSClass::IN | DNSClass::ANY)
            && !matches!(wanted, RecordType::AXFR | RecordType::IXFR)
            && !self.readable.is_empty();
        let single = |record: Option<Record>| -> Result<Answers<'z>, ResponseCode> {
            Ok(Box::new(record.into_iter().map(|record| (record, Vec::new()))))
        };
        let (name, filter) = match self.parse(owner).filter(|_| is_served) {
            None => return Err(ResponseCode::Refused),
            Some(ZoneName::Unknown) => return Err(ResponseCode::NXDomain),
            Some(ZoneName::Apex) if matches!(wanted, RecordType::SOA | RecordType::ANY) => {
                return single(self.soa());
            }
            Some(ZoneName::Apex | ZoneName::Intermediate) => return single(None),
            Some(ZoneName::Address(ip)) => {
                return single(is_of_type(ip, wanted).then(|| self.record(owner, ip.into())));
            }
            Some(ZoneName::Service { name, filter }) => (name, filter),
        };
        let instances = self.instances(&name, &filter);
        if instances.is_empty() {
            let TagFilter::Tag(tag) = filter else { return Err(ResponseCode::NXDomain) };
            // With a tag `v1.2`, the name `2.NAME.service.DOMAIN` is an intermediate name.
            let suffix = format!(".{tag}");
            let mut tags =
                self.instances(&name, &TagFilter::All).into_iter().flat_map(|it| &it.tags);
            let exists = tags.any(|tag| tag.to_ascii_lowercase().ends_with(&suffix));
            return if exists { single(None) } else { Err(ResponseCode::NXDomain) };
        }
        match wanted {
            RecordType::SRV => {
                return Ok(self.srv_records(owner, instances, search.random, search.resolve));
            }
            RecordType::A | RecordType::AAAA | RecordType::CNAME | RecordType::ANY => {}
            _ => return single(None),
        }
        self.find_addresses(instances, &mut search, 0);
        // Resolvers that minimize their queries ask for the addresses of an RFC 2782 name, and would
        // follow its alias instead of asking for the SRV records.
        let is_srv_name = owner.iter().take(2).all(|label| label.starts_with(b"_"));
        match search.unresolved {
            // The client's resolver may know the host. A cached alias would hide the SRV records.
            Some(host) if search.seen.is_empty() && !is_srv_name => {
                single(Some(Record::from_rdata(owner.clone(), 0, RData::CNAME(CNAME(host)))))
            }
            _ => {
                let addresses = search.found.into_iter().take(search.count_max);
                Ok(Box::new(addresses.map(move |ip| (self.record(owner, ip.into()), Vec::new()))))
            }
        }
    }

    fn parse(&self, name: &Name) -> Option<ZoneName> {
        ZoneName::parse(name, self.domain, &self.options.datacenter)
    }

    /// Returns the readable instances of a service that match the filter and are not drained.
    fn instances(&self, name: &str, filter: &TagFilter) -> Vec<&'a Instance> {
        let readable = || {
            let all = self.catalog.instances_ignoring_case(name);
            all.filter(|found| is_in_spans(&self.readable, &found.key))
        };
        let tag = match filter {
            TagFilter::All => None,
            TagFilter::Tag(tag) => Some(tag.as_str()),
            // Drained instances count, or draining them would send their clients to TCP ports.
            TagFilter::Udp => readable().any(|it| it.instance.has_tag("udp")).then_some("udp"),
        };
        let registrations = readable().filter(|found| !self.catalog.is_drained(found));
        let instances = registrations.map(|found| &found.instance);
        instances.filter(|instance| tag.is_none_or(|tag| instance.has_tag(tag))).collect()
    }

    /// Adds the addresses of instances to the search, following their host names.
    fn find_addresses(
        &self,
        mut instances: Vec<&'a Instance>,
        search: &mut AddressSearch<'a, '_>,
        depth: usize,
    ) {
        // Address records have no weight, so omitting them is the only way to express 0.
        if instances.iter().any(|instance| instance.weight > 0) {
            instances.retain(|instance| instance.weight > 0);
        }
        for instance in shuffled(instances, next_random(&mut search.random)) {
            if search.found.len() >= search.count_max {
                return;
            }
            if let Some(ip) = instance.ip() {
                search.add(ip);
            } else if search.hosts.insert(&instance.host)
                && let Some(host) = host_name(&instance.host)
            {
                match self.parse(&host) {
                    Some(ZoneName::Address(ip)) => search.add(ip),
                    Some(ZoneName::Service { name, filter }) if depth < ALIAS_DEPTH_MAX => {
                        let instances = self.instances(&name, &filter);
                        self.find_addresses(instances, search, depth + 1);
                    }
                    Some(_) => {}
                    None => {
                        let addresses = (search.resolve)(&instance.host);
                        if addresses.is_empty() {
                            search.unresolved = Some(host);
                        }
                        let seed = next_random(&mut search.random);
                        shuffled(addresses, seed).for_each(|ip| search.add(ip));
                    }
                }
            }
        }
    }

    /// Returns the distinct SRV records of the instances, in random order.
    fn srv_records<'z>(
        &'z self,
        owner: &'z Name,
        instances: Vec<&'z Instance>,
        seed: u64,
        resolve: Resolve<'z>,
    ) -> Answers<'z> {
        let (mut addresses, mut ips, mut hosts) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let distinct =
            shuffled(instances, seed).filter(move |&it| addresses.insert((&it.host, it.port)));
        Box::new(distinct.filter_map(move |instance| {
            let ip = instance.ip();
            let target = match ip {
                Some(ip) => address_name(ip, self.domain)?,
                None => host_name(&instance.host)?,
            };
            let record = |ip: IpAddr| self.record(&target, ip.into());
            let additional = match ip {
                Some(ip) if ips.insert(ip) => vec![record(ip)],
                // HAProxy would ask this server for the addresses, and be refused. It uses the first
                // one, so the order must be stable.
                None if self.parse(&target).is_none() && hosts.insert(&instance.host) => {
                    let mut found = resolve(&instance.host);
                    found.sort_unstable();
                    let has_ipv4 = found.iter().any(IpAddr::is_ipv4);
                    found.into_iter().filter(|ip| ip.is_ipv4() == has_ipv4).map(record).collect()
                }
                _ => Vec::new(),
            };
            let srv = SRV::new(1, instance.weight, instance.port, target);
            Some((self.record(owner, RData::SRV(srv)), additional))
        }))
    }

    fn record(&self, owner: &Name, data: RData) -> Record {
        Record::from_rdata(owner.clone(), self.options.ttl_seconds, data)
    }

    /// Returns the zone's SOA record. The zone has no secondary servers, so its timers are nominal.
    fn soa(&self) -> Option<Record> {
        let server = self.domain.prepend_label(&b"ns"[..]).ok()?;
        let contact = self.domain.prepend_label(&b"hostmaster"[..]).ok()?;
        let serial = self.catalog.revision().0 as u32; // serial numbers wrap around
        let soa = SOA::new(server, contact, serial, 3600, 600, 86400, self.options.ttl_seconds);
        Some(self.record(self.domain, RData::SOA(soa)))
    }
}

impl AddressSearch<'_, '_> {
    fn add(&mut self, ip: IpAddr) {
        if self.seen.insert(ip) && is_of_type(ip, self.wanted) {
            self.found.push(ip);
        }
    }
}

/// Returns whether a message asks for SRV records, whose answer is complete without addresses.
pub fn is_srv_query(message: &[u8]) -> bool {
    let Some(Ok(query)) = decode(message) else { return false };
    query.queries.iter().all(|question| question.query_type() == RecordType::SRV)
}

/// Returns SERVFAIL for a query that this member cannot answer now, so that the client tries
/// another server.
pub fn server_failure(message: &[u8], protocol: Protocol) -> Option<DnsResponse> {
    match decode(message)? {
        Ok(query) => error_response(&query, protocol, ResponseCode::ServFail),
        Err((header, code)) => error_response(&header, protocol, code),
    }
}

/// Decodes a query with one question, or returns an error code and the parts to echo. Returns `None`
/// for a message without a header, and for a response, because responding to it could start a loop.
fn decode(message: &[u8]) -> Option<Result<Message, (Message, ResponseCode)>> {
    /// The root name and the type with which an OPT record begins.
    const OPT_START: [u8; 3] = [0, 0, 41];
    let mut decoder = BinDecoder::new(message);
    let Header { metadata, counts } = Header::read(&mut decoder).ok()?;
    if metadata.message_type != MessageType::Query {
        return None;
    }
    let is_query = metadata.op_code == OpCode::Query;
    // The count is checked first, because the decoder allocates memory for it.
    if is_query
        && counts.queries == 1
        && let Ok(query) = Message::from_vec(message)
    {
        return Some(if query.version() > 0 {
            Err((query, ResponseCode::BADVERS))
        } else {
            Ok(query)
        });
    }
    let mut rejected = Message::new(metadata.id, metadata.message_type, metadata.op_code);
    rejected.metadata = metadata;
    if counts.queries == 1 {
        rejected.queries.extend(Query::read(&mut decoder));
    }
    // Without an OPT record, the client would conclude that EDNS is unsupported (RFC 6891, section 7).
    if counts.additionals > 0 && decoder.read_slice(3).is_ok_and(|it| it.unverified() == OPT_START)
    {
        rejected.set_edns(Edns::new());
    }
    Some(Err((rejected, if is_query { ResponseCode::FormErr } else { ResponseCode::NotImp })))
}

fn error_response(query: &Message, protocol: Protocol, code: ResponseCode) -> Option<DnsResponse> {
    encode(query, protocol, code, iter::empty(), false, None).ok()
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
