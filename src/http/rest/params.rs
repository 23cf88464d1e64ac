//! Query parameters of the plain HTTP API. Unknown parameters, and those that do not apply to the
//! request, are rejected.

use std::{borrow::Cow, iter, time::Duration};

use super::RestError;
use crate::http::{long_poll, path, stale};

/// Default number of keys per page of a listing.
const LIMIT_DEFAULT: i64 = 1000;
/// Maximum number of keys per page that a client can request.
pub const LIMIT_MAX: i64 = 10_000;
/// Maximum length of a value preview in bytes.
const PREVIEW_BYTES_MAX: i64 = 256;

/// All query parameters. A test compares them with `docs/openapi.yaml`.
pub const PARAMETER_NAMES: [&str; 26] = [
    "after",
    "before",
    "contains",
    "etag",
    "folders",
    "history",
    "key",
    "keys_only",
    "lease",
    "limit",
    "list",
    "max_stale",
    "prefix",
    "preview",
    "rejected",
    "rev",
    "serializable",
    "since",
    "stopped",
    "tag",
    "timeout",
    "ttl",
    "unchanged_since",
    "values",
    "wait",
    "watcher",
];

/// The encoding of values in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueFormat {
    Base64,
    /// UTF-8 values as strings in `value`, others as base64 in `value_base64`.
    Text,
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a parameter")]
pub struct Params {
    /// `key`.
    pub key: Option<Vec<u8>>,
    /// `prefix`: treat the key as a prefix.
    pub prefix: bool,
    /// `limit` of a listing.
    pub limit: i64,
    /// `after`: a listing starts after this key.
    pub after: Option<Vec<u8>>,
    /// `keys_only`: a listing without values.
    pub keys_only: bool,
    /// `rev`: read at this revision; 0 is the current one.
    pub rev: i64,
    /// `serializable`: read this member's applied state, which may be stale.
    pub serializable: bool,
    /// `max_stale`: without a leader, accept this member's copy up to this age.
    pub max_stale: Option<Duration>,
    /// `lease`: the key is deleted when this lease expires; 0 for none.
    pub lease: i64,
    /// The hexadecimal reading of `lease`, if it is also valid in the CLI's notation. It applies if
    /// the decimal lease does not exist.
    pub hex_lease: Option<i64>,
    /// `ttl`: a duration for writes, a flag for reads.
    ttl: Option<Vec<u8>>,
    /// `timeout` of a long poll.
    pub timeout: Option<Duration>,
    /// `values`.
    pub values: ValueFormat,
    /// `preview`: a folder listing includes this many bytes of each value; 0 for none.
    pub preview: usize,
    /// `wait`: return the next change.
    pub wait: bool,
    /// `since`: changes after this revision.
    pub since: Option<i64>,
    /// `tag` or `etag`: the entity tag of the client's copy, in place of `If-None-Match`.
    pub tag: Option<Box<str>>,
    /// `watcher`: the name of a client that has applied the state in `since` or its tag.
    pub watcher: Option<Box<str>>,
    /// `rejected`: why it has not applied that state.
    pub rejected: Option<Box<str>>,
    /// `stopped`: the client exits.
    pub stopped: bool,
    /// `list`: send the existing keys before the changes.
    pub list: bool,
    /// `folders`: list the direct children of a folder.
    pub folders: bool,
    /// `contains`: list the keys that contain this substring.
    pub contains: Option<Vec<u8>>,
    /// `history`: list past changes.
    pub history: bool,
    /// `before`: that list starts before this position of this revision.
    pub before: Option<(i64, i64)>,
    /// `unchanged_since`: a prefix is deleted only if none of its keys is newer than this revision.
    pub unchanged_since: Option<i64>,
    given: GivenNames,
}

/// A set of the [`PARAMETER_NAMES`], with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GivenNames(u32);

