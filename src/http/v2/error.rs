//! v2 API errors and their mapping to etcd's error codes, messages and HTTP statuses.

use actix_http::{
    ConnectionType, StatusCode,
    header::{self, HeaderValue},
};

use super::headers::{X_ETCD_INDEX, set_cluster_id};
use crate::{
    actors::mailbox::MailboxError,
    http::{
        context::ConnectionContext,
        json,
        response::{self, ApiResponse},
    },
    service::{
        admission::AdmissionError, error::RequestError, limits::LimitExceeded,
        v2_access::V2AccessError,
    },
    storage::v2_tree::{V2Code, V2StoreError},
};

/// Error codes for invalid requests. The store's codes are in [`V2Code`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum RequestCode {
    /// 201
    PrevValueRequired = 201,
    /// 202
    TtlNaN = 202,
    /// 203
    IndexNaN = 203,
    /// 209
    InvalidField = 209,
    /// 210
    InvalidForm = 210,
    /// 211
    RefreshValue = 211,
    /// 212
    RefreshTtlRequired = 212,
}

/// Any error of the v2 API.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum V2Error {
    /// The request is invalid. It did not reach the store.
    #[error("{code:?}: {cause}")]
    Request {
        /// The code in the response.
        code: RequestCode,
        /// The `cause` in the response.
        cause: String,
    },
    /// The store rejected the request.
    #[error(transparent)]
    Store(#[from] V2StoreError),
    /// The request was not executed, or its outcome is unknown.
    #[error(transparent)]
    Failed(#[from] RequestError),
    /// The quota is exceeded, so the write was not proposed. etcd's v2 API has no quota; the
    /// message comes from its v3 API.
    #[error("etcdserver: mvcc: database space exceeded")]
    OverQuota,
    /// The client lacks permission or sent no credentials.
    #[error("Insufficient credentials")]
    Unauthorized,
    /// This member's data has diverged from the other members', so it serves none of it.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
}

impl From<AdmissionError> for V2Error {
    fn from(error: AdmissionError) -> V2Error {
        match error {
            AdmissionError::NoSpace | AdmissionError::CopiesTooMuch => V2Error::OverQuota,
            AdmissionError::Request(error) => error.into(),
        }
    }
}

impl From<V2AccessError> for V2Error {
    fn from(error: V2AccessError) -> V2Error {
        match error {
            V2AccessError::Unauthorized => V2Error::Unauthorized,
            V2AccessError::Failed(error) => V2Error::Failed(error),
        }
    }
}

impl From<LimitExceeded> for V2Error {
    fn from(error: LimitExceeded) -> V2Error {
        V2Error::Failed(error.into())
    }
}

impl From<MailboxError> for V2Error {
    fn from(error: MailboxError) -> V2Error {
        V2Error::Failed(error.into())
    }
}

impl V2Error {
    /// Returns etcd's error code and message, and the HTTP status.
    pub fn row(&self) -> (u16, &'static str, StatusCode) {
        const RAFT: (u16, &str) = (300, "Raft Internal Error");
        let ((code, text), status) = match self {
            V2Error::Store(error) => match error.code {
                V2Code::KeyNotFound => ((100, "Key not found"), StatusCode::NOT_FOUND),
                V2Code::TestFailed => ((101, "Compare failed"), StatusCode::PRECONDITION_FAILED),
                V2Code::NotFile => ((102, "Not a file"), StatusCode::FORBIDDEN),
                V2Code::NotDir => ((104, "Not a directory"), StatusCode::BAD_REQUEST),
                V2Code::NodeExist => ((105, "Key already exists"), StatusCode::PRECONDITION_FAILED),
                V2Code::RootReadOnly => ((107, "Root is read only"), StatusCode::BAD_REQUEST),
                V2Code::DirNotEmpty => ((108, "Directory not empty"), StatusCode::FORBIDDEN),
                V2Code::NoSpace => (RAFT, StatusCode::INTERNAL_SERVER_ERROR),
                V2Code::EventIndexCleared => (
                    (401, "The event in requested index is outdated and cleared"),
                    StatusCode::BAD_REQUEST,
                ),
            },
            V2Error::Request { code, .. } => {
                let text = match code {
                    RequestCode::PrevValueRequired => "PrevValue is Required in POST form",
                    RequestCode::TtlNaN => "The given TTL in POST form is not a number",
                    RequestCode::IndexNaN => "The given index in POST form is not a number",
                    RequestCode::InvalidField => "Invalid field",
                    RequestCode::InvalidForm => "Invalid POST form",
                    RequestCode::RefreshValue => "Value provided on refresh",
                    RequestCode::RefreshTtlRequired => "A TTL must be provided on refresh",
                };
                ((*code as u16, text), StatusCode::BAD_REQUEST)
            }
            V2Error::Unauthorized => {
                ((110, "The request requires user authentication"), StatusCode::UNAUTHORIZED)
            }
            V2Error::Failed(error) => match error {
                RequestError::TooLarge => ((210, "Invalid POST form"), StatusCode::BAD_REQUEST),
                RequestError::LimitExceeded => (RAFT, StatusCode::TOO_MANY_REQUESTS),
                RequestError::Unsupported(_) => (RAFT, StatusCode::NOT_IMPLEMENTED),
                RequestError::MailboxFull
                | RequestError::NoData
                | RequestError::LearnerNotReady
                | RequestError::Unwritable
                | RequestError::Stopped => (RAFT, StatusCode::SERVICE_UNAVAILABLE),
                // An unknown outcome is never 503, after which a client may repeat a write.
                RequestError::NoLeader
                | RequestError::TimedOut(_)
                | RequestError::Interrupted
                | RequestError::NoSpace => (RAFT, StatusCode::INTERNAL_SERVER_ERROR),
            },
            V2Error::OverQuota | V2Error::Corrupt => (RAFT, StatusCode::INTERNAL_SERVER_ERROR),
        };
        (code, text, status)
    }

    /// Builds the JSON response. The index is the store's for store errors, and 0 otherwise.
    pub fn to_response(&self, api: &ConnectionContext) -> ApiResponse {
        let (code, text, status) = self.row();
        let words;
        let (cause, index) = match self {
            V2Error::Store(error) => (&error.cause[..], error.index.0),
            V2Error::Request { cause, .. } => (cause.as_bytes(), 0),
            _ => {
                words = self.to_string();
                (words.as_bytes(), 0)
            }
        };
        let mut body = Vec::with_capacity(96 + cause.len());
        body.extend_from_slice(br#"{"errorCode":"#);
        json::push_u64(&mut body, u64::from(code));
        body.extend_from_slice(br#","message":"#);
        json::push_string(&mut body, text.as_bytes());
        if !cause.is_empty() {
            body.extend_from_slice(br#","cause":"#);
            json::push_string(&mut body, cause);
        }
        body.extend_from_slice(br#","index":"#);
        json::push_u64(&mut body, index);
        body.extend_from_slice(b"}\n");
        let mut response = response::json(
            status,
            api.budgets.write_responses.track(api.connection(), body.into()),
        );
        set_cluster_id(&mut response, api);
        response::set_number(&mut response, &X_ETCD_INDEX, index);
        match self {
            V2Error::Failed(RequestError::MailboxFull | RequestError::LimitExceeded) => {
                response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
            }
            V2Error::Failed(
                RequestError::Stopped | RequestError::Interrupted | RequestError::Unwritable,
            ) => {
                response.head_mut().set_connection_type(ConnectionType::Close);
            }
            _ => {}
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{service::error::TimeoutCause, types::Revision};

    #[test]
    fn each_error_has_etcds_code_message_and_status() {
        let store = |code| V2Error::from(V2StoreError { code, cause: vec![], index: Revision(7) });
        let request = |code| V2Error::Request { code, cause: String::new() };
        let raft = "Raft Internal Error";
        for (error, code, text, status) in [
            (store(V2Code::KeyNotFound), 100, "Key not found", 404),
            (store(V2Code::TestFailed), 101, "Compare failed", 412),
            (store(V2Code::NotFile), 102, "Not a file", 403),
            (store(V2Code::NotDir), 104, "Not a directory", 400),
            (store(V2Code::NodeExist), 105, "Key already exists", 412),
            (store(V2Code::RootReadOnly), 107, "Root is read only", 400),
            (store(V2Code::DirNotEmpty), 108, "Directory not empty", 403),
            (
                store(V2Code::EventIndexCleared),
                401,
                "The event in requested index is outdated and cleared",
                400,
            ),
            (
                request(RequestCode::PrevValueRequired),
                201,
                "PrevValue is Required in POST form",
                400,
            ),
            (request(RequestCode::TtlNaN), 202, "The given TTL in POST form is not a number", 400),
            (
                request(RequestCode::IndexNaN),
                203,
                "The given index in POST form is not a number",
                400,
            ),
            (request(RequestCode::InvalidField), 209, "Invalid field", 400),
            (request(RequestCode::InvalidForm), 210, "Invalid POST form", 400),
            (request(RequestCode::RefreshValue), 211, "Value provided on refresh", 400),
            (
                request(RequestCode::RefreshTtlRequired),
                212,
                "A TTL must be provided on refresh",
                400,
            ),
            (RequestError::TooLarge.into(), 210, "Invalid POST form", 400),
            (RequestError::MailboxFull.into(), 300, raft, 503),
            (RequestError::LimitExceeded.into(), 300, raft, 429),
            (RequestError::Stopped.into(), 300, raft, 503),
            (RequestError::Interrupted.into(), 300, raft, 500),
            (RequestError::NoLeader.into(), 300, raft, 500),
            (RequestError::TimedOut(TimeoutCause::LeaderLost).into(), 300, raft, 500),
            (V2Error::Corrupt, 300, raft, 500),
            (RequestError::NoSpace.into(), 300, raft, 500),
            (V2Error::OverQuota, 300, raft, 500),
            (store(V2Code::NoSpace), 300, raft, 500),
        ] {
            let expected = (code, text, StatusCode::from_u16(status).expect("a status"));
            assert_eq!(error.row(), expected, "{error:?}");
        }
    }
}
