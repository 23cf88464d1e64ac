//! Distinguishes a server's rejection from a broken transport. tonic reports both as a status.

use std::{error::Error, iter::successors};

use callboard_common::{
    activity::DENIAL_METADATA,
    endpoint_failure::{EndpointFailure, EndpointFailureKind},
};
use http::StatusCode;
use tonic::{Code, Status};

use super::{RpcError, connection::NotGrpc};

/// How tonic describes a response that ended without a status, which happens when a proxy's idle
/// timeout expires. These are its only transport errors without a source.
const TRUNCATED: [&str; 3] =
    ["protocol error: missing grpc-status", "Unexpected EOF decoding", "Missing response message"];

/// Converts the status of a failed request or stream.
pub(super) fn classify(endpoint: &str, status: &Status) -> RpcError {
    let rejected = |code, message| RpcError::rejected(endpoint, code, message);
    let proxy = |message: &str| {
        RpcError::unreachable(endpoint, EndpointFailureKind::Proxy.with_message(message))
    };
    if let Some(error) = sources(status).find_map(|error| error.downcast_ref::<NotGrpc>()) {
        return match error.0 {
            StatusCode::UNAUTHORIZED => rejected(Code::Unauthenticated, error.to_string()),
            StatusCode::FORBIDDEN => rejected(Code::PermissionDenied, error.to_string()),
            StatusCode::NOT_FOUND => rejected(Code::Unimplemented, error.to_string()),
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                proxy(&error.to_string())
            }
            code if code.is_server_error() => proxy(&error.to_string()),
            _ => rejected(Code::Unknown, error.to_string()),
        };
    }
    if let Some(source) = status.source() {
        return RpcError::unreachable(endpoint, root_cause(source));
    }
    if TRUNCATED.iter().any(|text| status.message().starts_with(text)) {
        return proxy("the response was cut off, possibly by a proxy");
    }
    let denial = status.metadata().get(DENIAL_METADATA).and_then(|text| text.to_str().ok());
    RpcError::Rejected {
        endpoint: endpoint.to_owned(),
        code: status.code(),
        message: status.message().to_owned(),
        denial: denial.map(str::to_owned),
    }
}

/// Whether a request failed because its connection had already been closed.
pub(super) fn is_unsent(status: &Status) -> bool {
    sources(status).any(<dyn Error>::is::<tonic::ConnectError>)
}

/// Returns the innermost error.
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> EndpointFailure {
    let cause = sources(error).last().unwrap_or(error);
    let kind = cause.downcast_ref().map_or(EndpointFailureKind::Other, EndpointFailureKind::of_io);
    kind.with_message(cause)
}

fn sources<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    successors(error.source(), |&error| error.source())
}
