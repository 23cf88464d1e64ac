//! Determines from a request's headers whether it came from a cross-origin web page.
//!
//! A page cannot set `Origin`, `Host` or `Sec-Fetch-Site`. It can set reverse proxy headers only if
//! a preflight response allows them, which none does. Non-browser clients can send any header, but
//! could just as easily omit them all.

use url::{Origin, Url};

use crate::service::auth::certificate::is_forwarded;

/// The parts of a request that the origin check reads, independent of the HTTP library.
#[derive(Clone, Copy)]
pub struct RequestView<'a> {
    /// Returns the first value of the header with this lower-case name.
    pub header: &'a dyn Fn(&str) -> Option<&'a [u8]>,
    /// Whether the connection's peer presented a client certificate.
    pub has_certificate: bool,
}

/// The sender of a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A same-origin page, the browser's address bar, or a non-browser client.
    Own,
    /// A cross-origin page. The origin is `None` if the browser withheld it.
    Foreign(Option<Origin>),
}

impl<'a> RequestView<'a> {
    pub(super) fn source(self) -> Source {
        let origin = (self.header)("origin");
        let parsed = origin.and_then(|value| parse_origin(str::from_utf8(value).ok()?));
        let is_own = match (self.header)("sec-fetch-site") {
            // The browser's classification remains valid behind any reverse proxy.
            Some(site) => matches!(site, b"same-origin" | b"none"),
            // Browsers send that header only to HTTPS and loopback URLs, and some omit it from
            // WebSocket handshakes.
            None => origin.is_none() || parsed.as_ref().is_some_and(|it| self.is_addressed_to(it)),
        };
        if is_own { Source::Own } else { Source::Foreign(parsed) }
    }

    /// Whether the request has credentials that a browser may have attached automatically. Cached
    /// Basic credentials are indistinguishable from those set by a script.
    pub(super) fn has_ambient_credentials(self) -> bool {
        let scheme = self.text("authorization").and_then(|value| value.split(' ').next());
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case("basic"))
            || self.has_own_certificate()
    }

    /// Whether the client certificate belongs to the sender rather than to a reverse proxy.
    fn has_own_certificate(self) -> bool {
        self.has_certificate && !is_forwarded(|name| (self.header)(name).is_some())
    }

    /// Whether `origin` has the host and port that the client addressed. The scheme is unknown if a
    /// reverse proxy terminates TLS, so it is compared only where a client certificate proves it.
    fn is_addressed_to(self, origin: &Origin) -> bool {
        let Origin::Tuple(scheme, ..) = origin else { return false };
        if self.has_own_certificate() && scheme != "https" {
            return false;
        }
        let first_hop = |name| self.text(name)?.split(',').next();
        let hosts = [
            self.text("host"),
            first_hop("x-forwarded-host"),
            first_hop("forwarded").and_then(forwarded_host),
        ];
        let origin_of = |host: &str| parse_origin(&format!("{scheme}://{}", host.trim()));
        hosts.into_iter().flatten().any(|host| origin_of(host).as_ref() == Some(origin))
    }

    fn text(self, name: &str) -> Option<&'a str> {
        str::from_utf8((self.header)(name)?).ok()
    }
}

/// Parses an origin, ignoring case, a default port and a trailing slash. Returns `None` for `null`
/// and any other value without a scheme and a host.
pub(super) fn parse_origin(text: &str) -> Option<Origin> {
    Some(Url::parse(text).ok()?.origin()).filter(Origin::is_tuple)
}

/// Returns the `host` parameter of one element of a `Forwarded` header (RFC 7239).
fn forwarded_host(element: &str) -> Option<&str> {
    let mut parameters = element.split(';').filter_map(|pair| pair.trim().split_once('='));
    let (_, host) = parameters.find(|(name, _)| name.eq_ignore_ascii_case("host"))?;
    Some(host.trim_matches('"'))
}