impl GivenNames {
    fn iter(self) -> impl Iterator<Item = &'static str> {
        let without_lowest = |bits: &u32| Some(bits & bits.wrapping_sub(1));
        let sets = iter::successors(Some(self.0), without_lowest).take_while(|bits| *bits != 0);
        sets.map(|bits| PARAMETER_NAMES[bits.trailing_zeros() as usize])
    }

    fn contains(self, name: &str) -> bool {
        self.iter().any(|given| given == name)
    }
}

impl Default for Params {
    fn default() -> Self {
        Params {
            key: None,
            prefix: false,
            limit: LIMIT_DEFAULT,
            after: None,
            keys_only: false,
            rev: 0,
            serializable: false,
            max_stale: None,
            lease: 0,
            hex_lease: None,
            ttl: None,
            timeout: None,
            values: ValueFormat::Base64,
            preview: 0,
            wait: false,
            since: None,
            tag: None,
            watcher: None,
            rejected: None,
            stopped: false,
            list: false,
            folders: false,
            contains: None,
            history: false,
            before: None,
            unchanged_since: None,
            given: GivenNames::default(),
        }
    }
}

impl Params {
    /// Parses a raw (percent-encoded) query string.
    pub fn parse(query: &str) -> Result<Params, RestError> {
        let mut params = Params::default();
        for pair in query.as_bytes().split(|&b| b == b'&').filter(|pair| !pair.is_empty()) {
            let mut parts = pair.splitn(2, |&b| b == b'=');
            let name = decode(parts.next().unwrap_or_default())?;
            let value = parts.next().map(decode).transpose()?;
            params.set(&name, value.as_deref())?;
        }
        Ok(params)
    }

    fn set(&mut self, name: &[u8], value: Option<&[u8]>) -> Result<(), RestError> {
        let unknown =
            || RestError::bad(format!("unknown parameter {:?}", String::from_utf8_lossy(name)));
        let position = PARAMETER_NAMES.iter().position(|known| known.as_bytes() == name);
        let position = position.ok_or_else(unknown)?;
        let (name, is_repeated) = (PARAMETER_NAMES[position], self.given.0 & (1 << position) != 0);
        match name {
            "key" => self.key = Some(value.unwrap_or_default().to_vec()),
            "after" => self.after = Some(value.unwrap_or_default().to_vec()),
            "contains" => self.contains = Some(value.unwrap_or_default().to_vec()),
            "tag" | "etag" if self.tag.is_some() && !is_repeated => {
                return Err(RestError::bad("parameters tag and etag cannot be combined"));
            }
            "tag" | "etag" => self.tag = Some(text(value)),
            "watcher" => self.watcher = Some(text(value)),
            "rejected" => self.rejected = Some(text(value)),
            "stopped" => self.stopped = flag(name, value)?,
            "prefix" => self.prefix = flag(name, value)?,
            "keys_only" => self.keys_only = flag(name, value)?,
            "serializable" => self.serializable = flag(name, value)?,
            "wait" => self.wait = flag(name, value)?,
            "list" => self.list = flag(name, value)?,
            "folders" => self.folders = flag(name, value)?,
            "history" => self.history = flag(name, value)?,
            "before" => self.before = Some(change_position(value.unwrap_or_default())?),
            "limit" => self.limit = number(name, value, 1)?.min(LIMIT_MAX),
            "rev" => self.rev = number(name, value, 0)?,
            "since" => self.since = Some(number(name, value, 0)?),
            "unchanged_since" => self.unchanged_since = Some(number(name, value, 0)?),
            "lease" => (self.lease, self.hex_lease) = lease_id(value.unwrap_or_default())?,
            "ttl" => self.ttl = Some(value.unwrap_or_default().to_vec()),
            "timeout" => {
                let timeout = long_poll::parse_timeout(value.unwrap_or_default());
                self.timeout = Some(timeout.map_err(|error| RestError::bad(error.to_string()))?);
            }
            "max_stale" => {
                let bound = stale::parse_max_stale(value.unwrap_or_default());
                self.max_stale = Some(bound.map_err(|error| RestError::bad(error.to_string()))?);
            }
            "values" => self.values = value_format(value.unwrap_or_default())?,
            "preview" => self.preview = number(name, value, 1)?.min(PREVIEW_BYTES_MAX) as usize,
            _ => return Err(unknown()),
        }
        if is_repeated {
            return Err(RestError::bad(format!("parameter {name} is specified twice")));
        }
        self.given.0 |= 1 << position;
        Ok(())
    }

