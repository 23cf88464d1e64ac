//! Selects the request and response headers that the proxy forwards: all except hop-by-hop headers.
//!
//! Also converts between the header types of actix (the server) and hyper (the client).

use std::net::IpAddr;

use actix_http::header as server;
use hyper::header::{self as hyper_header, HeaderMap, HeaderName, HeaderValue};

/// Headers that apply to a single connection.
const HOP_BY_HOP: [&str; 10] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "trailers",
    "transfer-encoding",
    "upgrade",
];

/// Whether a header is hop-by-hop. `connection` holds the values of the message's `Connection`
/// header, which can list additional hop-by-hop headers.
fn is_hop_by_hop<'a>(name: &str, mut connection: impl Iterator<Item = &'a str>) -> bool {
    HOP_BY_HOP.contains(&name)
        || connection.any(|value| value.split(',').any(|it| it.trim().eq_ignore_ascii_case(name)))
}

/// Converts a client's request headers for an endpoint. Appends the `client` address to
/// `X-Forwarded-For`.
pub fn to_endpoint(headers: &server::HeaderMap, client: Option<IpAddr>) -> HeaderMap {
    /// Headers that the proxy sets itself.
    const REPLACED: [&str; 4] = ["host", "content-length", "expect", "x-forwarded-for"];
    let values = |name: &str| -> Vec<String> {
        let values = headers.get_all(name).filter_map(|value| value.to_str().ok());
        values.map(str::to_owned).collect()
    };
    let connection = values("connection");
    let mut forwarded = HeaderMap::new();
    for (name, value) in headers {
        let name = name.as_str();
        if REPLACED.contains(&name) || is_hop_by_hop(name, connection.iter().map(String::as_str)) {
            continue;
        }
        let name = HeaderName::from_bytes(name.as_bytes());
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_bytes(value.as_bytes())) {
            forwarded.append(name, value);
        }
    }
    // This header tells members that the connection's certificate is not the client's.
    forwarded.append(hyper_header::VIA, HeaderValue::from_static("1.1 callboard"));
    // Members compare the origin of a web page with the host that the browser addressed.
    if let Some(host) = headers.get(server::HOST)
        && let Ok(host) = HeaderValue::from_bytes(host.as_bytes())
    {
        forwarded.entry(HeaderName::from_static("x-forwarded-host")).or_insert(host);
    }
    let mut clients = values("x-forwarded-for");
    clients.extend(client.map(|ip| ip.to_string()));
    if let Ok(value) = HeaderValue::from_str(&clients.join(", "))
        && !clients.is_empty()
    {
        forwarded.insert(HeaderName::from_static("x-forwarded-for"), value);
    }
    forwarded
}

/// Converts the headers of an endpoint's response for a client. Omits `Content-Length`, which the
/// body determines.
pub fn to_client(
    headers: &HeaderMap,
) -> impl Iterator<Item = (server::HeaderName, server::HeaderValue)> {
    let connection =
        || headers.get_all(hyper_header::CONNECTION).iter().filter_map(|it| it.to_str().ok());
    headers.iter().filter_map(move |(name, value)| {
        let name = name.as_str();
        if name == "content-length" || is_hop_by_hop(name, connection()) {
            return None;
        }
        let name = server::HeaderName::from_bytes(name.as_bytes()).ok()?;
        Some((name, server::HeaderValue::from_bytes(value.as_bytes()).ok()?))
    })
}

/// Parses a numeric response header. Returns `None` if it is missing or invalid.
pub fn number(headers: &HeaderMap, name: &str) -> Option<u64> {
    headers.get(name)?.to_str().ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_headers_exclude_hop_by_hop_headers() {
        let mut headers = server::HeaderMap::new();
        for (name, value) in [
            ("host", "proxy:1"),
            ("connection", "keep-alive, X-Own"),
            ("x-own", "1"),
            ("te", "trailers"),
            ("content-length", "7"),
            ("content-type", "text/plain"),
            ("x-many", "a"),
            ("x-many", "b"),
            ("x-forwarded-for", "10.0.0.9"),
        ] {
            headers.append(
                server::HeaderName::from_static(name),
                server::HeaderValue::from_static(value),
            );
        }
        let forwarded = to_endpoint(&headers, Some(IpAddr::from([127, 0, 0, 1])));
        let mut lines: Vec<String> =
            forwarded.iter().map(|(n, v)| format!("{n}={}", v.to_str().unwrap())).collect();
        lines.sort();
        assert_eq!(
            lines,
            [
                "content-type=text/plain",
                "via=1.1 callboard",
                "x-forwarded-for=10.0.0.9, 127.0.0.1",
                "x-forwarded-host=proxy:1",
                "x-many=a",
                "x-many=b"
            ]
        );
    }

    #[test]
    fn response_headers_exclude_hop_by_hop_headers() {
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("x-etcd-index", "7"),
            ("content-length", "3"),
            ("connection", "x-hop"),
            ("x-hop", "1"),
        ] {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        assert_eq!(number(&headers, "x-etcd-index"), Some(7));
        let names: Vec<String> = to_client(&headers).map(|(name, _)| name.to_string()).collect();
        assert_eq!(names, ["x-etcd-index"]);
    }
}
