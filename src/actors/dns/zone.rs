//! The names in the DNS zone, which follow Consul's.

use core::net::IpAddr;

use hickory_proto::rr::Name;

/// The meaning of a name in the zone. In each form, a location may precede `DOMAIN`.
#[derive(Debug, PartialEq, Eq)]
pub enum ZoneName {
    /// `DOMAIN` itself.
    Apex,
    /// A name that exists only because there are names below it. NXDOMAIN would make resolvers
    /// that minimize their queries (RFC 9156) give up on those names.
    Intermediate,
    /// `[TAG.]NAME.service.DOMAIN` or `_NAME._TAG[.service].DOMAIN`.
    Service {
        /// The service name, in lowercase.
        name: String,
        /// The instances that the name selects.
        filter: TagFilter,
    },
    /// `HEX.addr.DOMAIN`: the SRV target for an IP address.
    Address(IpAddr),
    /// Any other name.
    Unknown,
}

/// Selects instances of a service by their tags.
#[derive(Debug, PartialEq, Eq)]
pub enum TagFilter {
    /// All instances. As in Consul, this is also the meaning of `_tcp`.
    All,
    /// The instances with this tag, which is in lowercase and may contain dots.
    Tag(String),
    /// `_udp`: the instances with the tag `udp`, or all instances if none has that tag.
    Udp,
}

impl ZoneName {
    /// Interprets a name. Returns `None` if it is outside `domain`.
    pub fn parse(name: &Name, domain: &Name, datacenter: &str) -> Option<ZoneName> {
        if !domain.zone_of(name) {
            return None;
        }
        let labels = name.iter().take(name.iter().count() - domain.iter().count());
        let labels: Result<Vec<String>, _> =
            labels.map(|label| String::from_utf8(label.to_ascii_lowercase())).collect();
        let Ok(labels) = labels else { return Some(ZoneName::Unknown) };
        let labels: Vec<&str> = labels.iter().map(String::as_str).collect();
        Some(match *without_location(&labels, datacenter) {
            [] if labels.is_empty() => ZoneName::Apex,
            [] | ["service" | "addr" | "dc" | "ap" | "ns"] => ZoneName::Intermediate,
            [hex, "addr"] => parse_address(hex).map_or(ZoneName::Unknown, ZoneName::Address),
            [tag] | [tag, "service"] if tag.starts_with('_') => ZoneName::Intermediate,
            [name, tag] | [name, tag, "service"]
                if name.starts_with('_') && tag.starts_with('_') =>
            {
                let filter = match &tag[1..] {
                    "tcp" => TagFilter::All,
                    "udp" => TagFilter::Udp,
                    tag => TagFilter::Tag(tag.to_owned()),
                };
                ZoneName::Service { name: name[1..].to_owned(), filter }
            }
            [ref tag @ .., name, "service"] => ZoneName::Service {
                name: name.to_owned(),
                filter: if tag.is_empty() { TagFilter::All } else { TagFilter::Tag(tag.join(".")) },
            },
            _ => ZoneName::Unknown,
        })
    }
}

/// Removes the labels that say where a service is: `DATACENTER`, or any of `default.ns`,
/// `default.ap` and `DATACENTER.dc`, which name Consul's namespace, partition and datacenter.
fn without_location<'a>(labels: &'a [&'a str], datacenter: &str) -> &'a [&'a str] {
    let mut rest = labels;
    loop {
        match rest {
            [before @ .., "default", "ns" | "ap"] => rest = before,
            [before @ .., name, "dc"] if *name == datacenter => rest = before,
            [before @ .., name] if *name == datacenter && rest.len() == labels.len() => {
                return before;
            }
            _ => return rest,
        }
    }
}

/// Returns the name that resolves to `ip`.
pub fn address_name(ip: IpAddr, domain: &Name) -> Option<Name> {
    let hex = match ip {
        IpAddr::V4(ip) => format!("{:08x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}", ip.to_bits()),
    };
    let name = Name::new().append_label(hex.as_bytes()).ok()?;
    name.append_label(&b"addr"[..]).ok()?.append_name(domain).ok()
}

/// Converts a host name to a fully qualified DNS name.
pub fn host_name(host: &str) -> Option<Name> {
    Name::from_labels(host.split('.').map(str::as_bytes)).ok()
}

fn parse_address(hex: &str) -> Option<IpAddr> {
    match hex.len() {
        _ if !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) => None,
        8 => Some(IpAddr::V4(u32::from_str_radix(hex, 16).ok()?.into())),
        32 => Some(IpAddr::V6(u128::from_str_radix(hex, 16).ok()?.into())),
        _ => None,
    }
}