    /// Returns an error if any parameter other than `names` and `key` is present.
    pub fn allow_only(&self, names: &[&str]) -> Result<(), RestError> {
        self.allow_matching(|name| names.contains(&name))
    }

    /// Like [`Self::allow_only`], but also allows the parameters that every long poll has.
    pub fn allow_in_poll(&self, names: &[&str]) -> Result<(), RestError> {
        const COMMON: [&str; 7] =
            ["prefix", "wait", "timeout", "max_stale", "watcher", "rejected", "stopped"];
        self.allow_matching(|name| COMMON.contains(&name) || names.contains(&name))
    }

    fn allow_matching(&self, is_allowed: impl Fn(&str) -> bool) -> Result<(), RestError> {
        match self.given.iter().find(|name| *name != "key" && !is_allowed(name)) {
            None => Ok(()),
            Some(name) => {
                Err(RestError::bad(format!("parameter {name} does not apply to this request")))
            }
        }
    }

    /// Returns `limit`, if the request has it.
    pub fn given_limit(&self) -> Option<usize> {
        self.given.contains("limit").then_some(self.limit as usize)
    }

    /// Returns the `ttl` of a write in seconds.
    pub fn ttl_seconds(&self) -> Result<Option<i64>, RestError> {
        let Some(text) = &self.ttl else { return Ok(None) };
        if self.given.contains("lease") {
            return Err(RestError::bad("parameters ttl and lease cannot be combined"));
        }
        match long_poll::parse_seconds_or_duration(text) {
            Some(ttl) if !ttl.is_zero() && ttl.subsec_nanos() == 0 => {
                Ok(Some(ttl.as_secs() as i64))
            }
            _ => Err(RestError::bad(
                "parameter ttl must be a positive, whole number of seconds, such as ttl=10 or ttl=5m",
            )),
        }
    }

    /// Whether a read asks for remaining TTLs.
    pub fn shows_ttl(&self) -> Result<bool, RestError> {
        self.ttl.as_deref().map_or(Ok(false), |value| flag("ttl", Some(value)))
    }

    /// Returns the encoding of values, or `None` with `keys_only`.
    pub fn value_format(&self) -> Result<Option<ValueFormat>, RestError> {
        if self.keys_only && self.given.contains("values") {
            return Err(RestError::bad("parameters keys_only and values cannot be combined"));
        }
        Ok((!self.keys_only).then_some(self.values))
    }
}

/// Decodes `%xx`, and `+` as a space.
fn decode(raw: &[u8]) -> Result<Cow<'_, [u8]>, RestError> {
    let decoded = if raw.contains(&b'+') {
        let spaced: Vec<u8> = raw.iter().map(|&b| if b == b'+' { b' ' } else { b }).collect();
        path::decode(&spaced).map(|decoded| Cow::Owned(decoded.into_owned()))
    } else {
        path::decode(raw)
    };
    decoded.map_err(|_| RestError::bad("a % in the query must be followed by two hex digits"))
}

fn text(value: Option<&[u8]>) -> Box<str> {
    String::from_utf8_lossy(value.unwrap_or_default()).into()
}

fn flag(name: &str, value: Option<&[u8]>) -> Result<bool, RestError> {
    match value {
        None | Some(b"" | b"true" | b"1") => Ok(true),
        Some(b"false" | b"0") => Ok(false),
        Some(_) => Err(RestError::bad(format!("parameter {name} must be true or false"))),
    }
}

