//! The cross-origin policy (`--cors`): which web pages may send requests, and the response headers
//! that let them read the result.
//!
//! Browsers send some cross-origin requests without a preflight, such as a `text/plain` POST or a
//! WebSocket handshake. Withholding response headers would not stop those, so every transport calls
//! [`Cors::check`] before it runs a handler.

use actix_web::{
    dev::RequestHead,
    http::{
        Method,
        header::{self, HeaderMap, HeaderName, HeaderValue},
    },
};
use url::Origin;

pub use self::source::RequestView;
use self::source::{Source, parse_origin};

mod source;

/// A constant, because a header name passed as a string is parsed on every request.
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The allowed origins.
#[derive(Clone, Debug)]
pub struct Cors {
    allows_any: bool,
    /// The explicitly listed origins.
    listed: Vec<Origin>,
}

/// Why a cross-origin request was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrossOriginError {
    /// The origin is not allowed at all.
    #[error("cross-origin request rejected: the origin is not listed in the cors option")]
    NotListed,
    /// The origin matches only `*`, and the browser may have attached credentials automatically.
    #[error(
        "cross-origin request rejected: a client certificate or Basic credentials are accepted \
         only from origins that the cors option lists by name"
    )]
    AmbientCredentials,
}

/// Marks a connection whose peer presented a client certificate. It is stored in the connection
/// data for HTTP/1, and in the request's extensions for HTTP/2.
#[derive(Clone, Copy, Debug)]
pub struct HasCertificate;

/// An origin that may read a response.
#[derive(Clone, Debug)]
pub struct AllowedOrigin {
    origin: HeaderValue,
    sender: Sender,
}

/// The kind of client that sent a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sender {
    /// A client that sends no `Origin`. It receives only the three headers that etcd sends.
    Program,
    /// A web page.
    Page,
    /// A browser's preflight request.
    Preflight,
}

impl Cors {
    /// Creates the policy from the `--cors` values. `none` matches no origin, so by itself it
    /// allows only same-origin pages.
    pub fn new(origins: &[String]) -> Cors {
        Cors {
            allows_any: origins.iter().any(|origin| origin == "*"),
            listed: origins.iter().filter_map(|origin| parse_origin(origin)).collect(),
        }
    }

    /// Whether the list contains `*`.
    pub fn allows_any(&self) -> bool {
        self.allows_any
    }

    /// Checks that the sender of a request may use this server.
    pub fn check(&self, request: RequestView<'_>) -> Result<(), CrossOriginError> {
        match request.source() {
            Source::Foreign(Some(origin)) if self.listed.contains(&origin) => Ok(()),
            Source::Foreign(_) if !self.allows_any => Err(CrossOriginError::NotListed),
            // Ignoring the credentials is not enough: with authentication disabled, the client
            // certificate required by the port is the only access control.
            Source::Foreign(_) if request.has_ambient_credentials() => {
                Err(CrossOriginError::AmbientCredentials)
            }
            Source::Own | Source::Foreign(_) => Ok(()),
        }
    }

    /// Applies [`Cors::check`] to a non-gRPC request.
    pub fn check_http(
        &self,
        request: &RequestHead,
        has_certificate: impl FnOnce() -> bool,
    ) -> Result<(), CrossOriginError> {
        if !is_from_browser(request) || opens_dashboard(request) {
            return Ok(());
        }
        let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
        self.check(RequestView { header: &header, has_certificate: has_certificate() })
    }

    /// Returns the origin that may read the response, or `None` if cross-origin reads are not
    /// allowed.
    pub fn allowed(&self, request: &RequestHead) -> Option<AllowedOrigin> {
        let origin = request.headers().get(header::ORIGIN);
        let sender = match origin {
            None => Sender::Program,
            Some(_) if request.method == Method::OPTIONS => Sender::Preflight,
            Some(_) => Sender::Page,
        };
        if self.allows_any {
            return Some(AllowedOrigin { origin: HeaderValue::from_static("*"), sender });
        }
        let origin = origin?;
        let is_listed = self.listed.contains(&parse_origin(origin.to_str().ok()?)?);
        is_listed.then(|| AllowedOrigin { origin: origin.clone(), sender })
    }
}

/// Whether a request has a header that browsers use to identify the originating page.
pub fn is_from_browser(request: &RequestHead) -> bool {
    request.headers().contains_key(header::ORIGIN) || request.headers().contains_key(SEC_FETCH_SITE)
}

/// Whether a request follows a link to the dashboard. Any site may link to it: its files contain no
/// data, and other pages cannot embed them.
fn opens_dashboard(request: &RequestHead) -> bool {
    request.method == Method::GET
        && !request.headers().contains_key(header::ORIGIN)
        && matches!(request.uri.path(), "/" | "/ui" | "/ui/" | "/ui/index.html")
}

/// The request headers that pages may send: those read by an API and those added by common
/// libraries.
const REQUEST_HEADERS: HeaderValue = HeaderValue::from_static(
    "accept, content-type, authorization, if-match, if-none-match, last-event-id, grpc-timeout, \
     grpc-metadata-token, grpc-metadata-hasleader, cache-control, x-requested-with",
);
/// The methods that pages may use: those of etcd, and `PATCH` for `/kv`.
const REQUEST_METHODS: HeaderValue =
    HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE, PATCH");
/// The headers that pages may read in addition to the CORS-safelisted ones.
const RESPONSE_HEADERS: HeaderValue = HeaderValue::from_static(
    "ETag, Callboard-Revision, Callboard-Create-Revision, Callboard-Version, Callboard-Lease, \
     Callboard-Ttl, X-Etcd-Index, X-Etcd-Cluster-Id, X-Raft-Index, X-Raft-Term, Allow, Retry-After, \
     Callboard-Stale",
);

