//! Parses the headers of a gRPC request: authentication, deadline and compression.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header, request::Parts};

use crate::{
    http::{
        cors::{Cors, RequestView},
        stale::parse_max_stale,
        v3::error::{Code, RpcError},
    },
    service::{
        auth::{LastCredential, certificate::ClientInfo},
        caller::RequestContext,
        rpc_metrics::{ClientMetrics, GrpcMetrics},
        staleness::MaxStale,
    },
};

/// A constant, because a header name passed as a string is parsed on every request.
const CLIENT_API_VERSION: HeaderName = HeaderName::from_static("client-api-version");

/// The parsed headers of a call.
#[derive(Debug)]
pub struct Metadata {
    /// The caller's token, address and certificate.
    pub caller: RequestContext,
    /// The `grpc-timeout` value, measured from the request's arrival.
    pub timeout: Option<Duration>,
    /// How request messages are compressed.
    pub encoding: Encoding,
}

/// The compression used for messages whose compression flag is set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Not compressed.
    Identity,
    /// gzip (RFC 1952). Responses are never compressed, which gRPC allows: compression would delay
    /// all other calls on the connection's thread.
    Gzip,
}

/// The supported encodings, as advertised in `grpc-accept-encoding`.
pub const ENCODINGS: &str = "identity,gzip";

/// The response to a gRPC request with invalid headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidCall {
    /// The HTTP status of the response.
    pub status: StatusCode,
    /// The gRPC status of the response.
    pub error: RpcError,
    /// Whether the error is an unsupported encoding, in which case the response lists
    /// [`ENCODINGS`].
    pub is_encoding: bool,
}

impl InvalidCall {
    fn new(status: StatusCode, error: RpcError) -> InvalidCall {
        InvalidCall { status, error, is_encoding: false }
    }
}

/// Whether the content type is gRPC, regardless of whether the subtype is supported.
pub fn is_grpc(headers: &HeaderMap) -> bool {
    let value = headers.get(header::CONTENT_TYPE);
    value.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"))
}

/// The etcd version that a client was built for, with its counters.
#[derive(Debug)]
pub struct ClientVersion {
    /// Counts requests from clients of this version.
    pub metrics: Arc<ClientMetrics>,
    /// Whether the version is older than 3.6.
    pub is_before_3_6: bool,
}

impl ClientVersion {
    /// Returns the version that a request reports. Requests on one connection almost always report
    /// the same version, so it is cached in `last`.
    pub fn of<'a>(
        headers: &HeaderMap,
        last: &'a mut Option<ClientVersion>,
        metrics: &GrpcMetrics,
    ) -> &'a ClientVersion {
        let version = headers.get(CLIENT_API_VERSION).and_then(|value| value.to_str().ok());
        let version = version.unwrap_or("unknown");
        if last.as_ref().is_some_and(|last| !last.metrics.is(version)) {
            *last = None;
        }
        last.get_or_insert_with(|| ClientVersion {
            metrics: metrics.client(version),
            is_before_3_6: is_before_3_6(version),
        })
    }
}

/// Whether a client was built for etcd before 3.6. An unknown version counts as newer.
fn is_before_3_6(client_version: &str) -> bool {
    let mut numbers = client_version.split('.').map(|part| part.parse::<u32>().ok());
    matches!((numbers.next().flatten(), numbers.next().flatten()), (Some(major), Some(minor))
        if (major, minor) < (3, 6))
}

/// Applies the cross-origin policy to a call. A script can send gRPC's content type after a
/// preflight request.
pub fn check_origin(cors: &Cors, head: &Parts, from: &ClientInfo) -> Result<(), InvalidCall> {
    if !head.headers.contains_key(header::ORIGIN) {
        return Ok(()); // browsers send it with every POST
    }
    let header = |name: &str| match head.uri.authority() {
        Some(authority) if name == "host" => Some(authority.as_str().as_bytes()),
        _ => head.headers.get(name).map(HeaderValue::as_bytes),
    };
    let request = RequestView { header: &header, has_certificate: from.has_certificate };
    cors.check(request).map_err(|error| {
        let error = RpcError::with_text(Code::PermissionDenied, error.to_string());
        InvalidCall::new(StatusCode::FORBIDDEN, error)
    })
}

