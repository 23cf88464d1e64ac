//! Encodes gateway errors: the HTTP status for each gRPC code, and a body that clients of all
//! versions understand. etcd 3.6 clients read `code` and `message`. Older clients read `error`,
//! plus `grpc_code` and `http_code` on streams.

use actix_http::{
    StatusCode,
    header::{self, HeaderValue},
};
use bytes::Bytes;

use crate::http::{
    json,
    response::{self, ApiResponse},
    v3::error::{Code, RpcError},
};

/// Maps a gRPC code to an HTTP status.
pub fn status(code: Code) -> StatusCode {
    match code {
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// The response to an RPC that failed before its first response.
pub fn to_response(error: &RpcError) -> ApiResponse {
    let text = error.message().as_bytes();
    let mut body = br#"{"error":"#.to_vec();
    json::push_string(&mut body, text);
    body.extend_from_slice(br#","code":"#);
    json::push_u64(&mut body, error.code() as u64);
    body.extend_from_slice(br#","message":"#);
    json::push_string(&mut body, text);
    body.push(b'}');
    let mut response = response::json(status(error.code()), body);
    if matches!(error, RpcError::TooManyRequests) {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
    }
    response
}

/// The response for a path under a gateway prefix that matches no RPC.
pub fn no_such_path() -> ApiResponse {
    to_response(&RpcError::new(Code::NotFound, "Not Found"))
}

/// The response to a non-POST request for an RPC path.
pub fn method_not_allowed() -> ApiResponse {
    let mut response = to_response(&RpcError::new(Code::Unimplemented, "Method Not Allowed"));
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("POST"));
    response
}

/// The last line of a stream that fails after its first response.
pub fn line(error: &RpcError) -> Bytes {
    let status = status(error.code());
    let mut line = br#"{"error":{"grpc_code":"#.to_vec();
    json::push_u64(&mut line, error.code() as u64);
    line.extend_from_slice(br#","http_code":"#);
    json::push_u64(&mut line, u64::from(status.as_u16()));
    line.extend_from_slice(br#","message":"#);
    json::push_string(&mut line, error.message().as_bytes());
    line.extend_from_slice(br#","http_status":"#);
    json::push_string(&mut line, status.canonical_reason().unwrap_or("").as_bytes());
    line.extend_from_slice(br#","code":"#);
    json::push_u64(&mut line, error.code() as u64);
    line.extend_from_slice(b"}}\n");
    Bytes::from(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::error::RpcError;

    #[test]
    fn every_code_has_its_status() {
        for (code, expected) in [
            (Code::Cancelled, 499),
            (Code::Unknown, 500),
            (Code::InvalidArgument, 400),
            (Code::DeadlineExceeded, 504),
            (Code::NotFound, 404),
            (Code::AlreadyExists, 409),
            (Code::PermissionDenied, 403),
            (Code::ResourceExhausted, 429),
            (Code::FailedPrecondition, 400),
            (Code::Aborted, 409),
            (Code::OutOfRange, 400),
            (Code::Unimplemented, 501),
            (Code::Internal, 500),
            (Code::Unavailable, 503),
            (Code::DataLoss, 500),
            (Code::Unauthenticated, 401),
        ] {
            assert_eq!(status(code).as_u16(), expected, "{code:?}");
        }
    }

    #[test]
    fn stream_errors_are_encoded_as_a_final_line() {
        assert_eq!(
            line(&RpcError::NoLeader),
            r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: no leader","http_status":"Service Unavailable","code":14}}"#
                .to_owned()
                + "\n",
        );
        assert_eq!(to_response(&RpcError::Compacted).status(), StatusCode::BAD_REQUEST);
    }
}
