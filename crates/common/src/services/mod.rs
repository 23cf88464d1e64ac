//! The service discovery data model: a service is a prefix, and an instance is a key
//! `PREFIX/NAME/ID` whose value is an address. The server and the client commands read keys and
//! values through this module, so they agree on what an instance is.

mod drains;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use serde_json::{Map, Value};

pub use self::drains::{DRAINS_NAME, Drain, Drains};
use crate::text::BYTE_ORDER_MARK;

/// The default of the `services-prefix` option.
pub const DEFAULT_PREFIX: &str = "/services/";

/// The size limit of an instance's value. Larger values are skipped.
pub const VALUE_BYTES_MAX: usize = 4096;

/// The weight of an instance whose value does not specify one.
pub const DEFAULT_WEIGHT: u16 = 1;

/// Returns the prefix with a trailing slash, so that `/services` does not match `/services-old`.
pub fn normalize_prefix(prefix: &str) -> String {
    if prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") }
}

pub fn instance_key(prefix: &str, name: &str, id: &str) -> String {
    format!("{}{name}/{id}", normalize_prefix(prefix))
}

/// Splits a key, without its normalized prefix, into the service name and the instance ID. The ID
/// may contain slashes.
pub fn split_key(relative_key: &[u8]) -> Result<(&str, &str), InstanceError> {
    let text = str::from_utf8(relative_key).map_err(|_| InstanceError::InvalidKey)?;
    text.split_once('/')
        .filter(|(name, id)| !name.is_empty() && !id.is_empty())
        .ok_or(InstanceError::InvalidKey)
}

/// Whether a service name or tag can be used as one label of a DNS name.
pub fn is_dns_label(text: &str) -> bool {
    (1..=63).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// The reason why a key under the services prefix is not an instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InstanceError {
    /// The key lacks a name or an ID, or is not UTF-8.
    #[error("the key does not have the form PREFIX/NAME/ID")]
    InvalidKey,
    /// The key is in the folder of the drains, but does not name an instance or a host.
    #[error("expected PREFIX/{DRAINS_NAME}/instances/NAME/ID or PREFIX/{DRAINS_NAME}/hosts/HOST")]
    InvalidDrain,
    /// The value has this many bytes, more than [`VALUE_BYTES_MAX`].
    #[error("the value has {0} bytes; the limit is {VALUE_BYTES_MAX}")]
    TooLarge(usize),
    /// The value is binary, or text in another encoding.
    #[error("the value is not UTF-8 text")]
    NotUtf8,
    /// The value is empty or consists of whitespace.
    #[error("the value is empty: expected HOST:PORT, a URL or a JSON object")]
    Empty,
    /// The value starts like JSON but does not parse.
    #[error("invalid JSON: {0}")]
    InvalidJson(String),
    /// The JSON object does not contain an address.
    #[error("the JSON object has neither \"host\" nor \"Addr\"")]
    MissingAddress,
    /// A JSON field has the wrong type or is out of range.
    #[error("invalid \"{field}\": expected {expected}")]
    InvalidField {
        /// The field's name.
        field: &'static str,
        /// A description of the valid values.
        expected: &'static str,
    },
    /// The host is neither an IP address nor a host name.
    #[error("invalid host {0:?}: expected an IP address or an ASCII host name")]
    InvalidHost(String),
    /// The host is `0.0.0.0` or `::`.
    #[error("{0} is a listen address: register the address that clients connect to")]
    UnspecifiedHost(IpAddr),
    /// The address has no port, and no URL scheme that implies one.
    #[error("the address has no port: expected HOST:PORT, or [ADDRESS]:PORT for IPv6")]
    MissingPort,
    /// The port is not a number in the valid range.
    #[error("invalid port {0:?}: expected a number from 1 to 65535")]
    InvalidPort(String),
}

/// A key that `GET /services` reports as skipped.
#[derive(Debug, Clone, PartialEq, Eq, serde::Deserialize)]
pub struct SkippedKey {
    /// The complete key.
    pub key: String,
    /// The reason why it is not an instance.
    pub error: String,
}

