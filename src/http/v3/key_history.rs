//! `History.Changes`, `Differences` and `PurgedKeys`: the past of a key or prefix, including the
//! kept versions. These RPCs are a Callboard extension.

use std::sync::Arc;

use bytes::Bytes;
use callboard_common::{activity::encode_key, error_messages::PARTLY_KNOWN};
use prost::Message as _;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    kv::header_at,
    pb::{
        KeyValue, KeyValueMessage,
        callboardpb::{
            ChangesRequest, ChangesResponse, DifferencesRequest, DifferencesResponse, KeyChange,
            KeyDifference, PurgedKeysRequest, PurgedKeysResponse,
        },
    },
};
use crate::{
    command::KeyRange,
    service::{
        access::Confirm,
        caller::RequestContext,
        changes::{self, ChangePage, ChangeQuery, LIMIT_DEFAULT, PAGE_BYTES, page_cost},
        reads::WithPermit,
    },
    storage::{
        mvcc::State,
        v3::{self, Comparison, Difference, Selection, UnknownState, V3Error},
    },
    types::Revision,
};

/// The maximum number of keys that an error names.
const NAMED_MAX: usize = 20;

impl RpcHandlers {
    /// Lists changes, newest first.
    pub async fn changes(
        &self,
        caller: &RequestContext,
        request: ChangesRequest,
    ) -> Result<WithPermit<ChangesResponse>, RpcError> {
        let query = ChangeQuery {
            keys: Selection { key: request.key, is_prefix: request.prefix },
            limit: request.limit,
            before: (request.before_revision, request.before_position),
            wants_previous: request.prev_kv,
            only_if_tracked: request.only_if_tracked,
        };
        let (serializable, connection) = (request.serializable, self.api.connection());
        let respond = |page: ChangePage| (page.revision, changes_response(page));
        let WithPermit { message: (revision, response), permit } =
            self.api.read_changes(caller, connection, query, serializable, respond).await?;
        let message = ChangesResponse { header: self.header(revision), ..response };
        Ok(WithPermit { message, permit })
    }

    /// Compares tracked keys at two revisions, which may have been compacted.
    pub async fn differences(
        &self,
        caller: &RequestContext,
        request: DifferencesRequest,
    ) -> Result<WithPermit<DifferencesResponse>, RpcError> {
        let keys = selection(request.key.clone(), request.prefix)?;
        self.api.read_index().await?;
        let header = self.header(Revision(0));
        let read = move |state: &Arc<State>, keys: &Selection, (): &()| {
            let revisions = [request.from_revision, request.to_revision]
                .map(|it| if it > 0 { Revision(it as u64) } else { state.revision });
            if revisions.iter().any(|revision| *revision > state.revision) {
                return Err(V3Error::FutureRevision);
            }
            let page = page_of_differences(state, keys, revisions, &request);
            Ok(page
                .map(|page| DifferencesResponse { header: header_at(header, state), ..page })
                .map_err(|cause| explain(cause, keys, revisions[0].min(revisions[1]))))
        };
        let authorize = |keys: &Selection| self.api.authorize_read(caller, &keys.range());
        let cost = |state: &State, _: &Selection, (): &()| page_cost(state);
        let page =
            self.api.run_read(caller, self.api.connection(), keys, authorize, cost, read).await?;
        Ok(WithPermit { message: page.message?, permit: page.permit })
    }

    /// Selects the keys whose values at a revision may have been purged.
    pub async fn purged_keys(
        &self,
        caller: &RequestContext,
        PurgedKeysRequest { mut keys, revision }: PurgedKeysRequest,
    ) -> Result<PurgedKeysResponse, RpcError> {
        if keys.is_empty() {
            return Err(RpcError::EmptyKey);
        }
        if keys.len() > LIMIT_DEFAULT {
            return Err(RpcError::TooManyOps);
        }
        self.api.read_index().await?;
        let may_read = |key: &Bytes| self.api.authorize_read(caller, &KeyRange::one(key.clone()));
        self.api.confirm_denial(Confirm::IfPossible, || keys.iter().try_for_each(may_read)).await?;
        let header = self.header_now();
        let select = move |state: &State| {
            let revision = v3::revision_of(state, revision)?;
            keys.retain(|key| v3::may_be_purged_at(state, key, revision));
            let purge_revision = v3::uncompacted_purge(state).map_or(0, |it| it.0 as i64);
            Ok(PurgedKeysResponse { header, keys, purge_revision })
        };
        self.run_in_background(select).await?
    }
}

pub(super) fn selection(key: Bytes, is_prefix: bool) -> Result<Selection, RpcError> {
    if key.is_empty() && !is_prefix {
        return Err(RpcError::EmptyKey);
    }
    Ok(Selection { key, is_prefix })
}

