//! Parses endpoints as they appear in scripts, unit files and the output of other tools.

use super::address::PeerAddress;

/// The host of an endpoint that has only a port.
const LOCAL_HOST: &str = "127.0.0.1";

/// Splits lists of endpoints at commas and whitespace. Removes quotes that no shell has consumed,
/// the brackets of a JSON array, and empty entries.
pub fn split_endpoints(lists: &[String]) -> Vec<String> {
    let mut endpoints = Vec::new();
    for entry in lists.iter().flat_map(|list| list.split([',', '\n'])).map(trim) {
        if entry.starts_with("unix") && entry.contains('/') {
            // The path of a socket may contain spaces.
            endpoints.push(entry.to_owned());
        } else {
            let words = entry.split_whitespace().map(trim);
            endpoints.extend(words.filter(|word| !word.is_empty()).map(str::to_owned));
        }
    }
    endpoints
}

/// Removes surrounding whitespace, quotes and brackets, except the brackets of an IPv6 address.
fn trim(entry: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || "\"'\\‘’“”\u{feff}".contains(c);
    let mut entry = entry.trim_matches(is_padding);
    let is_ipv6 = |text: &str| {
        let address = text.split([']', '%']).next().unwrap_or_default();
        address.parse::<std::net::Ipv6Addr>().is_ok()
    };
    if let Some(rest) = entry.strip_prefix('[').filter(|rest| !is_ipv6(rest)) {
        entry = rest;
    }
    if entry.matches(']').count() > entry.matches('[').count() {
        entry = entry.strip_suffix(']').unwrap_or(entry);
    }
    entry.trim_matches(is_padding)
}

/// Returns the address of an endpoint: a URL, `host:port`, a port on this machine, or a Unix
/// socket. `None` if it is invalid.
pub fn address_of(endpoint: &str, is_secure_by_default: bool) -> Option<PeerAddress> {
    if let Some((scheme @ ("unix" | "unixs"), path)) = endpoint.split_once(':') {
        let path = path.strip_prefix("//").unwrap_or(path);
        return PeerAddress::parse(&format!("{scheme}://{path}"));
    }
    let default_scheme = if is_secure_by_default { "https" } else { "http" };
    let (scheme, rest) = endpoint.split_once("://").unwrap_or((default_scheme, endpoint));
    let url = match rest.strip_prefix(':').unwrap_or(rest).trim_end_matches('/').parse::<u16>() {
        Ok(port) => format!("{scheme}://{LOCAL_HOST}:{port}"),
        Err(_) => format!("{scheme}://{rest}"),
    };
    PeerAddress::parse(&url)
}

/// Whether an endpoint is a host or URL without a port.
pub fn lacks_port(endpoint: &str) -> bool {
    let Some(PeerAddress::Tcp(destination)) = address_of(endpoint, false) else { return false };
    let port = destination.port.to_string();
    endpoint != port && !endpoint.contains(&format!(":{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_split_and_unquoted() {
        for list in [
            "a:1,http://[::1]:2",
            "\"a:1,http://[::1]:2\"",
            "'a:1', 'http://[::1]:2',",
            "a:1 http://[::1]:2\r\n",
            "[\"a:1\",\n \"http://[::1]:2\"]",
            "[a:1 http://[::1]:2]",
            "\\\"a:1\\\",,“http://[::1]:2”",
        ] {
            assert_eq!(split_endpoints(&[list.to_owned()]), ["a:1", "http://[::1]:2"], "{list}");
        }
        for endpoint in ["[::1]:2", "[fe80::1%eth0]:2", "http://[::1]", "unix:///run/a b.sock"] {
            assert_eq!(split_endpoints(&[endpoint.to_owned()]), [endpoint]);
        }
        assert_eq!(split_endpoints(&["\"\"".to_owned()]), [""; 0]);
    }

    #[test]
    fn an_endpoint_without_a_host_is_local() {
        for (endpoint, url) in [
            (":2379", "https://127.0.0.1:2379"),
            ("2379", "https://127.0.0.1:2379"),
            ("http://:2379/", "http://127.0.0.1:2379"),
            ("a:1", "https://a:1"),
            ("unix:a.sock", "unix://a.sock"),
            ("unixs:///run/a.sock", "unixs:///run/a.sock"),
        ] {
            assert_eq!(address_of(endpoint, true), Some(PeerAddress::parse(url).unwrap()));
            assert!(!lacks_port(endpoint), "{endpoint}");
        }
        for endpoint in [":", ":99999", "a:b", "ftp://a:1"] {
            assert_eq!(address_of(endpoint, false), None, "{endpoint}");
        }
        assert!(lacks_port("localhost") && lacks_port("https://a"));
    }
}