/// A registered instance of a service: the parsed value of its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instance {
    /// An IP address in canonical form without brackets, or a lowercase host name without a
    /// trailing dot.
    pub host: String,
    /// The port; never 0.
    pub port: u16,
    /// The lowercase URL scheme, if the instance was registered with one.
    pub scheme: Option<String>,
    /// The instance's share of the traffic, relative to the other instances.
    pub weight: u16,
    /// Tags in the registered order, without duplicates or empty strings.
    pub tags: Vec<String>,
    /// Free-form metadata. Values that are not JSON strings are kept as JSON text.
    pub meta: BTreeMap<String, String>,
}

impl Instance {
    /// Parses a value: `host:port`, a URL, or a JSON object with `host` and `port` (as CoreDNS
    /// reads it) or `Addr` (as etcd's gRPC resolver reads it). As in Go, field names are
    /// case-insensitive, and unknown fields are ignored.
    pub fn parse(value: &[u8]) -> Result<Self, InstanceError> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(InstanceError::TooLarge(value.len()));
        }
        let text = str::from_utf8(value).map_err(|_| InstanceError::NotUtf8)?;
        let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
        let invalid_json = |error: serde_json::Error| InstanceError::InvalidJson(error.to_string());
        match text.as_bytes().first() {
            None => Err(InstanceError::Empty),
            Some(b'{') => Self::from_object(&serde_json::from_str(text).map_err(invalid_json)?),
            Some(b'"') => Self::from_address(
                &serde_json::from_str::<String>(text).map_err(invalid_json)?,
                None,
            ),
            Some(_) => Self::from_address(text, None),
        }
    }

    /// Returns the JSON value to register. It has `host`, `port` and `Addr`, so CoreDNS and etcd's
    /// gRPC resolver can both read it.
    pub fn to_value(&self) -> String {
        let mut object = Map::new();
        object.insert("host".into(), self.host.as_str().into());
        object.insert("port".into(), self.port.into());
        object.insert("Addr".into(), self.address().into());
        if let Some(scheme) = &self.scheme {
            object.insert("scheme".into(), scheme.as_str().into());
        }
        if self.weight != DEFAULT_WEIGHT {
            object.insert("weight".into(), self.weight.into());
        }
        if !self.tags.is_empty() {
            object.insert("tags".into(), self.tags.clone().into());
        }
        if !self.meta.is_empty() {
            object.insert("meta".into(), self.meta.clone().into_iter().collect());
        }
        Value::Object(object).to_string()
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the host as an IP address, or `None` if it is a host name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// Whether the instance has the tag. Like DNS names, tags match regardless of ASCII case.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|own| own.eq_ignore_ascii_case(tag))
    }

    /// Whether the instance has all of these comma-separated tags, or one tag with the commas.
    pub fn has_tags(&self, list: &str) -> bool {
        let mut tags = list.split(',').map(str::trim).filter(|tag| !tag.is_empty());
        tags.all(|tag| self.has_tag(tag)) || self.has_tag(list)
    }

    fn from_object(object: &Map<String, Value>) -> Result<Self, InstanceError> {
        let field = |name: &str| {
            let is_set = |value: &Value| {
                !value.is_null() && value.as_str().is_none_or(|text| !text.trim().is_empty())
            };
            object
                .iter()
                .find(|(key, value)| key.eq_ignore_ascii_case(name) && is_set(value))
                .map(|(_, value)| value)
        };
        let invalid = |field, expected| InstanceError::InvalidField { field, expected };

        let port = field("port").map(|port| parse_port(&as_text(port))).transpose()?;
        let (name, address) = ["host", "Addr"]
            .into_iter()
            .find_map(|name| Some((name, field(name)?)))
            .ok_or(InstanceError::MissingAddress)?;
        let mut instance =
            Self::from_address(address.as_str().ok_or(invalid(name, "a string"))?, port)?;

        if let Some(scheme) = field("scheme") {
            let scheme = scheme.as_str().map(str::trim).filter(|scheme| is_scheme(scheme));
            instance.scheme = Some(
                scheme.ok_or(invalid("scheme", "a URL scheme such as https"))?.to_ascii_lowercase(),
            );
        }
        if let Some(weight) = field("weight") {
            instance.weight = parse_u16(&as_text(weight))
                .ok_or(invalid("weight", "a whole number from 0 to 65535"))?;
        }
        let tags: Vec<String> = match field("tags") {
            None => Vec::new(),
            Some(Value::String(list)) => list.split(',').map(str::to_owned).collect(),
            Some(Value::Array(tags))
                if tags.iter().all(|tag| !tag.is_object() && !tag.is_array()) =>
            {
                tags.iter().filter(|tag| !tag.is_null()).map(as_text).collect()
            }
            Some(_) => return Err(invalid("tags", "an array of strings")),
        };
        for tag in tags.iter().map(|tag| tag.trim()) {
            if !tag.is_empty() && !instance.has_tag(tag) {
                instance.tags.push(tag.to_owned());
            }
        }
        let meta = match field("meta") {
            Some(meta) => Some(meta.as_object().ok_or(invalid("meta", "an object"))?),
            // etcd's resolver allows any type here, so other types are not an error.
            None => field("Metadata").and_then(Value::as_object),
        };
        let entries = meta.into_iter().flatten().filter(|(_, value)| !value.is_null());
        instance.meta = entries.map(|(key, value)| (key.clone(), as_text(value))).collect();
        Ok(instance)
    }

    /// Parses `host:port` or a URL, whose credentials and path are dropped. `port` is the value of
    /// a separate field, and takes precedence.
    fn from_address(address: &str, port: Option<u16>) -> Result<Self, InstanceError> {
        let (scheme, rest) = match address.trim().split_once("://") {
            // gRPC targets have an empty authority: `dns:///host:port`.
            Some((scheme, rest)) if is_scheme(scheme) => {
                (Some(scheme.to_ascii_lowercase()), rest.trim_start_matches('/'))
            }
            _ => (None, address.trim()),
        };
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let authority = authority.rsplit('@').next().unwrap_or_default();
        let (host, port_text) = match authority.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (authority, None),
        };
        let host = parse_host(host)?;
        let default_port = match scheme.as_deref() {
            Some("http" | "ws" | "h2c") => Some(80),
            Some("https" | "wss") => Some(443),
            _ => None,
        };
        let port = port
            .or(port_text.map(parse_port).transpose()?)
            .or(default_port)
            .ok_or(InstanceError::MissingPort)?;
        Ok(Self {
            host,
            port,
            scheme,
            weight: DEFAULT_WEIGHT,
            tags: Vec::new(),
            meta: BTreeMap::new(),
        })
    }
}

