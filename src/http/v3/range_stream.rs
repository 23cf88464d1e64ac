//! `RangeStream`: a range response sent in chunks. All chunks are read from one immutable state, so
//! they have the same revision. Merging them yields the equivalent Range response.

use std::sync::Arc;

use futures_util::stream;
use tokio::task;

use super::{
    ResponseStream, RpcHandlers, check, convert,
    error::{Code, RpcError},
    kv::header_at,
    pb::{
        KeyValue,
        etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader},
    },
};
use crate::{
    command::V3Range,
    service::{
        access::{Access, Confirm},
        caller::RequestContext,
    },
    storage::{
        mvcc::{State, record::KeyRecord},
        v3,
    },
    types::Revision,
};

const SORT_UNSUPPORTED: RpcError =
    RpcError::new(Code::Unimplemented, "RangeStream does not support custom sort orders");
const FILTERS_UNSUPPORTED: RpcError =
    RpcError::new(Code::Unimplemented, "RangeStream does not support revision filters");

/// Chunk size limits, in bytes and in keys. Chunks are quick to build, and a slow client keeps only
/// one or two in memory.
const CHUNK_BYTES: usize = 1 << 19;
const CHUNK_KEYS: usize = 1_000;

impl RpcHandlers {
    /// Reads a range of keys, and streams it in chunks.
    pub async fn range_stream(
        &self,
        caller: &RequestContext,
        request: RangeRequest,
    ) -> Result<ResponseStream<RangeStreamResponse>, RpcError> {
        check::range(&request)?;
        let serializable = request.serializable;
        let query = convert::range(request);
        if !v3::in_key_order(&query) {
            return Err(SORT_UNSUPPORTED);
        }
        if v3::has_filters(&query) {
            return Err(FILTERS_UNSUPPORTED);
        }
        let authorize = |query: &V3Range| self.api.authorize_read(caller, &query.keys);
        if !serializable {
            self.api.wait_until_readable(caller).await?;
        }
        let header = self.header(Revision(0));
        let revisions_back = |state: &State, query: &V3Range, (): &()| match query.revision {
            ..=0 => 0,
            revision => state.revision.0.saturating_sub(revision as u64) as usize,
        };
        let begin = move |state: &Arc<State>, query: &V3Range, (): &()| {
            RangeCursor::begin(Arc::clone(state), query, header_at(header, state))
        };
        let user = self.api.require_watch(caller, &query.keys, Confirm::IfPossible).await?;
        let authorization = self.api.stream_authorization(user, Access::Read(query.keys.clone()));
        let read = self.api.run_read(
            caller,
            self.api.connection(),
            query,
            authorize,
            revisions_back,
            begin,
        );
        let cursor = read.await?.message;
        Ok(Box::pin(stream::unfold(Some((authorization, cursor)), |cursor| async {
            let (authorization, mut cursor) = cursor?;
            if cursor.sent > 0 {
                task::yield_now().await; // let other clients of this thread run
            }
            if let Err(error) = authorization.recheck().map_err(RpcError::from) {
                return Some((Err(error), None));
            }
            let (chunk, is_last) = cursor.next_chunk(CHUNK_BYTES, CHUNK_KEYS);
            let response = RangeStreamResponse { range_response: Some(chunk) };
            Some((Ok(response), (!is_last).then_some((authorization, cursor))))
        })))
    }
}

/// A position in a range that is being sent.
struct RangeCursor {
    state: Arc<State>,
    range: v3::RangeAtRevision,
    header: Option<ResponseHeader>,
    keys_only: bool,
    count_only: bool,
    /// The last key that was sent.
    last: Option<KeyRecord>,
    sent: usize,
    limit: usize,
}

impl RangeCursor {
    fn begin(
        state: Arc<State>,
        query: &V3Range,
        header: Option<ResponseHeader>,
    ) -> Result<RangeCursor, v3::V3Error> {
        let at = v3::revision_of(&state, query.revision)?;
        Ok(RangeCursor {
            range: v3::RangeAtRevision::new(&state, &query.keys, at),
            state,
            header,
            keys_only: query.keys_only,
            count_only: query.count_only,
            last: None,
            sent: 0,
            limit: v3::limit_of(query),
        })
    }

