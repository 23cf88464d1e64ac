//! One of the two clusters in a migration. Requests are retried until it responds, because either
//! cluster may be temporarily unavailable.

use std::{
    cell::{Cell, OnceCell},
    time::Duration,
};

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            Rpc,
            etcdserverpb::{AlarmMember, AlarmType, RangeRequest},
        },
        client::{Client, Credentials},
        server_error::ServerErrorKind,
    },
    settings::GlobalArgs,
};
use callboard_common::cluster::MIGRATION_ALARM_MEMBERS;
use tokio::time::sleep;
use tonic::Code;

use crate::engine::{
    contract::{Access, Error, Identity},
    position::POSITION_KEY,
};

/// How long to wait for a response.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before retrying a request.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The member ID in the alarm of each phase that blocks writes. No member has them, so members keep
/// serving watches.
pub const ALARM_MEMBERS: [(Access, u64); 3] = [
    (Access::Switching, MIGRATION_ALARM_MEMBERS[0]),
    (Access::Switched, MIGRATION_ALARM_MEMBERS[1]),
    (Access::Finished, MIGRATION_ALARM_MEMBERS[2]),
];

/// A v3 client for one of the two clusters, which retries requests and reports outages.
pub struct V3Cluster<'a> {
    context: &'a Context,
    settings: &'a GlobalArgs,
    first_client: &'a Client,
    /// The client with the credentials of [`Cluster::prepare_login`].
    next_client: OnceCell<Client>,
    uses_next_client: Cell<bool>,
    /// Its name and, once it is connected, its ID.
    pub identity: Identity,
    /// Whether the cluster runs Callboard rather than etcd.
    pub is_callboard: bool,
    /// The major and minor version that the cluster reports.
    pub version: (u32, u32),
    /// Whether a watch has failed to get its events in whole responses.
    pub needs_fragments: Cell<bool>,
    /// Whether the user has been told that the cluster is unresponsive.
    is_unresponsive: Cell<bool>,
}

impl<'a> V3Cluster<'a> {
    /// Creates a handle without connecting. `settings` are those of `client`.
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        settings: &'a GlobalArgs,
    ) -> V3Cluster<'a> {
        V3Cluster {
            context,
            settings,
            first_client: client,
            next_client: OnceCell::new(),
            uses_next_client: Cell::new(false),
            identity: Identity {
                name: client.endpoints().join(","),
                id: String::new(),
                is_blockable: true,
            },
            is_callboard: false,
            version: (0, 0),
            needs_fragments: Cell::new(false),
            is_unresponsive: Cell::new(false),
        }
    }

    /// Returns the connection settings.
    pub fn settings(&self) -> &GlobalArgs {
        self.settings
    }

    pub fn client(&self) -> &Client {
        self.next_client.get().filter(|_| self.uses_next_client.get()).unwrap_or(self.first_client)
    }

    /// Returns the cluster's name for messages.
    pub fn name(&self) -> String {
        self.identity.name.clone()
    }

    /// Sets the credentials to use once the cluster no longer accepts the first ones.
    pub fn prepare_login(&self, credentials: Credentials) -> Result<(), RpcError> {
        let endpoints = self.first_client.endpoints().to_vec();
        _ = self.next_client.set(Client::new(self.settings, endpoints, Some(credentials))?);
        Ok(())
    }

    /// Sends a request after which only `credentials` are accepted, and uses them from then on.
    pub async fn call_and_log_in<R: Rpc>(
        &self,
        request: R,
        credentials: Credentials,
    ) -> Result<(), RpcError> {
        self.prepare_login(credentials)?;
        self.call(request).await?;
        self.uses_next_client.set(true);
        Ok(())
    }

    /// Sends a request once.
    pub async fn try_call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        let mut response = self.client().call(request.clone(), CALL_TIMEOUT).await;
        // The request of `call_and_log_in` may have been applied before its response arrives.
        let is_logged_out = |error: &RpcError| {
            matches!(error, RpcError::Login { .. }) || error.is(ServerErrorKind::NoUser)
        };
        if self.next_client.get().is_some() && response.as_ref().is_err_and(is_logged_out) {
            self.uses_next_client.set(true);
            response = self.client().call(request, CALL_TIMEOUT).await;
        }
        self.note_outcome(&response);
        response
    }

    /// Retries a request until it gets a response. The request must be idempotent.
    pub async fn call<R: Rpc>(&self, request: R) -> Result<R::Response, RpcError> {
        loop {
            match self.try_call(request.clone()).await {
                Err(error) if is_temporary(&error) => sleep(RETRY_DELAY).await,
                response => return response,
            }
        }
    }

    /// Reports once that the cluster is unresponsive, and switches to the next endpoint.
    pub fn note_failure(&self, error: &RpcError) {
        let endpoint = self.client().current_endpoint().to_owned();
        if !self.is_unresponsive.replace(true) {
            self.context.note(format_args!("request to {endpoint} failed: {error}; retrying"));
        }
        self.client().leave(&endpoint);
    }

    /// Reports when the cluster stops or resumes responding.
    pub fn note_outcome<T>(&self, outcome: &Result<T, RpcError>) {
        match outcome {
            Err(error) if is_temporary(error) => self.note_failure(error),
            _ if self.is_unresponsive.replace(false) => {
                let endpoint = self.client().current_endpoint();
                self.context.note(format_args!("{endpoint} is responding again"));
            }
            _ => {}
        }
    }

    /// Returns the error for a request that got no response within `after`.
    pub fn timed_out(&self, after: Duration) -> RpcError {
        RpcError::no_response(self.client().current_endpoint(), after)
    }

    pub async fn revision(&self) -> Result<i64, RpcError> {
        let response = self.call(RangeRequest { key: POSITION_KEY, ..Default::default() }).await?;
        Ok(response.header.unwrap_or_default().revision)
    }
}