fn parse_host(host: &str) -> Result<String, InstanceError> {
    let ip = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().map(IpAddr::V6),
        None => host.parse(),
    };
    if let Ok(ip) = ip.map(|ip| ip.to_canonical()) {
        return if ip.is_unspecified() {
            Err(InstanceError::UnspecifiedHost(ip))
        } else {
            Ok(ip.to_string())
        };
    }
    let name = host.strip_suffix('.').unwrap_or(host);
    // A numeric last label is a mistyped IPv4 address.
    let is_numeric = name
        .rsplit('.')
        .next()
        .is_some_and(|label| label.bytes().all(|byte| byte.is_ascii_digit()));
    if name.len() > 253 || is_numeric || !name.split('.').all(is_dns_label) {
        return Err(InstanceError::InvalidHost(excerpt(host)));
    }
    Ok(name.to_ascii_lowercase())
}

fn parse_port(text: &str) -> Result<u16, InstanceError> {
    parse_u16(text)
        .filter(|&port| port != 0)
        .ok_or_else(|| InstanceError::InvalidPort(excerpt(text)))
}

/// Also accepts `80.0`, which encoders without an integer type produce.
fn parse_u16(text: &str) -> Option<u16> {
    let text = text.trim();
    text.strip_suffix(".0").unwrap_or(text).parse().ok()
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
}

