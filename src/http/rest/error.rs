//! The errors of `/kv`, `/services` and the reports: a status, and a message in plain text.
#![warn(clippy::wildcard_enum_match_arm)]

use std::borrow::Cow;

use actix_http::{
    StatusCode,
    header::{self, HeaderValue},
};

use crate::{
    http::{
        body::BodyError,
        gateway,
        response::{self, ApiResponse},
        v3::error::RpcError,
    },
    service::{keys::KeyError, limits::LimitExceeded},
};

/// The status and message of an error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestError {
    status: StatusCode,
    text: Cow<'static, str>,
    /// Whether the client should retry the request.
    is_temporary: bool,
}

impl RestError {
    pub(super) fn new(status: StatusCode, text: impl Into<Cow<'static, str>>) -> RestError {
        RestError { status, text: text.into(), is_temporary: false }
    }

    /// Returns the error for an invalid request.
    pub(super) fn bad(text: impl Into<Cow<'static, str>>) -> RestError {
        RestError::new(StatusCode::BAD_REQUEST, text)
    }

    /// Returns the error for a client's revision that the cluster has not reached.
    pub(super) fn future_revision() -> RestError {
        let text = "the revision is newer than the store, which may have been restored";
        RestError::new(StatusCode::GONE, text)
    }

    /// Adds what to do next, if this is a 410. The first line remains etcd's message.
    pub(super) fn with_listing_advice(mut self) -> RestError {
        if self.status == StatusCode::GONE {
            let advice = "list the keys again, and continue from the revision of that list";
            self.text = format!("{}\n{advice}", self.text).into();
        }
        self
    }

    /// Builds the response.
    pub fn to_response(&self) -> ApiResponse {
        let mut response = response::error_text(self.status, format!("{}\n", self.text));
        if self.is_temporary {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}

impl From<RpcError> for RestError {
    fn from(error: RpcError) -> RestError {
        let is_temporary = matches!(error, RpcError::TooManyRequests);
        let text = error.denial().map_or_else(|| error.to_string(), |it| format!("{error}\n{it}"));
        RestError { is_temporary, ..RestError::new(status(&error), text) }
    }
}

fn status(error: &RpcError) -> StatusCode {
    match error {
        RpcError::EmptyKey
        | RpcError::KeyNotFound
        | RpcError::ValueProvided
        | RpcError::LeaseProvided
        | RpcError::TooManyOps
        | RpcError::DuplicateKey
        | RpcError::InvalidSortOption
        | RpcError::FutureRevision
        | RpcError::LeaseExists
        | RpcError::LeaseTtlTooLarge
        | RpcError::NotLeader
        | RpcError::MemberExists
        | RpcError::PeerUrlExists
        | RpcError::MemberBadUrls
        | RpcError::MemberNotLearner
        | RpcError::LearnerNotReady
        | RpcError::ReplicaNotPromoted
        | RpcError::TooManyLearners
        | RpcError::UnknownAlarm
        | RpcError::WrongDowngradeVersionFormat
        | RpcError::InvalidDowngradeTargetVersion
        | RpcError::NoInflightDowngrade
        | RpcError::BadLeaderTransferee
        | RpcError::PasswordTooLong
        | RpcError::AuthNotEnabled
        | RpcError::TxnReadsTooMuch
        | RpcError::AuthOldRevision
        | RpcError::AuthFailed => StatusCode::BAD_REQUEST,
        RpcError::InvalidAuthToken | RpcError::UserEmpty => StatusCode::UNAUTHORIZED,
        RpcError::PermissionDenied | RpcError::Denied(_) => StatusCode::FORBIDDEN,
        RpcError::LeaseNotFound | RpcError::MemberNotFound => StatusCode::NOT_FOUND,
        RpcError::Compacted => StatusCode::GONE,
        RpcError::RequestTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        RpcError::TooManyRequests => StatusCode::TOO_MANY_REQUESTS,
        RpcError::Corrupt
        | RpcError::NotEnoughStarted
        | RpcError::UnknownMethod
        | RpcError::TimeoutLeaderTransfer
        | RpcError::NoPasswordUser => StatusCode::INTERNAL_SERVER_ERROR,
        RpcError::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        // Proxies and clients try another member only after 503.
        RpcError::NoLeader
        | RpcError::LeaderChanged
        | RpcError::Stopped
        | RpcError::Unwritable
        | RpcError::Timeout
        | RpcError::TimeoutLeaderLost
        | RpcError::TimeoutConnectionLost
        | RpcError::Unhealthy
        | RpcError::NotSupportedForLearner
        | RpcError::TooManyStreams => StatusCode::SERVICE_UNAVAILABLE,
        RpcError::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        RpcError::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        RpcError::Other(code, _) | RpcError::Recoded(code, _) => gateway::error::status(*code),
    }
}

impl From<KeyError> for RestError {
    fn from(error: KeyError) -> RestError {
        RpcError::from(error).into()
    }
}

impl From<LimitExceeded> for RestError {
    fn from(error: LimitExceeded) -> RestError {
        RpcError::from(error).into()
    }
}

impl From<BodyError> for RestError {
    fn from(error: BodyError) -> RestError {
        match error {
            BodyError::TooLarge => RpcError::RequestTooLarge.into(),
            BodyError::Broken => RestError::bad("the request body is incomplete"),
            BodyError::NoPermit(error) => RpcError::from(error).into(),
            BodyError::Slow => {
                RestError::new(StatusCode::REQUEST_TIMEOUT, "timed out reading the request body")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::v3::error::Code;

    #[test]
    fn statuses() {
        for (error, status) in [
            (RpcError::Compacted, 410),
            (RpcError::RequestTooLarge, 413),
            (RpcError::NoSpace, 507),
            (RpcError::UserEmpty, 401),
            (RpcError::new(Code::Unavailable, "x"), 503),
            (RpcError::new(Code::PermissionDenied, "x"), 403),
        ] {
            assert_eq!(RestError::from(error).status.as_u16(), status);
        }
    }
}
