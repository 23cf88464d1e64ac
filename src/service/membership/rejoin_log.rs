//! Reports each step of an automatic rejoin in the log, the audit log and the metrics.

use std::net::SocketAddr;

use crate::{
    audit_log::{AuditEvent, AuditLog, AuditedOperation},
    clock::wall_clock,
    metrics::{Metrics, RejoinEvent},
    types::MemberId,
};

/// The rejoin whose steps are reported, and where they go.
#[derive(Clone, Copy)]
pub struct RejoinLog<'a> {
    pub metrics: &'a Metrics,
    /// The audit log, if it is enabled.
    pub audit: Option<&'a AuditLog>,
    /// The name of the member that is being replaced.
    pub name: &'a str,
    /// Its old ID.
    pub member: MemberId,
    /// Its new ID, once that is known.
    pub successor: Option<MemberId>,
    /// The address of the request, on the leader.
    pub remote: Option<SocketAddr>,
}

impl RejoinLog<'_> {
    /// Reports a step. `reason` explains a request or a rejection.
    pub fn report(&self, event: RejoinEvent, reason: Option<&str>) {
        let message = match event {
            RejoinEvent::Requested => "asking the leader to replace this member",
            RejoinEvent::Rejected => "the member cannot be replaced at this time",
            RejoinEvent::Agreed => "the leader has agreed to replace the member",
            RejoinEvent::Removed => "removed the member's old ID",
            RejoinEvent::Added => "added the member's new ID as a learner",
            RejoinEvent::MovedAside => "moved the old files into the `corrupt` subdirectories",
            RejoinEvent::Joined => "joining as a learner under a new ID",
            RejoinEvent::Promoted => "this member is a voter again",
        };
        let (step, name) = (event.name(), self.name);
        let member = format!("{:x}", self.member);
        let successor = self.successor.map(|id| format!("{id:x}"));
        tracing::warn!(step, name, member, successor, reason, "automatic rejoin: {message}");
        self.metrics.rejoin.count(event);

        let Some(audit) = self.audit else { return };
        let mut operation = AuditedOperation::of("member-rejoin")
            .details("step", step)
            .details("name", name)
            .details("member", member);
        for (field, value) in [("successor", successor.as_deref()), ("reason", reason)] {
            if let Some(value) = value {
                operation = operation.details(field, value);
            }
        }
        audit.record(&AuditEvent {
            time: wall_clock(),
            api: "peer",
            remote: self.remote,
            operation: &operation,
            result: if event == RejoinEvent::Rejected { "rejected" } else { "ok" },
            ..AuditEvent::default()
        });
    }
}