impl Metadata {
    /// Parses the head of a gRPC request. `from` identifies the connection's client.
    pub fn read(
        head: &Parts,
        from: &ClientInfo,
        credential: &LastCredential,
    ) -> Result<Metadata, InvalidCall> {
        let headers = CallHeaders::read(&head.headers);
        let content_type = text(headers.content_type);
        if !is_protobuf(content_type) {
            let text = format!("invalid gRPC request content-type {content_type:?}");
            let error = RpcError::with_text(Code::InvalidArgument, text);
            return Err(InvalidCall::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, error));
        }
        if head.method != Method::POST {
            let method = head.method.as_str();
            let text =
                format!("Received a HEADERS frame with :method {method:?} which should be POST");
            let error = RpcError::with_text(Code::Internal, text);
            return Err(InvalidCall::new(StatusCode::METHOD_NOT_ALLOWED, error));
        }
        let timeout = match headers.timeout {
            None => None,
            Some(value) => Some(timeout(value.as_bytes()).ok_or_else(|| {
                let error = RpcError::new(Code::Internal, "malformed grpc-timeout");
                InvalidCall::new(StatusCode::BAD_REQUEST, error)
            })?),
        };
        let encoding = match text(headers.encoding) {
            "" | "identity" => Encoding::Identity,
            "gzip" => Encoding::Gzip,
            other => {
                let text =
                    format!("grpc: Decompressor is not installed for grpc-encoding {other:?}");
                let error = RpcError::with_text(Code::Unimplemented, text);
                return Err(InvalidCall {
                    is_encoding: true,
                    ..InvalidCall::new(StatusCode::OK, error)
                });
            }
        };
        let max_stale = headers.max_stale.map(|value| parse_max_stale(value.as_bytes()));
        let max_stale = max_stale.transpose().map_err(|_| {
            let error = RpcError::new(Code::InvalidArgument, "malformed callboard-max-stale");
            InvalidCall::new(StatusCode::OK, error)
        })?;
        let certificate = from
            .certificate
            .clone()
            .map(|name| name.of_request_with(head.headers.keys().map(HeaderName::as_str)));
        let token = headers.token.or(headers.authorization);
        let caller = RequestContext {
            token: token.map(|value| credential.parse(value.as_bytes())),
            requires_leader: text(headers.requires_leader) == "true",
            max_stale: max_stale.map(MaxStale::new),
            is_go_client: head.headers.contains_key(CLIENT_API_VERSION),
            is_callboard: headers.agent.is_some_and(|it| it.as_bytes().starts_with(b"callboard")),
            remote: from.address,
            certificate,
            authenticated: None,
            api: "grpc",
            watches: from.watches.clone(),
        };
        Ok(Metadata { caller, timeout, encoding })
    }
}

/// The headers relevant to a call. They are collected in one pass, because each lookup would hash
/// the name.
#[derive(Default)]
struct CallHeaders<'a> {
    agent: Option<&'a HeaderValue>,
    authorization: Option<&'a HeaderValue>,
    content_type: Option<&'a HeaderValue>,
    encoding: Option<&'a HeaderValue>,
    requires_leader: Option<&'a HeaderValue>,
    max_stale: Option<&'a HeaderValue>,
    timeout: Option<&'a HeaderValue>,
    token: Option<&'a HeaderValue>,
}