/// Returns a response without a header.
fn changes_response(page: ChangePage) -> ChangesResponse {
    ChangesResponse {
        header: None,
        changes: page.changes.into_iter().map(key_change).collect(),
        more: page.has_more,
        tracked: page.is_tracked,
        compact_revision: page.compacted.0 as i64,
    }
}

fn key_change(change: changes::KeyChange) -> KeyChange {
    let kv = KeyValueMessage {
        key: change.key,
        create_revision: change.head.create_revision.0 as i64,
        mod_revision: change.head.mod_revision.0 as i64,
        version: change.head.version as i64,
        value: change.value,
        lease: change.head.lease.0,
    };
    KeyChange {
        kv: Some(KeyValue::Decoded(Box::new(kv))),
        deleted: change.is_deletion,
        position: change.position.into(),
        time: change.time.0 as i64,
        user: change.user,
        prev_kv: change.previous.map(KeyValue::Stored),
        prev_kv_unknown: change.is_previous_unknown,
    }
}

fn page_of_differences(
    state: &State,
    keys: &Selection,
    revisions: [Revision; 2],
    request: &DifferencesRequest,
) -> Result<DifferencesResponse, UnknownState> {
    let comparison = Comparison::new(state, keys, revisions)?;
    let after = Some(&request.after[..]).filter(|after| !after.is_empty());
    let skips_unknown = request.skip_unknown && keys.is_prefix;
    let (mut page, mut bytes) = (DifferencesResponse::default(), 0);
    if after.is_none() && !skips_unknown {
        comparison.check_complete()?;
    }
    match comparison.check_prefixes() {
        Err(UnknownState::Discarded(limits)) if skips_unknown => {
            page.complete_from = limits[0].0.0 as i64;
        }
        result => result?,
    }
    for (key, difference) in comparison.after(after) {
        match difference {
            Err(_) if skips_unknown => {
                bytes += key.len();
                page.unknown_keys.push(Bytes::copy_from_slice(key));
            }
            Err(cause) => return Err(cause),
            Ok(Difference::Same) => {}
            Ok(Difference::Expiring) => {
                bytes += key.len();
                page.expiring += 1;
                page.expiring_keys.push(Bytes::copy_from_slice(key));
            }
            Ok(Difference::Changed(records)) => {
                let [from_kv, to_kv] = records.map(|record| record.map(KeyValue::Stored));
                let difference = KeyDifference { from_kv, to_kv };
                bytes += difference.encoded_len();
                page.differences.push(difference);
            }
        }
        if bytes >= PAGE_BYTES {
            page.next = Bytes::copy_from_slice(key);
            break;
        }
    }
    Ok(page)
}

fn explain(cause: UnknownState, keys: &Selection, revision: Revision) -> RpcError {
    let reason = match cause {
        UnknownState::Untracked => return RpcError::Compacted,
        UnknownState::Discarded(limits) => {
            let named =
                limits.iter().take(NAMED_MAX).enumerate().map(|(at, (known_from, name))| {
                    let (subject, verb) =
                        if at == 0 { ("the versions", " begin") } else { ("those", "") };
                    format!("{subject} of {}{verb} at revision {known_from}", encode_key(name))
                });
            let others = limits.len().checked_sub(NAMED_MAX).filter(|count| *count > 0);
            let others = others.map(|count| format!("and those of {count} more keys too late"));
            named.chain(others).collect::<Vec<_>>().join(", ")
        }
        UnknownState::Expiring => "keys with a lease or TTL have no versions".to_owned(),
    };
    let name = encode_key(&keys.key);
    let message = format!("{name}{PARTLY_KNOWN}{revision}: {reason}");
    RpcError::with_text(Code::OutOfRange, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::mvcc::record::{KeyHead, KeyRecord},
        types::{LeaseId, UnixNanos},
    };

    #[test]
    fn a_change_has_the_size_of_its_message() {
        for (len, number) in [(0, 0), (1, 1), (127, 127), (128, 128), (20_000, u32::MAX)] {
            let (text, is_set) = ("x".repeat(len), number % 2 == 1);
            let head = KeyHead {
                create_revision: Revision(number.into()),
                mod_revision: Revision(u64::from(number) + 1),
                version: number.into(),
                lease: LeaseId(-i64::from(number)),
                ..KeyHead::default()
            };
            let change = changes::KeyChange {
                key: "/a".into(),
                value: text.clone().into(),
                is_deletion: is_set,
                position: number,
                time: UnixNanos(u64::from(number) << 28),
                previous: is_set.then(|| KeyRecord::new(b"/a", text.as_bytes(), head.clone())),
                is_previous_unknown: !is_set,
                user: text,
                head,
            };
            assert_eq!(change.size(), key_change(change).encoded_len(), "{len}");
        }
    }
}
