//! Parses the path, parameters and headers of a request to `/services`.

use std::time::Duration;

use actix_http::header::{self, HeaderMap};

use crate::http::{
    long_poll::parse_timeout,
    v3::error::{Code, RpcError},
};

/// The maximum number of `tag` parameters, each of which is compared with every instance.
const TAGS_MAX: usize = 16;

/// The representation of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Callboard's own JSON.
    #[default]
    Json,
    /// Prometheus's HTTP service discovery.
    Prometheus,
    /// Traefik's HTTP provider.
    Traefik,
}

/// A parsed request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicesQuery {
    /// The service in the path. `None` selects all services.
    pub service: Option<String>,
    /// `tag`: select the instances that have all of these tags.
    pub tags: Vec<String>,
    /// `format`.
    pub format: Format,
    /// `serializable`: read this member's applied state, which may be stale.
    pub is_serializable: bool,
    /// `wait`: respond when the result has changed.
    pub waits: bool,
    /// `timeout`: how long to wait.
    pub timeout: Option<Duration>,
    /// `since`: changes after this revision end the wait.
    pub since: Option<u64>,
    /// The entity tags in `If-None-Match`, without quotes.
    pub known_etags: Vec<String>,
}

impl ServicesQuery {
    /// Parses a request. `path` is the decoded remainder after `/services`.
    pub fn parse(path: &[u8], query: &str, headers: &HeaderMap) -> Result<ServicesQuery, RpcError> {
        let name =
            str::from_utf8(path).map_err(|_| invalid("the service name is not UTF-8".into()))?;
        let name = name.trim_matches('/');
        if name.contains('/') {
            return Err(RpcError::new(
                Code::NotFound,
                "expected /services or /services/NAME; read a single instance through /kv",
            ));
        }
        let service = Some(name.to_owned()).filter(|name| !name.is_empty());
        let mut parsed = ServicesQuery {
            service,
            known_etags: entity_tags(headers),
            ..ServicesQuery::default()
        };
        let mut names = Vec::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            parsed.set(&name, value.trim())?;
            if name != "tag" {
                if names.contains(&name) {
                    return Err(invalid(format!("duplicate parameter {name}")));
                }
                names.push(name);
            }
        }
        if !parsed.waits && (parsed.timeout.is_some() || parsed.since.is_some()) {
            return Err(invalid("parameters timeout and since require the parameter wait".into()));
        }
        if parsed.since.is_some() && !parsed.known_etags.is_empty() {
            return Err(invalid("parameter since cannot be combined with If-None-Match".into()));
        }
        Ok(parsed)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), RpcError> {
        let expected = |what: &str| {
            invalid(format!("invalid value {value:?} for parameter {name}: expected {what}"))
        };
        let flag = || match &*value.to_ascii_lowercase() {
            "" | "true" | "1" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(expected("true or false")),
        };
        match name {
            "tag" if value.is_empty() => {}
            "tag" if self.tags.len() == TAGS_MAX => {
                return Err(invalid(format!("more than {TAGS_MAX} tag parameters")));
            }
            "tag" => self.tags.push(value.to_owned()),
            "format" => {
                self.format = match &*value.to_ascii_lowercase() {
                    "" | "json" => Format::Json,
                    "prometheus" => Format::Prometheus,
                    "traefik" => Format::Traefik,
                    _ => return Err(expected("json, prometheus or traefik")),
                }
            }
            "serializable" => self.is_serializable = flag()?,
            "wait" => self.waits = flag()?,
            "timeout" => {
                self.timeout = Some(
                    parse_timeout(value.as_bytes()).map_err(|error| invalid(error.to_string()))?,
                );
            }
            "since" => self.since = Some(value.parse().map_err(|_| expected("a revision"))?),
            _ => {
                return Err(invalid(format!(
                    "unknown parameter {name:?}: expected tag, format, serializable, wait, timeout or since"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the tags in `If-None-Match`. Proxies that compress a response mark its tag as weak, and
/// shell scripts tend to lose the quotes, so both are ignored.
fn entity_tags(headers: &HeaderMap) -> Vec<String> {
    let lists = headers.get_all(header::IF_NONE_MATCH).filter_map(|value| value.to_str().ok());
    let tags = lists.flat_map(|list| list.split(','));
    tags.map(|tag| tag.trim().trim_start_matches("W/").trim_matches('"').to_owned()).collect()
}

fn invalid(message: String) -> RpcError {
    RpcError { message: message.into(), ..RpcError::new(Code::InvalidArgument, "") }
}