impl<'a> CallHeaders<'a> {
    /// Collects the headers. If a header is repeated, the first value wins.
    fn read(headers: &'a HeaderMap) -> CallHeaders<'a> {
        let mut found = CallHeaders::default();
        for (name, value) in headers {
            let field = match name.as_str() {
                "authorization" => &mut found.authorization,
                "callboard-max-stale" => &mut found.max_stale,
                "content-type" => &mut found.content_type,
                "grpc-encoding" => &mut found.encoding,
                "grpc-timeout" => &mut found.timeout,
                "hasleader" => &mut found.requires_leader,
                "token" => &mut found.token,
                "user-agent" => &mut found.agent,
                _ => continue,
            };
            field.get_or_insert(value);
        }
        found
    }
}

/// Returns a header's value, or an empty string if it is missing or not ASCII.
fn text(value: Option<&HeaderValue>) -> &str {
    value.and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// Whether messages are Protobuf: `application/grpc` or `application/grpc+proto`, with any
/// parameters.
fn is_protobuf(content_type: &str) -> bool {
    let media_type = content_type.split(';').next().unwrap_or_default().trim_end();
    matches!(media_type, "application/grpc" | "application/grpc+proto")
}

/// Parses `grpc-timeout`: one to eight digits and a unit. Returns `None` if it is malformed.
pub fn timeout(value: &[u8]) -> Option<Duration> {
    let (unit, digits) = value.split_last()?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let amount = digits.iter().fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Some(match unit {
        b'H' => Duration::from_secs(amount * 3600),
        b'M' => Duration::from_secs(amount * 60),
        b'S' => Duration::from_secs(amount),
        b'm' => Duration::from_millis(amount),
        b'u' => Duration::from_micros(amount),
        b'n' => Duration::from_nanos(amount),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts() {
        for (value, expected) in [
            ("1H", Some(Duration::from_secs(3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("3S", Some(Duration::from_secs(3))),
            ("4m", Some(Duration::from_millis(4))),
            ("5u", Some(Duration::from_micros(5))),
            ("6n", Some(Duration::from_nanos(6))),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3600))),
            ("0n", Some(Duration::ZERO)),
            ("", None),
            ("S", None),
            ("1", None),
            ("1s", None),
            ("-1S", None),
            ("+1S", None),
            ("1.5S", None),
            ("123456789S", None),
        ] {
            assert_eq!(timeout(value.as_bytes()), expected, "{value:?}");
        }
    }

    #[test]
    fn versions() {
        for (version, expected) in [
            ("3.5.30", true),
            ("3.4.0-pre", true),
            ("2.3.8", true),
            ("3.6.0", false),
            ("3.10.1", false),
            ("4.0.0", false),
            ("unknown", false),
            ("", false),
            ("3", false),
        ] {
            assert_eq!(is_before_3_6(version), expected, "{version:?}");
        }
    }

    #[test]
    fn content_types() {
        for (value, grpc, protobuf) in [
            ("application/grpc", true, true),
            ("application/grpc+proto", true, true),
            ("application/grpc;charset=utf-8", true, true),
            ("application/grpc+json", true, false),
            ("application/grpc-web", true, false),
            ("application/json", false, false),
            ("", false, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_TYPE, value.parse().expect("ASCII"));
            assert_eq!(is_grpc(&headers), grpc, "{value}");
            assert_eq!(is_protobuf(value), protobuf, "{value}");
        }
        assert!(!is_grpc(&HeaderMap::new()));
    }

    #[test]
    fn heads() {
        let read = |method: &str, headers: &[(&str, &str)]| {
            let mut request = http::Request::builder().method(method).uri("/x/Y");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            Metadata::read(
                &request.body(()).expect("well put").into_parts().0,
                &ClientInfo::default(),
                &LastCredential::default(),
            )
        };
        let grpc = ("content-type", "application/grpc");
        let good = read("POST", &[grpc, ("token", "t"), ("hasleader", "true")]).expect("good");
        assert_eq!(
            (good.caller.token.as_ref().map(|it| it.token()), good.caller.requires_leader),
            (Some("t"), true)
        );
        let bearer = ("authorization", "bearer a");
        let good = read("POST", &[grpc, bearer, ("hasleader", "1")]).expect("good");
        assert_eq!(
            (good.caller.token.as_ref().map(|it| it.token()), good.caller.requires_leader),
            (Some("a"), false)
        );
        for (method, headers, status, text) in [
            ("POST", &[("content-type", "application/grpc-web")][..], 415, "content-type"),
            ("GET", &[grpc], 405, ":method \"GET\""),
            ("POST", &[grpc, ("grpc-timeout", "1")], 400, "grpc-timeout"),
            ("POST", &[grpc, ("grpc-encoding", "snappy")], 200, "\"snappy\""),
        ] {
            let error = read(method, headers).expect_err("bad");
            assert_eq!(error.status, status, "{headers:?}");
            assert!(error.error.message().contains(text), "{error:?}");
        }
    }
}
