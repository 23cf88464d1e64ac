//! `Maintenance.HashKV` returns the same hash that etcd computes for the same history, so the two
//! can be compared. `Maintenance.Hash` returns a hash of the entire replicated state.

use std::sync::Arc;

use super::{
    RpcHandlers,
    error::RpcError,
    pb::etcdserverpb::{HashKvRequest, HashKvResponse, HashRequest, HashResponse},
};
use crate::{
    service::{access::Confirm, caller::RequestContext, jobs::JOBS},
    storage::{
        etcd_db,
        mvcc::{State, codec},
        v3::{self, V3Error},
    },
    types::Revision,
};

/// The name of etcd's table, which is the first input to the hash.
const TABLE: &[u8] = b"key";
/// Rows are collected up to this size, because the checksum is several times faster on long inputs.
const HASHED_BYTES_MIN: usize = 32 << 10;

/// Returns the hash of all rows up to a revision, and that revision. 0 means the current one.
pub fn hash_kv(state: &State, revision: i64) -> Result<(u32, i64), V3Error> {
    let mut crc = crc32c::crc32c(TABLE);
    let mut bytes = Vec::new();
    let at = v3::revisions(state, revision, |row| {
        etcd_db::push_key(&mut bytes, &row);
        etcd_db::push_value(&mut bytes, &row);
        if bytes.len() >= HASHED_BYTES_MIN {
            crc = crc32c::crc32c_append(crc, &bytes);
            bytes.clear();
        }
    })?;
    Ok((crc32c::crc32c_append(crc, &bytes), at))
}

impl RpcHandlers {
    /// Returns the hash of the keyspace up to a revision.
    pub async fn hash_kv(
        &self,
        caller: &RequestContext,
        request: HashKvRequest,
    ) -> Result<HashKvResponse, RpcError> {
        self.api.require_root(caller, Confirm::Briefly).await?;
        let requested_revision = request.revision;
        let seconds = self.api.monitoring.metrics.hash_kv_seconds.clone();
        let (revision, compacted, hash_result) = self
            .run_in_background(move |state| {
                let hash_result =
                    seconds.observe_closure_duration(|| hash_kv(state, requested_revision));
                (state.revision, state.compacted, hash_result)
            })
            .await?;
        let (hash, hash_revision) = hash_result?;
        let compact_revision = if compacted == Revision(0) { -1 } else { compacted.0 as i64 };
        let header = self.header(revision);
        Ok(HashKvResponse { header, hash, compact_revision, hash_revision })
    }

    /// Returns a hash of the replicated state. It differs from etcd's, which hashes its database
    /// file.
    pub async fn hash(
        &self,
        caller: &RequestContext,
        _request: HashRequest,
    ) -> Result<HashResponse, RpcError> {
        self.api.require_root(caller, Confirm::Briefly).await?;
        let seconds = self.api.monitoring.metrics.hash_seconds.clone();
        let hash = move |state: &State| {
            (state.revision, seconds.observe_closure_duration(|| codec::digest(state)))
        };
        let (revision, hash) = self.run_in_background(hash).await?;
        Ok(HashResponse { header: self.header(revision), hash })
    }

    /// Runs `task` with the published state on the blocking pool.
    pub(super) async fn run_in_background<T: Send + 'static>(
        &self,
        task: impl FnOnce(&State) -> T + Send + 'static,
    ) -> Result<T, RpcError> {
        let published = Arc::clone(&self.api.published);
        Ok(JOBS
            .state_scans
            .run(self.api.connection(), move || task(&published.state.load_full()))
            .await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{KeyRange, V3Command, V3DeleteRange, V3Op, V3Put, V3RequestOp, V3Txn},
        types::{LeaseId, Term, UnixNanos},
    };

    fn put(key: &str, value: &str, lease: i64) -> V3Put {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        V3Put { key, value, lease: LeaseId(lease), ..V3Put::default() }
    }

    fn delete(key: &str, end: &str) -> V3DeleteRange {
        let keys = KeyRange { key: key.to_owned().into(), range_end: end.to_owned().into() };
        V3DeleteRange { keys, prev_kv: false }
    }

    fn txn(success: Vec<V3RequestOp>) -> V3Op {
        V3Op::Txn(V3Txn { success, ..V3Txn::default() })
    }

    /// Revisions and their expected hashes; 0 is the current revision.
    type ExpectedHashes = &'static [(i64, u32)];

    /// These are the hashes that etcd 3.4.23 and 3.5.1 returned for this history.
    #[test]
    fn hashes_equal_those_of_etcd() {
        let op_put = |key: &str, value: &str| V3RequestOp::Put(put(key, value, 0));
        let hashes: [(Vec<V3Op>, ExpectedHashes); 9] = [
            (vec![V3Op::LeaseGrant { id: LeaseId(77), ttl: 600 }], &[(0, 1_084_519_789)]),
            (
                vec![
                    V3Op::Put(put("a", "1", 0)),
                    V3Op::Put(put("b", "2", 77)),
                    txn(vec![op_put("c", "x"), op_put("a", "3"), op_put("d", "")]),
                    V3Op::DeleteRange(delete("a", "")),
                ],
                &[(0, 354_086_771), (2, 2_587_454_935), (4, 2_343_686_344), (5, 354_086_771)],
            ),
            (
                vec![
                    V3Op::Put(put("a", "again", 0)),
                    txn(vec![op_put("e", "1"), V3RequestOp::DeleteRange(delete("c", "e"))]),
                ],
                &[(0, 282_128_548)],
            ),
            (
                vec![V3Op::Compact { revision: 4 }],
                &[(0, 3_857_393_126), (5, 3_437_353_510), (6, 1_186_511_731)],
            ),
            (vec![V3Op::Compact { revision: 5 }], &[(0, 2_110_287_371), (6, 156_860_864)]),
            (vec![V3Op::LeaseRevoke { id: LeaseId(77) }], &[(0, 383_078_847), (7, 2_110_287_371)]),
            (vec![V3Op::DeleteRange(delete("a", "z"))], &[(0, 2_987_507_641), (8, 383_078_847)]),
            (vec![V3Op::Compact { revision: 8 }], &[(0, 26_924_697)]),
            (vec![V3Op::Put(put("z", "z", 0))], &[(0, 3_109_886_456)]),
        ];
        let mut state = State::new(Vec::new());
        let apply = |state: &mut State, op: V3Op| {
            let command = V3Command { caller: None, op };
            v3::apply(state, Term(1), UnixNanos(1), &command)
                .applied
                .result
                .expect("it is applied");
        };
        for (ops, expected) in hashes {
            for op in ops {
                apply(&mut state, op);
            }
            for &(revision, hash) in expected {
                let at = if revision == 0 { state.revision.0 as i64 } else { revision };
                assert_eq!(hash_kv(&state, revision), Ok((hash, at)), "now {}", state.revision);
            }
        }
        apply(&mut state, V3Op::Compact { revision: 10 });
        state.free_compacted(100);
        assert_eq!(hash_kv(&state, 0), Ok((418_945_243, 10)));
        assert_eq!(hash_kv(&state, 9), Err(V3Error::Compacted));
        assert_eq!(hash_kv(&state, 11), Err(V3Error::FutureRevision));
    }
}