fn number(name: &'static str, value: Option<&[u8]>, min: i64) -> Result<i64, RestError> {
    let text = value.unwrap_or_default();
    let number = std::str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.filter(|number| *number >= min).ok_or_else(|| {
        RestError::bad(format!("parameter {name} must be a whole number, at least {min}"))
    })
}

/// Parses a revision, optionally followed by a dot and a position among its changes.
fn change_position(value: &[u8]) -> Result<(i64, i64), RestError> {
    let mut parts = value.splitn(2, |&byte| byte == b'.');
    let revision = number("before", parts.next(), 1)?;
    Ok((revision, parts.next().map_or(Ok(0), |position| number("before", Some(position), 0))?))
}

fn value_format(value: &[u8]) -> Result<ValueFormat, RestError> {
    match &value.to_ascii_lowercase()[..] {
        b"base64" => Ok(ValueFormat::Base64),
        b"text" => Ok(ValueFormat::Text),
        _ => Err(RestError::bad("parameter values must be text or base64")),
    }
}

/// Parses a lease ID: decimal, as in JSON responses, or else hexadecimal, as the CLI prints it. If
/// the text is valid in both notations, the hexadecimal reading is returned second.
fn lease_id(value: &[u8]) -> Result<(i64, Option<i64>), RestError> {
    /// The CLI pads IDs to this many digits.
    const HEX_DIGITS: usize = 16;
    let text = String::from_utf8_lossy(value.trim_ascii()).to_ascii_lowercase();
    let hex = i64::from_str_radix(text.strip_prefix("0x").unwrap_or(&text), 16).ok();
    match (text.parse().ok(), hex) {
        (Some(decimal), hex) => Ok((decimal, hex.filter(|_| text.len() == HEX_DIGITS))),
        (None, Some(hex)) => Ok((hex, None)),
        (None, None) => {
            Err(RestError::bad("parameter lease must be a lease ID, in decimal or hexadecimal"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_are_read() {
        let parsed = |query| Params::parse(query).unwrap_or_else(|e| panic!("{query}: {e:?}"));
        assert_eq!(parsed(""), Params::default());
        assert_eq!(parsed("&&").given, GivenNames::default());
        let params = parsed("key=%ff+a%2B&prefix&limit=99999999&rev=5&serializable=0&lease=-7");
        assert_eq!(params.key.as_deref(), Some(&b"\xff a+"[..]));
        assert!(params.prefix && !params.serializable);
        assert_eq!((params.limit, params.rev, params.lease), (LIMIT_MAX, 5, -7));
        let params = parsed("wait=true&since=0&list=1&after=a%3Db=c&keys_only=");
        assert_eq!(params.after.as_deref(), Some(&b"a=b=c"[..]));
        assert_eq!((params.wait, params.since, params.list), (true, Some(0), true));
        assert!(params.keys_only);
        assert!(params.allow_only(&["wait", "since", "list", "after", "keys_only"]).is_ok());
        assert!(params.allow_only(&["wait", "since", "list", "after"]).is_err());
    }

    #[test]
    fn invalid_queries_are_rejected() {
        for query in [
            "nope",
            "Key=a",
            "key=%",
            "key=%zz",
            "%=1",
            "prefix=2",
            "limit=0",
            "limit=-1",
            "limit",
            "limit=x",
            "rev=-1",
            "rev=1.5",
            "rev=99999999999999999999",
            "since=",
            "before=0",
            "before=5.",
            "lease=0x",
            "lease=",
            "timeout",
            "timeout=0",
            "values",
            "values=hex",
            "max_stale",
            "max_stale=-1s",
            "max_stale=1d",
            "preview=0",
            "key=a&key=b",
            "wait&wait",
            "tag=1&etag=1",
            "ke%79=a&key=a",
            "rev=%ff",
        ] {
            let rejected = Params::parse(query).expect_err(query);
            assert_eq!(rejected.to_response().status().as_u16(), 400, "{query}");
        }
    }
}