fn as_text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Shortens user input for an error message.
fn excerpt(text: &str) -> String {
    text.chars().take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(value: &str) -> Result<Instance, InstanceError> {
        Instance::parse(value.as_bytes())
    }

    #[test]
    fn addresses_are_accepted_in_all_common_forms() {
        for (value, address) in [
            ("10.0.0.1:80", "10.0.0.1:80"),
            ("\u{feff} 10.0.0.1:80\r\n", "10.0.0.1:80"),
            (r#""10.0.0.1:80""#, "10.0.0.1:80"),
            ("[2001:DB8:0::1]:80", "[2001:db8::1]:80"),
            ("[::ffff:10.0.0.1]:80", "10.0.0.1:80"),
            ("Web_1.Example.COM.:80", "web_1.example.com:80"),
            ("HTTP://web/", "web:80"),
            ("https://user:secret@[::1]/health?a=b:c", "[::1]:443"),
            ("dns:///web:50051", "web:50051"),
            (r#"{"host":"10.0.0.1","port":80,"priority":10}"#, "10.0.0.1:80"),
            (r#"{"Host":"::1","PORT":" 80"}"#, "[::1]:80"),
            (r#"{"host":"web","port":80.0}"#, "web:80"),
            (r#"{"host":"web:80","port":null}"#, "web:80"),
            (r#"{"host":"https://web","port":8443}"#, "web:8443"),
            (r#"{"Op":0,"Addr":"10.0.0.1:80","Metadata":"anything"}"#, "10.0.0.1:80"),
        ] {
            assert_eq!(
                parse(value).map(|instance| instance.address()).as_deref(),
                Ok(address),
                "{value}"
            );
        }
    }

    #[test]
    fn errors_name_the_cause() {
        for (value, cause) in [
            (" \n", "is empty"),
            ("10.0.0.1", "no port"),
            ("::1:8080", "[ADDRESS]:PORT"),
            ("tcp://web", "no port"),
            (":80", "invalid host \"\""),
            ("10.0.0.300:80", "invalid host"),
            ("b\u{fc}cher.example:80", "ASCII host name"),
            ("a:1\nb:2", "invalid host"),
            ("0.0.0.0:80", "listen address"),
            ("web:0", "invalid port \"0\""),
            ("web:65536", "invalid port"),
            ("{host: web}", "invalid JSON"),
            (r#"{"port":80}"#, "neither"),
            (r#"{"host":7,"port":80}"#, "invalid \"host\""),
            (r#"{"Addr":"web:80","weight":-1}"#, "invalid \"weight\""),
            (r#"{"Addr":"web:80","tags":{}}"#, "invalid \"tags\""),
            (r#"{"Addr":"web:80","meta":[]}"#, "invalid \"meta\""),
            (r#"{"Addr":"web:80","scheme":"a b"}"#, "invalid \"scheme\""),
        ] {
            let message = parse(value).expect_err(value).to_string();
            assert!(message.contains(cause), "{value}: {message}");
        }
        assert_eq!(Instance::parse(b"\xff\xfew\0"), Err(InstanceError::NotUtf8));
    }

    #[test]
    fn size_limit_is_inclusive() {
        assert!(parse(&format!("{:VALUE_BYTES_MAX$}", "web:80")).is_ok());
        assert_eq!(parse(&format!("{:4097}", "web:80")), Err(InstanceError::TooLarge(4097)));
    }

    #[test]
    fn optional_fields_survive_a_round_trip() {
        let value = r#"{"Addr":"https://web","weight":"5","tags":"v2, V2,,eu","Metadata":{"rack":7,"zone":"a"}}"#;
        let instance = parse(value).unwrap();
        assert_eq!((instance.weight, instance.scheme.as_deref()), (5, Some("https")));
        assert_eq!(instance.tags, ["v2", "eu"]);
        assert_eq!(
            instance.meta,
            BTreeMap::from([("rack".into(), "7".into()), ("zone".into(), "a".into())])
        );
        assert_eq!(parse(&instance.to_value()), Ok(instance));
    }

    #[test]
    fn keys_consist_of_a_name_and_an_id() {
        assert_eq!(instance_key("/services", "web", "a"), "/services/web/a");
        assert_eq!(split_key(b"web/http://a:80"), Ok(("web", "http://a:80")));
        for key in [&b"web"[..], b"web/", b"/a", b"web/\xff"] {
            assert_eq!(split_key(key), Err(InstanceError::InvalidKey));
        }
    }
}