/// Adds the CORS headers to a response.
pub fn allow(headers: &mut HeaderMap, allowed: Option<AllowedOrigin>) {
    const FIXED: [(HeaderName, HeaderValue); 2] = [
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            HeaderValue::from_static("accept, content-type, authorization"),
        ),
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
        ),
    ];
    let Some(AllowedOrigin { origin, sender }) = allowed else { return };
    for (name, value) in FIXED {
        headers.insert(name, value);
    }
    match sender {
        Sender::Program => {}
        Sender::Page => {
            headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, RESPONSE_HEADERS);
        }
        Sender::Preflight => {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, REQUEST_HEADERS);
            headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, REQUEST_METHODS);
        }
    }
    if origin != "*" {
        // Caches must keep a separate response for each origin.
        headers.append(header::VARY, HeaderValue::from_static("Origin"));
    }
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
}

#[cfg(test)]
mod tests {
    use super::{CrossOriginError::*, *};

    fn cors(list: &str) -> Cors {
        Cors::new(&list.split(',').map(str::to_owned).collect::<Vec<_>>())
    }

    /// Checks a request whose headers are given as `name: value|name: value`.
    fn check(list: &str, headers: &str, has_certificate: bool) -> Result<(), CrossOriginError> {
        let header = |name: &str| {
            let mut pairs = headers.split('|').filter_map(|line| line.split_once(": "));
            pairs.find(|pair| pair.0 == name).map(|pair| pair.1.as_bytes())
        };
        cors(list).check(RequestView { header: &header, has_certificate })
    }

    #[test]
    fn same_origin_requests_are_always_accepted() {
        for headers in [
            "host: db:2379",
            "host: db:2379|sec-fetch-site: none",
            "host: db:2379|origin: http://db:2379",
            "host: DB:2379|origin: http://db:2379",
            "host: db:443|origin: https://db",
            "host: db|origin: https://db",
            "host: [::1]:2379|origin: http://[::1]:2379",
            "host: backend|origin: https://db|sec-fetch-site: same-origin",
            "host: backend|origin: null|sec-fetch-site: same-origin",
            "host: backend|origin: http://db:81|x-forwarded-host: db:81, inner",
            "host: backend|origin: http://db:81|forwarded: for=a;Host=\"db:81\", host=inner",
        ] {
            assert_eq!(check("none", headers, false), Ok(()), "{headers}");
        }
    }

    #[test]
    fn other_origins_need_a_wildcard() {
        for headers in [
            "host: db:2379|origin: http://db:2380",
            "host: db:2379|origin: http://db",
            "host: db|origin: http://db:2379",
            "host: db:80|origin: https://db",
            "host: db|origin: http://db.example",
            "host: db|origin: null",
            "host: db|origin: none",
            "host: db|origin: ",
            "host: db|origin: https://page",
            "host: db|origin: http://page:81",
            "origin: http://db",
            "host: db|sec-fetch-site: cross-site",
            "host: db|sec-fetch-site: same-site",
            "host: db|origin: http://db|sec-fetch-site: cross-site",
            "host: backend|origin: http://inner|x-forwarded-host: db, inner",
        ] {
            assert_eq!(check("none", headers, false), Err(NotListed), "{headers}");
            assert_eq!(check("http://page", headers, false), Err(NotListed), "{headers}");
            assert_eq!(check("*", headers, false), Ok(()), "{headers}");
        }
    }

    #[test]
    fn listed_origins_are_normalized() {
        for list in ["https://page", "https://Page:443", "https://page/", "none,https://page"] {
            let headers = "host: db|origin: https://page|sec-fetch-site: cross-site";
            assert_eq!(check(list, headers, false), Ok(()), "{list}");
        }
    }

    #[test]
    fn ambient_credentials_need_an_origin_that_is_listed_by_name() {
        for (headers, has_certificate, expected) in [
            ("origin: https://other", true, Err(AmbientCredentials)),
            ("origin: https://other|authorization: token", true, Err(AmbientCredentials)),
            ("origin: https://other|authorization: bAsic YTpi", false, Err(AmbientCredentials)),
            ("sec-fetch-site: cross-site", true, Err(AmbientCredentials)),
            ("host: db:2379|origin: http://db:2379", true, Err(AmbientCredentials)),
            ("host: db:2379|origin: https://db:2379", true, Ok(())),
            ("origin: https://other|authorization: Bearer token", false, Ok(())),
            ("origin: https://other|via: 1.1 proxy", true, Ok(())),
            ("origin: https://page|authorization: Basic YTpi", true, Ok(())),
            ("authorization: Basic YTpi", true, Ok(())),
        ] {
            assert_eq!(check("*,https://page", headers, has_certificate), expected, "{headers}");
        }
    }

    #[test]
    fn responses_name_the_allowed_origin() {
        let origin = |list: &str, sent: Option<&'static str>| {
            let mut request = RequestHead::default();
            if let Some(sent) = sent {
                request.headers_mut().insert(header::ORIGIN, HeaderValue::from_static(sent));
            }
            let allowed = cors(list).allowed(&request);
            allowed.map(|allowed| allowed.origin.to_str().expect("ASCII").to_owned())
        };
        assert_eq!(origin("*", None).as_deref(), Some("*"));
        assert_eq!(origin("http://A:80", Some("http://a")).as_deref(), Some("http://a"));
        assert_eq!(origin("http://a", Some("http://b")), None);
        assert_eq!(origin("http://a", None), None);
        assert_eq!(origin("none", Some("none")), None);
    }
}
