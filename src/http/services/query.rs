//! Parses the path, parameters and headers of a request to `/services`.

use std::{collections::BTreeSet, time::Duration};

use actix_http::header::{self, HeaderMap, HeaderName};

use crate::{
    http::{
        caching::{bare_tag, without_encoding},
        long_poll::parse_timeout,
        stale::parse_max_stale,
        v3::error::{Code, RpcError},
    },
    service::watchers::confirmation::Confirmation,
};

/// The maximum number of `tag` parameters, each of which is compared with every instance.
const TAGS_MAX: usize = 16;
/// The maximum number of names in `service` parameters, each of which is a subscription of a poll.
const SERVICES_MAX: usize = 256;
/// The maximum length of a name for Traefik, which rejects a document with a very long one.
const TRAEFIK_NAME_BYTES_MAX: usize = 255;

/// The representation of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Callboard's own JSON.
    #[default]
    Json,
    /// Prometheus's HTTP service discovery.
    Prometheus,
    /// Traefik's HTTP provider.
    Traefik,
}

/// Whether Traefik accepts a service name. Other characters are syntax to it.
pub fn is_traefik_name(name: &str) -> bool {
    name.len() <= TRAEFIK_NAME_BYTES_MAX
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// The part of a request that determines its result.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selection {
    /// The service in the path, or those in `service` parameters. Empty selects all services.
    pub services: BTreeSet<String>,
    /// Whether the path names a service.
    pub is_single_service: bool,
    /// `tag`, in lowercase: select the instances that have all of these tags.
    pub tags: BTreeSet<String>,
    /// `all`: include drained instances.
    pub includes_drained: bool,
    /// `format`.
    pub format: Format,
}

impl Selection {
    /// Returns each selected service, or a single `None` for all services.
    pub fn names(&self) -> impl Iterator<Item = Option<&str>> {
        let all = self.services.is_empty().then_some(None);
        self.services.iter().map(|name| Some(name.as_str())).chain(all)
    }
}