    /// Returns the next keys (at least one, if any remain) and whether this is the last chunk. Only
    /// the last chunk has the header, the count and `more`.
    fn next_chunk(&mut self, bytes_max: usize, keys_max: usize) -> (RangeResponse, bool) {
        let mut chunk = RangeResponse::default();
        let mut more = false;
        if !self.count_only {
            let after = self.last.as_ref().map(KeyRecord::key);
            let mut keys = self.range.iter(&self.state, after).peekable();
            let keys_max = keys_max.min(self.limit - self.sent);
            let (mut bytes, mut last) = (0, None);
            while chunk.kvs.len() < keys_max
                && bytes < bytes_max
                && let Some(record) = keys.next()
            {
                bytes += if self.keys_only { record.key().len() } else { record.len() };
                let to_key_value =
                    if self.keys_only { KeyValue::KeyOnly } else { KeyValue::Stored };
                chunk.kvs.push(to_key_value(record.clone()));
                last = Some(record.clone());
            }
            more = keys.peek().is_some();
            self.sent += chunk.kvs.len();
            self.last = last;
        }
        let is_last = !more || self.sent == self.limit;
        if is_last {
            chunk.header = self.header.take();
            chunk.more = more;
            chunk.count = self.range.count(&self.state) as i64;
        }
        (chunk, is_last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::{Command, KeyRange, Proposal, ProposalId, V3Command, V3DeleteRange, V3Op, V3Put},
        types::{MemberId, Term, UnixNanos},
    };

    fn apply(state: &mut State, op: V3Op) {
        let proposal = Proposal {
            id: ProposalId(1),
            member: MemberId(1),
            time: UnixNanos(1),
            command: Command::V3(V3Command { caller: None, op }),
        };
        state.apply(state.applied_index.next(), Term(1), Some(&proposal));
    }

    /// A state with ten keys, half of them deleted. Each key and its value total ten bytes.
    fn state() -> Arc<State> {
        let mut state = State::new(Vec::new());
        for number in 0..10 {
            let (key, value) = (format!("k{number}").into(), "12345678".into());
            apply(&mut state, V3Op::Put(V3Put { key, value, ..V3Put::default() }));
        }
        let keys = KeyRange { key: "k5".into(), range_end: "z".into() };
        apply(&mut state, V3Op::DeleteRange(V3DeleteRange { keys, prev_kv: false }));
        Arc::new(state)
    }

    fn full_range() -> V3Range {
        let keys = KeyRange { key: "k".into(), range_end: "l".into() };
        V3Range { keys, ..V3Range::default() }
    }

    /// Chunks of any size merge into the range response, and none exceeds its limits.
    #[test]
    fn merged_chunks_are_the_range() {
        let state = state();
        for query in [
            full_range(),
            V3Range { revision: 11, ..full_range() },
            V3Range { revision: 11, limit: 1, ..full_range() },
            V3Range { revision: 11, limit: 9, ..full_range() },
            V3Range { revision: 11, limit: 10, ..full_range() },
            V3Range { revision: 11, limit: -1, keys_only: true, ..full_range() },
            V3Range { limit: 4, ..full_range() },
            V3Range { limit: 5, ..full_range() },
            V3Range { count_only: true, limit: 2, ..full_range() },
            V3Range { revision: 1, ..full_range() },
            V3Range { keys: KeyRange::one("k3"), ..full_range() },
            V3Range { keys: KeyRange::one("none"), ..full_range() },
        ] {
            let header = Some(ResponseHeader { revision: 12, ..ResponseHeader::default() });
            let response = v3::range(&state, &query).unwrap();
            let expected = convert::range_response(header, response);
            for (bytes_max, keys_max) in [(1, 100), (25, 100), (1_000, 3), (1_000, 1), (1_000, 100)]
            {
                let mut cursor = RangeCursor::begin(Arc::clone(&state), &query, header).unwrap();
                let mut merged = RangeResponse::default();
                loop {
                    let (chunk, is_last) = cursor.next_chunk(bytes_max, keys_max);
                    let key_bytes = if query.keys_only { 2 } else { 10 };
                    let bytes = chunk.kvs.len() * key_bytes;
                    assert!(chunk.kvs.len() <= keys_max && bytes < bytes_max + key_bytes);
                    assert!(is_last || !chunk.kvs.is_empty(), "a chunk of nothing");
                    assert_eq!(chunk.header.is_some(), is_last);
                    assert!(is_last || (chunk.count == 0 && !chunk.more));
                    merged.kvs.extend(chunk.kvs);
                    (merged.header, merged.more, merged.count) =
                        (chunk.header, chunk.more, chunk.count);
                    if is_last {
                        break;
                    }
                }
                assert_eq!(merged, expected, "{query:?} in chunks of {bytes_max}, {keys_max}");
            }
        }
        let bad = V3Range { revision: 99, ..full_range() };
        assert!(RangeCursor::begin(state, &bad, None).is_err());
    }
}
