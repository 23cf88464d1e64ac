//! Enforces `--host-whitelist`, the host names that clients may use to address this server. Other
//! requests get status 421, as in etcd. This protects against DNS rebinding (CVE-2018-5702), in
//! which a web page reaches the server through an attacker-controlled name.

use actix_http::{RequestHead, StatusCode, header};

use crate::http::response::{self, ApiResponse};

/// Whether the request's host name is allowed. Requests without one (HTTP/1.0) are allowed only by
/// `*`.
pub fn is_allowed(whitelist: &[String], head: &RequestHead) -> bool {
    if whitelist.iter().any(|name| name == "*") {
        return true;
    }
    let header = head.headers.get(header::HOST).and_then(|value| value.to_str().ok());
    let host = head.uri.host().or(header.map(without_port)).unwrap_or("");
    whitelist.iter().any(|name| name.eq_ignore_ascii_case(host.trim_matches(['[', ']'])))
}

/// The response to a host name that is not allowed.
pub fn not_allowed() -> ApiResponse {
    const TEXT: &str = "the host name of this request is not one that this server goes by: \
        add it to the setting host-whitelist\n";
    response::error_text(StatusCode::MISDIRECTED_REQUEST, TEXT)
}

fn without_port(host: &str) -> &str {
    match host.rfind(':') {
        Some(colon) if !host[colon..].contains(']') => &host[..colon],
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use actix_http::{Uri, header::HeaderValue};

    use super::*;

    #[test]
    fn names_are_compared_without_port_and_case() {
        let names = ["localhost".to_owned(), "::1".to_owned()];
        for (host, expected) in [
            ("localhost", true),
            ("LocalHost:2379", true),
            ("[::1]:2379", true),
            ("[::1]", true),
            ("evil.example:2379", false),
            ("localhost.evil.example", false),
            ("", false),
        ] {
            let mut head = RequestHead::default();
            head.uri = Uri::from_static("/version");
            head.headers.insert(header::HOST, HeaderValue::from_str(host).unwrap());
            assert_eq!(is_allowed(&names, &head), expected, "{host}");
            assert!(is_allowed(&["*".to_owned()], &head), "{host}");
        }
        assert!(!is_allowed(&names, &RequestHead::default()), "no name at all");
    }
}