/// A parsed request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a parameter")]
pub struct ServicesQuery {
    /// What to return.
    pub selection: Selection,
    /// `serializable`: read this member's applied state, which may be stale.
    pub is_serializable: bool,
    /// `max_stale`: without a leader, accept this member's copy up to this age.
    pub max_stale: Option<Duration>,
    /// `wait`: respond when the result has changed.
    pub waits: bool,
    /// `timeout`: how long to wait.
    pub timeout: Option<Duration>,
    /// `since`: changes after this revision end the wait.
    pub since: Option<u64>,
    /// The entity tags in `etag` or else in `If-None-Match`, without quotes.
    pub known_etags: Vec<String>,
    /// Whether `etag` is given. It is the `tag` of `/kv`, a name that selects instances here.
    pub has_etag_parameter: bool,
    /// The entity tags in `If-Match`, without quotes. Weak ones keep their `W/`.
    pub required_etags: Vec<String>,
    /// The parameter `stopped`.
    pub is_stop: bool,
    /// `watcher`, `rejected` and `stopped`.
    pub confirmation: Option<Box<Confirmation>>,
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
        let mut parsed = ServicesQuery {
            // Proxies that compress a response mark its tag as weak.
            known_etags: entity_tags(headers, &header::IF_NONE_MATCH)
                .map(|tag| bare_tag(tag).to_owned())
                .collect(),
            required_etags: entity_tags(headers, &header::IF_MATCH)
                .map(|tag| without_encoding(tag).to_owned())
                .collect(),
            ..ServicesQuery::default()
        };
        if !name.is_empty() {
            parsed.selection.services.insert(name.to_owned());
            parsed.selection.is_single_service = true;
        }
        let (mut names, mut watcher, mut rejected) = (Vec::new(), None, None);
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "watcher" => watcher = Some(value),
                "rejected" => rejected = Some(value),
                _ => parsed.set(&name, value.trim())?,
            }
            if name != "tag" && name != "service" {
                if names.contains(&name) {
                    return Err(invalid(format!("duplicate parameter {name}")));
                }
                names.push(name);
            }
        }
        if !parsed.waits && (parsed.timeout.is_some() || parsed.since.is_some()) {
            return Err(invalid("parameters timeout and since require the parameter wait".into()));
        }
        let has_state = parsed.since.is_some()
            || (!parsed.known_etags.is_empty() && parsed.known_etags.iter().all(|tag| tag != "*"));
        parsed.confirmation =
            Confirmation::parse(watcher.as_deref(), rejected.as_deref(), parsed.is_stop, has_state)
                .map_err(|error| invalid(error.to_string()))?;
        if !parsed.waits && parsed.confirmation.is_some() {
            return Err(invalid("parameter watcher requires the parameter wait".into()));
        }
        if parsed.since.is_some() && !parsed.known_etags.is_empty() {
            return Err(invalid(
                "parameter since cannot be combined with If-None-Match or etag".into(),
            ));
        }
        let Selection { services, includes_drained, format, .. } = &parsed.selection;
        if *includes_drained && *format != Format::Json {
            return Err(invalid("parameter all applies only to format=json".into()));
        }
        if *format == Format::Traefik
            && let Some(name) = services.iter().find(|name| !is_traefik_name(name))
        {
            return Err(invalid(format!(
                "Traefik does not accept the service name {name:?}: expected up to \
                 {TRAEFIK_NAME_BYTES_MAX} ASCII letters, digits, hyphens, underscores and dots"
            )));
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
        let selection = &mut self.selection;
        match name {
            "tag" if value.is_empty() => {}
            "tag" if selection.tags.len() == TAGS_MAX => {
                return Err(invalid(format!("more than {TAGS_MAX} tag parameters")));
            }
            "tag" => _ = selection.tags.insert(value.to_ascii_lowercase()),
            "service" if selection.is_single_service => {
                return Err(invalid("parameter service applies only to /services".into()));
            }
            "service" => {
                for name in value.split(',').map(str::trim) {
                    if name.is_empty() || name.contains('/') {
                        return Err(expected("comma-separated names without slashes"));
                    }
                    selection.services.insert(name.to_owned());
                }
                if selection.services.len() > SERVICES_MAX {
                    return Err(invalid(format!("more than {SERVICES_MAX} services")));
                }
            }
            "all" => selection.includes_drained = flag()?,
            "format" => {
                selection.format = match &*value.to_ascii_lowercase() {
                    "" | "json" => Format::Json,
                    "prometheus" => Format::Prometheus,
                    "traefik" => Format::Traefik,
                    _ => return Err(expected("json, prometheus or traefik")),
                }
            }
            "serializable" => self.is_serializable = flag()?,
            "max_stale" => {
                let bound = parse_max_stale(value.as_bytes());
                self.max_stale = Some(bound.map_err(|error| invalid(error.to_string()))?);
            }
            "etag" => {
                self.known_etags = vec![bare_tag(value).to_owned()];
                self.has_etag_parameter = true;
            }
            "stopped" => self.is_stop = flag()?,
            "wait" => self.waits = flag()?,
            "timeout" => {
                self.timeout = Some(
                    parse_timeout(value.as_bytes()).map_err(|error| invalid(error.to_string()))?,
                );
            }
            "since" => self.since = Some(value.parse().map_err(|_| expected("a revision"))?),
            _ => {
                return Err(invalid(format!(
                    "unknown parameter {name:?}: expected service, tag, all, format, serializable, max_stale, wait, etag, timeout, since, watcher, rejected or stopped"
                )));
            }
        }
        Ok(())
    }
}

/// Returns the tags in a header. The quotes are optional, because shell scripts tend to lose them.
fn entity_tags<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> {
    let lists = headers.get_all(name).map(|value| value.to_str().unwrap_or_default());
    lists.flat_map(|list| list.split(',')).map(|tag| tag.trim().trim_matches('"'))
}

fn invalid(message: String) -> RpcError {
    RpcError::with_text(Code::InvalidArgument, message)
}
