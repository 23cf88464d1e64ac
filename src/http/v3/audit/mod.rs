//! Writes RPCs to the audit log on completion. The RPC table calls this module for every RPC.
//! [`operations`] describes each request.

use std::any::Any;

use super::{
    RpcHandlers,
    error::RpcError,
    pb::callboardpb::{TrialResponse, TrialState, WriteKeysResponse},
    pb::etcdserverpb::{ResponseHeader, TxnResponse},
};
use crate::{
    audit_log::{AuditEvent, AuditedOperation},
    service::caller::{ABANDONED, RequestContext},
};

mod operations;

/// A request that the audit log can describe.
pub trait Auditable {
    /// Describes the request, omitting values and secrets.
    fn operation(&self) -> AuditedOperation;

    /// Whether this is one of the frequent read-only requests. For these, only rejections are
    /// logged, including those caused by an oversized response.
    fn only_reads(&self) -> bool;
}

/// Logs a unary RPC on completion, or as abandoned if it is dropped first.
pub struct RpcAuditGuard<'a> {
    rpcs: &'a RpcHandlers,
    caller: &'a RequestContext,
    subject: AuditSubject,
    is_finished: bool,
}

/// What to log about a request.
enum AuditSubject {
    /// The operation and the user, determined before the call, because the call may change users.
    Ready(AuditedOperation, String),
    /// A read request, described only if it is rejected.
    Deferred(Box<dyn Auditable>),
}

/// Logs a stream that is rejected after it has started.
pub struct StreamAudit {
    rpcs: RpcHandlers,
    caller: RequestContext,
    operation: AuditedOperation,
    user: String,
}

impl StreamAudit {
    /// Logs the error that ends the stream, if it is a rejection.
    pub fn failed(&self, error: &RpcError) {
        if error.is_rejection() {
            let result = format!("{:?}", error.code());
            self.rpcs.log_event(&self.caller, &self.operation, &self.user, &result, None, None);
        }
    }
}

impl RpcHandlers {
    /// Starts auditing a request. Returns `None` if there is no audit log.
    pub(super) fn audit<'a, R: Auditable + Clone + 'static>(
        &'a self,
        caller: &'a RequestContext,
        request: &R,
    ) -> Option<Box<RpcAuditGuard<'a>>> {
        self.api.monitoring.audit.as_ref()?;
        Some(self.start_audit(caller, Box::new(request.clone())))
    }

    fn start_audit<'a>(
        &'a self,
        caller: &'a RequestContext,
        request: Box<dyn Auditable>,
    ) -> Box<RpcAuditGuard<'a>> {
        let subject = if request.only_reads() {
            AuditSubject::Deferred(request)
        } else {
            AuditSubject::Ready(request.operation(), self.api.name_of(caller))
        };
        Box::new(RpcAuditGuard { rpcs: self, caller, subject, is_finished: false })
    }

    /// Logs the start of a stream: every rejection, and successes if `is_logged` is set for the
    /// operation. Returns a guard that logs a later rejection.
    pub(super) fn audit_stream<A>(
        &self,
        caller: &RequestContext,
        called: &Result<A, RpcError>,
        operation: impl FnOnce() -> AuditedOperation,
    ) -> Option<Box<StreamAudit>> {
        self.api.monitoring.audit.as_ref()?;
        if let Err(error) = called {
            self.audit_rejection(caller, error, operation);
            return None;
        }
        let (operation, user) = (operation(), self.api.name_of(caller));
        if operation.is_logged {
            self.log_event(caller, &operation, &user, "ok", None, None);
        }
        Some(Box::new(StreamAudit { rpcs: self.clone(), caller: caller.clone(), operation, user }))
    }

    /// Logs `error` if it is a rejection.
    fn audit_rejection(
        &self,
        caller: &RequestContext,
        error: &RpcError,
        operation: impl FnOnce() -> AuditedOperation,
    ) {
        if !error.is_rejection() {
            return;
        }
        let result = format!("{:?}", error.code());
        self.log_event(caller, &operation(), &self.api.name_of(caller), &result, None, None);
    }

    /// Logs the rejection of a single watch on a stream that stays open. `/kv` logs its own
    /// requests.
    pub(super) fn audit_rejected_watch(
        &self,
        caller: &RequestContext,
        error: &RpcError,
        operation: impl FnOnce() -> AuditedOperation,
    ) {
        if self.api.monitoring.audit.is_some() && caller.api != "kv" {
            self.audit_rejection(caller, error, operation);
        }
    }

    fn log_event(
        &self,
        caller: &RequestContext,
        operation: &AuditedOperation,
        user: &str,
        result: &str,
        revision: Option<u64>,
        succeeded: Option<bool>,
    ) {
        if let Some(log) = &self.api.monitoring.audit {
            let event = caller.audit_event(operation);
            log.record(&AuditEvent { user, succeeded, result, revision, ..event });
        }
    }
}

impl RpcAuditGuard<'_> {
    /// Logs that the RPC succeeded.
    pub fn succeeded(&mut self, header: Option<ResponseHeader>, response: &dyn Any) {
        if let AuditSubject::Ready(operation, user) = &self.subject {
            self.is_finished = true;
            if operation.is_logged {
                let succeeded = response.downcast_ref::<TxnResponse>().map(|txn| txn.succeeded);
                let of_batch = response.downcast_ref::<WriteKeysResponse>().map(|it| it.succeeded);
                let succeeded = succeeded.or(of_batch).filter(|_| operation.op == "txn");
                let of_trial = response.downcast_ref::<TrialResponse>();
                let is_open = of_trial.map(|it| it.state() != TrialState::Unknown);
                let succeeded = succeeded.or(is_open.filter(|_| operation.op == "trial-open"));
                let revision = header.map(|header| header.revision as u64);
                self.rpcs.log_event(self.caller, operation, user, "ok", revision, succeeded);
            }
        }
    }

    /// Logs that the RPC failed, unless its outcome has already been logged.
    pub fn failed(&mut self, error: &RpcError) {
        if std::mem::replace(&mut self.is_finished, true) {
            return;
        }
        match &self.subject {
            AuditSubject::Ready(operation, user) if operation.is_logged || error.is_rejection() => {
                let result = format!("{:?}", error.code());
                self.rpcs.log_event(self.caller, operation, user, &result, None, None);
            }
            AuditSubject::Ready(..) => {}
            AuditSubject::Deferred(request) => {
                self.rpcs.audit_rejection(self.caller, error, || request.operation());
            }
        }
    }
}

impl Drop for RpcAuditGuard<'_> {
    fn drop(&mut self) {
        if let (AuditSubject::Ready(operation, user), false) = (&self.subject, self.is_finished)
            && operation.is_logged
        {
            self.rpcs.log_event(self.caller, operation, user, ABANDONED, None, None);
        }
    }
}