/// Returns the effect of a cluster's alarms.
pub fn access_of(alarms: &[AlarmMember]) -> Access {
    let effect = |alarm: &AlarmMember| match alarm.alarm() {
        AlarmType::Corrupt => ALARM_MEMBERS
            .iter()
            .find(|it| it.1 == alarm.member_id)
            .map_or(Access::Corrupt, |it| it.0),
        AlarmType::Nospace => Access::Full,
        AlarmType::None => Access::Accepted,
    };
    alarms.iter().map(effect).max().unwrap_or(Access::Accepted)
}

/// Whether the same request may succeed later or on another member.
fn is_temporary(error: &RpcError) -> bool {
    // etcd gives no code to timeouts in the Alarm RPC of 3.4, nor to those of Raft and the lessor.
    let is_unclassified = error.code() == Some(Code::Unknown)
        && matches!(error.server_error(), None | Some(ServerErrorKind::NoLeader));
    error.is_temporary() || is_unclassified
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Error {
        match error.server_error() {
            _ if is_temporary(&error) => Error::Unavailable,
            Some(ServerErrorKind::Compacted) => Error::Compacted,
            Some(ServerErrorKind::LeaseNotFound) => Error::LeaseNotFound,
            Some(ServerErrorKind::RequestTooLarge | ServerErrorKind::AboveReceiveLimit) => {
                Error::TooLarge
            }
            Some(ServerErrorKind::TooManyOperations) => Error::TooManyOperations,
            _ => CommandError::from(error).into(),
        }
    }
}

impl From<CommandError> for Error {
    fn from(error: CommandError) -> Error {
        match error.server_error {
            Some(ServerErrorKind::Corrupt) => Error::Blocked,
            _ => Error::Failed(error.explanation.unwrap_or(error.message)),
        }
    }
}

impl From<Error> for CommandError {
    fn from(error: Error) -> CommandError {
        let Error::Failed(text) = error else {
            return CommandError::failure(format!("a request failed ({error:?}); try again"));
        };
        let message = text.lines().next().unwrap_or_default().to_owned();
        CommandError { explanation: Some(text), ..CommandError::failure(message) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_without_a_code_are_retried() {
        for (message, expected) in [
            ("etcdserver: request timed out", true),
            ("etcdserver: request timed out, possibly due to previous leader failure", true),
            ("etcdserver: no leader", true),
            ("etcdserver: too many requests", true),
            ("raft proposal dropped", true),
            ("not a primary lessor", true),
            ("auth: permission denied", false),
            ("auth: user name is empty", false),
        ] {
            let (endpoint, message) = (String::new(), message.to_owned());
            let error = RpcError::Rejected { endpoint, code: Code::Unknown, message, denial: None };
            assert_eq!(is_temporary(&error), expected, "{error}");
        }
    }
}
