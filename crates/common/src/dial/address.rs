//! Parses the address of a server from its URL.

use std::{net::Ipv6Addr, path::PathBuf};

/// The host name used for certificate verification and the `Host` header on Unix sockets.
pub const UNIX_SOCKET_HOST: &str = "localhost";

/// The host and port of an `http` or `https` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    /// Whether to use TLS.
    pub is_secure: bool,
    /// A DNS name or an IP address, without brackets, and with any IPv6 zone after `%`.
    pub host: String,
    pub port: u16,
}

impl Destination {
    /// Returns the `Host` header for requests to this destination.
    pub fn host_header(&self) -> String {
        let Destination { host, port, .. } = self;
        if host.contains(':') {
            format!("[{}]:{port}", without_zone(host))
        } else {
            format!("{host}:{port}")
        }
    }

    /// Returns `host:port` as in a URL.
    pub fn authority(&self) -> String {
        if self.host.contains('%') {
            format!("[{}]:{}", self.host.replacen('%', "%25", 1), self.port)
        } else {
            self.host_header()
        }
    }

    pub fn url(&self) -> String {
        format!("{}://{}", if self.is_secure { "https" } else { "http" }, self.authority())
    }
}

/// The address of a member, from one of its URLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddress {
    /// A host and port.
    Tcp(Destination),
    /// A Unix socket.
    Unix {
        /// The socket path. A relative path is resolved against the working directory.
        path: PathBuf,
        /// Whether to use TLS.
        is_secure: bool,
    },
}

impl PeerAddress {
    /// Parses a member's URL: `http` or `https` with a host, `unix` or `unixs` with a path.
    pub fn parse(url: &str) -> Option<PeerAddress> {
        let (scheme, rest) = url.split_once("://")?;
        let (is_secure, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            unix @ ("unix" | "unixs") if !rest.is_empty() => {
                return Some(PeerAddress::Unix { path: rest.into(), is_secure: unix == "unixs" });
            }
            _ => return None,
        };
        let authority = rest.split(['/', '?', '#']).next()?;
        let (host, port) = split_authority(authority.rsplit('@').next()?)?;
        let port = port.unwrap_or(default_port);
        (!host.is_empty()).then_some(PeerAddress::Tcp(Destination { is_secure, host, port }))
    }

    /// Returns the host and port. `None` for a Unix socket.
    pub fn into_tcp(self) -> Option<Destination> {
        match self {
            PeerAddress::Tcp(destination) => Some(destination),
            PeerAddress::Unix { .. } => None,
        }
    }

    /// Returns the `Host` header for requests to this address.
    pub fn host_header(&self) -> String {
        match self {
            PeerAddress::Tcp(destination) => destination.host_header(),
            PeerAddress::Unix { .. } => UNIX_SOCKET_HOST.to_owned(),
        }
    }
}

/// Splits `host:port` into a host as in [`Destination`] and a port. Either may be missing. An IPv6
/// zone follows `%25` as in RFC 6874, or a bare `%`. Returns `None` if the text is invalid.
pub fn split_authority(authority: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = if let Some(rest) = authority.strip_prefix('[') {
        let (inside, rest) = rest.split_once(']')?;
        let host = inside.replacen("%25", "%", 1);
        without_zone(&host).parse::<Ipv6Addr>().ok()?;
        if host.split_once('%').is_some_and(|(_, zone)| !is_zone(zone)) {
            return None;
        }
        (host, if rest.is_empty() { rest } else { rest.strip_prefix(':')? })
    } else {
        let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
        if host.chars().any(|c| c == '%' || c.is_whitespace() || c.is_control()) {
            return None;
        }
        (host.to_owned(), port)
    };
    if !port.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some((host, if port.is_empty() { None } else { Some(port.parse().ok()?) }))
}

/// Whether `text` can be the name of a network interface.
fn is_zone(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
}

/// Strips the zone from an IPv6 address, because certificates and headers do not include one:
/// `fe80::1%eth0` becomes `fe80::1`.
pub fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_are_parsed_from_urls() {
        let tcp = |is_secure, host: &str, port| {
            Some(PeerAddress::Tcp(Destination { is_secure, host: host.into(), port }))
        };
        let unix = |path: &str, is_secure| Some(PeerAddress::Unix { path: path.into(), is_secure });
        for (url, expected, host) in [
            ("http://a:1", tcp(false, "a", 1), "a:1"),
            ("HTTPS://A.b:", tcp(true, "A.b", 443), "A.b:443"),
            ("https://[::1]:2", tcp(true, "::1", 2), "[::1]:2"),
            ("http://[fe80::1%25eth0]:2", tcp(false, "fe80::1%eth0", 2), "[fe80::1]:2"),
            ("http://[fe80::1%eth0]:2", tcp(false, "fe80::1%eth0", 2), "[fe80::1]:2"),
            ("http://u:p@a/b?c", tcp(false, "a", 80), "a:80"),
            ("unix://localhost:m0", unix("localhost:m0", false), "localhost"),
            ("unixs:///run/a.sock", unix("/run/a.sock", true), "localhost"),
            ("http://a:b", None, ""),
            ("http://[a]:1", None, ""),
            ("http://[::1]1", None, ""),
            ("http://::1:2", None, ""),
            ("http://:1", None, ""),
            ("unix://", None, ""),
            ("ftp://a:1", None, ""),
            ("a:1", None, ""),
        ] {
            let address = PeerAddress::parse(url);
            assert_eq!(address, expected, "{url}");
            let header = address.map_or(String::new(), |address| address.host_header());
            assert_eq!(header, host, "{url}");
        }
    }

    #[test]
    fn a_destination_is_written_as_it_is_read() {
        for url in ["http://a:1", "https://[::1]:2", "http://[fe80::1%25eth0]:2"] {
            assert_eq!(PeerAddress::parse(url).unwrap().into_tcp().unwrap().url(), url);
        }
    }
}
