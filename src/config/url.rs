//! The URLs in etcd's options, which consist of only a scheme and an address.

use std::fmt;
use std::net::IpAddr;

use callboard_common::dial::split_authority;

/// The scheme of a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    /// Plain HTTP over TCP.
    Http,
    /// HTTP over TLS.
    Https,
    /// Plain HTTP over a Unix socket.
    Unix,
    /// HTTP over TLS over a Unix socket.
    Unixs,
}

impl Scheme {
    /// Whether the scheme means TLS.
    pub fn is_tls(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }

    /// Whether the address names a Unix socket.
    pub fn is_unix(self) -> bool {
        matches!(self, Scheme::Unix | Scheme::Unixs)
    }
}

/// `http://host:port`, or `unix://path`.
///
/// As in etcd, the text is preserved except that the scheme is lowercased, because member IDs are
/// hashes of this text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    port: u16,
}

/// Why a URL is invalid. Each message describes the valid URLs.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The scheme is missing or unknown.
    #[error("URLs whose scheme is http, https, unix or unixs, such as http://127.0.0.1:2379")]
    Scheme,
    /// The port is missing, or the host or port is invalid.
    #[error("URLs with an address of the form host:port, such as http://127.0.0.1:2379")]
    Address,
    #[error("URLs without a user, path or trailing slash, such as http://127.0.0.1:2379")]
    Path,
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(UrlError::Scheme)?;
        let scheme_text = scheme.to_ascii_lowercase();
        let scheme = match scheme_text.as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(UrlError::Scheme),
        };
        let text = format!("{scheme_text}://{rest}");
        if scheme.is_unix() {
            if rest.is_empty() {
                return Err(UrlError::Address);
            }
            return Ok(Url { text, scheme, host: rest.to_owned(), port: 0 });
        }
        // As in etcd, a query and a fragment are allowed and ignored.
        let address = rest.split(['?', '#']).next().unwrap_or_default();
        if address.contains(['/', '@']) {
            return Err(UrlError::Path);
        }
        // As in etcd, the colon before the port is required, and so is the `%25` before a zone.
        let has_colon = address.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
        let has_bare_zone = address.contains('%') && !address.contains("%25");
        let parts = split_authority(address).filter(|_| has_colon && !has_bare_zone);
        let (host, port) = parts.ok_or(UrlError::Address)?;
        Ok(Url { text, scheme, host, port: port.unwrap_or(0) })
    }

    /// Returns the URL with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Url {
        let (scheme, _) = self.text.split_once("://").unwrap_or_default();
        let host = if self.host.contains(':') {
            format!("[{}]", self.host.replacen('%', "%25", 1))
        } else {
            self.host.clone()
        };
        let text = format!("{scheme}://{host}:{port}");
        Url { text, scheme: self.scheme, host: self.host.clone(), port }
    }

    /// Parses comma-separated URLs, then sorts and deduplicates them, as etcd does.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
        // As in gRPC, `unix:/path` is the same as `unix:///path`.
        let parse = |text: &str| match text.trim().split_once(":/") {
            Some((scheme @ ("unix" | "unixs"), path)) if !path.starts_with('/') => {
                Url::parse(&format!("{scheme}:///{path}"))
            }
            _ => Url::parse(text),
        };
        let mut urls = text.split(',').map(parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        urls.dedup();
        Ok(urls)
    }

    /// Returns the text, as it was written.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the host without brackets, with any IPv6 zone after `%`. For a Unix socket this is
    /// the path. It is empty in `http://:2379`.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port. 0 lets the system choose, and is also used for Unix sockets and for
    /// `http://host:`.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns `(host, port)`, a [`std::net::ToSocketAddrs`] for binding and connecting.
    pub fn address(&self) -> (&str, u16) {
        (&self.host, self.port)
    }

    /// Whether a listener can be bound to the URL. As in etcd, the host must be an IP address or
    /// `localhost`, so that a DNS change cannot affect where a server listens.
    pub fn is_bindable(&self) -> bool {
        let (address, _zone) = self.host.split_once('%').unwrap_or((&self.host, ""));
        self.scheme.is_unix()
            || self.host.eq_ignore_ascii_case("localhost")
            || address.parse::<IpAddr>().is_ok()
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// etcd 3.4 and 3.5 accept all of these except `unix://` with a path, which 3.6 accepts.
    #[test]
    fn urls_that_etcd_accepts_are_parsed() {
        for (text, host, port, shown) in [
            ("http://localhost:2379", "localhost", 2379, "http://localhost:2379"),
            (" http://127.0.0.1:0 ", "127.0.0.1", 0, "http://127.0.0.1:0"),
            ("http://127.0.0.1:", "127.0.0.1", 0, "http://127.0.0.1:"),
            ("http://127.0.0.1:02379", "127.0.0.1", 2379, "http://127.0.0.1:02379"),
            ("https://[::1]:2379", "::1", 2379, "https://[::1]:2379"),
            ("http://[fe80::1%25eth0]:1", "fe80::1%eth0", 1, "http://[fe80::1%25eth0]:1"),
            ("http://:2379", "", 2379, "http://:2379"),
            ("HTTP://A.example:80", "A.example", 80, "http://A.example:80"),
            ("http://a_b.example:80?x#y", "a_b.example", 80, "http://a_b.example:80?x#y"),
            ("unix:///run/a.sock", "/run/a.sock", 0, "unix:///run/a.sock"),
            ("unixs://localhost:m1", "localhost:m1", 0, "unixs://localhost:m1"),
        ] {
            let url = Url::parse(text).unwrap();
            assert_eq!((url.host(), url.port()), (host, port), "{text}");
            assert_eq!(url.to_string(), shown);
        }
    }

    #[test]
    fn urls_that_etcd_rejects_are_rejected() {
        for (text, error) in [
            ("", UrlError::Scheme),
            ("foo", UrlError::Scheme),
            ("localhost:2379", UrlError::Scheme),
            ("ftp://a:1", UrlError::Scheme),
            ("http://localhost", UrlError::Address),
            ("http://localhost:x", UrlError::Address),
            ("http://localhost:+1", UrlError::Address),
            ("http://localhost:65536", UrlError::Address),
            ("http://::1:2379", UrlError::Address),
            ("http://[::1:2379", UrlError::Address),
            ("http://[a]:2379", UrlError::Address),
            ("http://[fe80::1%eth0]:2379", UrlError::Address),
            ("http://[fe80::1%25]:2379", UrlError::Address),
            ("http://a%25b:1", UrlError::Address),
            ("http://a b:1", UrlError::Address),
            ("http://localhost:2379/", UrlError::Path),
            ("http://localhost:2379/x?y", UrlError::Path),
            ("http://u:secret@localhost:2379", UrlError::Path), // etcd publishes the password
            ("unix://", UrlError::Address),
        ] {
            assert_eq!(Url::parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn with_port_replaces_the_port() {
        for (text, expected) in [
            ("http://a:0", "http://a:7"),
            ("https://a:?x", "https://a:7"),
            ("http://[fe80::1%25eth0]:0", "http://[fe80::1%25eth0]:7"),
        ] {
            let url = Url::parse(text).unwrap().with_port(7);
            assert_eq!(Url::parse(expected), Ok(url), "{text}");
        }
    }

    #[test]
    fn lists_are_sorted_without_duplicates() {
        let urls = Url::parse_list("http://b:1, http://a:1,http://b:1").unwrap();
        assert_eq!(urls.iter().map(Url::as_str).collect::<Vec<_>>(), ["http://a:1", "http://b:1"]);
        let sockets = Url::parse_list("unix:/run/a.sock,unix:///run/a.sock,unixs:/b").unwrap();
        assert_eq!(sockets.iter().map(Url::host).collect::<Vec<_>>(), ["/run/a.sock", "/b"]);
    }

    #[test]
    fn only_addresses_and_localhost_are_bindable() {
        for (text, bindable) in [
            ("http://localhost:1", true),
            ("http://0.0.0.0:1", true),
            ("http://[::]:1", true),
            ("http://[fe80::1%25eth0]:1", true),
            ("http://LOCALHOST:1", true),
            ("unix://a", true),
            ("http://:1", false),
            ("http://a.example:1", false),
        ] {
            assert_eq!(Url::parse(text).unwrap().is_bindable(), bindable, "{text}");
        }
    }
}
