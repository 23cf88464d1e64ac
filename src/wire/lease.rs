//! The v3 lease requests that members send to the leader, and its responses. Only the leader knows
//! the remaining TTLs.
//!
//! These messages bypass the log. A request is retried if no response arrives.

use super::pack::{MsgpackError, MsgpackReader, put_array, put_int, put_uint};
use crate::types::LeaseId;

/// The maximum number of requests per frame.
pub const LEASE_REQUESTS_MAX: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseRequest {
    Renew(LeaseId),
    /// Return the remaining TTL.
    TimeToLive(LeaseId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    /// The lease never existed or has ended.
    NotFound,
    /// The lease exists.
    Active {
        /// Its granted TTL, in seconds.
        granted: u64,
        /// Its remaining TTL, in seconds.
        left: u64,
    },
}

/// Requests to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseRequestBatch {
    /// The batch number, echoed in the response.
    pub number: u64,
    /// The requests, at most [`LEASE_REQUESTS_MAX`].
    pub requests: Vec<LeaseRequest>,
}

/// The leader's responses to a batch of requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseResponseBatch {
    pub number: u64,
    /// One response for each request, in order. Empty if the responding member is not the leader.
    pub states: Vec<LeaseState>,
}

impl LeaseRequestBatch {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_array(out, 2);
        put_uint(out, self.number);
        put_array(out, self.requests.len());
        for request in &self.requests {
            let (kind, id) = match request {
                LeaseRequest::Renew(id) => (0, id),
                LeaseRequest::TimeToLive(id) => (1, id),
            };
            put_array(out, 2);
            put_uint(out, kind);
            put_int(out, id.0);
        }
    }

    pub(super) fn decode(reader: &mut MsgpackReader) -> Result<LeaseRequestBatch, MsgpackError> {
        reader.record("lease requests", 2)?;
        let number = reader.uint("number")?;
        let count = reader.count("lease requests", 3, LEASE_REQUESTS_MAX)?;
        let mut requests = Vec::with_capacity(count);
        for _ in 0..count {
            reader.record("lease request", 2)?;
            let kind = reader.uint("kind of request")?;
            let id = LeaseId(reader.int("lease id")?);
            requests.push(match kind {
                0 => LeaseRequest::Renew(id),
                1 => LeaseRequest::TimeToLive(id),
                _ => return Err(MsgpackError::Range { what: "kind of request" }),
            });
        }
        Ok(LeaseRequestBatch { number, requests })
    }
}

impl LeaseResponseBatch {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_array(out, 2);
        put_uint(out, self.number);
        put_array(out, self.states.len());
        for state in &self.states {
            let (granted, left) = match *state {
                LeaseState::NotFound => (0, 0),
                LeaseState::Active { granted, left } => (granted, left),
            };
            put_array(out, 2);
            put_uint(out, granted);
            put_uint(out, left);
        }
    }

    pub(super) fn decode(reader: &mut MsgpackReader) -> Result<LeaseResponseBatch, MsgpackError> {
        reader.record("lease states", 2)?;
        let number = reader.uint("number")?;
        let count = reader.count("lease states", 3, LEASE_REQUESTS_MAX)?;
        let mut states = Vec::with_capacity(count);
        for _ in 0..count {
            reader.record("lease state", 2)?;
            let (granted, left) = (reader.uint("granted")?, reader.uint("left")?);
            states.push(match granted {
                0 => LeaseState::NotFound,
                granted => LeaseState::Active { granted, left },
            });
        }
        Ok(LeaseResponseBatch { number, states })
    }
}
