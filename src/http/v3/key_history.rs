//! `History.Changes`, `Differences` and `PurgedKeys`: the past of a key or prefix, including the
//! kept versions. These RPCs are a Callboard extension.

use std::sync::Arc;

use bytes::Bytes;
use callboard_common::activity::encode_key;
use prost::Message as _;

use super::{
    RpcHandlers,
    error::{Code, RpcError},
    offload::{INLINE_WORK_MAX, WithPermit},
    pb::{
        KeyValue, KeyValueMessage,
        callboardpb::{
            ChangesRequest, ChangesResponse, DifferencesRequest, DifferencesResponse, KeyChange,
            KeyDifference, PurgedKeysRequest, PurgedKeysResponse,
        },
        etcdserverpb::ResponseHeader,
    },
};
use crate::{
    command::KeyRange,
    service::{access::Confirm, caller::RequestContext},
    storage::{
        mvcc::{
            State,
            kept::{Before, ChangeId, KeptVersions},
            record::KeyHead,
        },
        v3::{self, Comparison, Difference, ListedChange, Selection, UnknownState, V3Error},
    },
    types::Revision,
};

const LIMIT_DEFAULT: usize = 1000;
const LIMIT_MAX: usize = 10_000;
/// A page ends with the item that takes it to this size.
const PAGE_BYTES: usize = 1 << 20;
/// The maximum number of keys that an error names.
const NAMED_MAX: usize = 20;

impl RpcHandlers {
    /// Lists changes, newest first.
    pub async fn changes(
        &self,
        caller: &RequestContext,
        request: ChangesRequest,
    ) -> Result<WithPermit<ChangesResponse>, RpcError> {
        let keys = selection(request.key.clone(), request.prefix)?;
        if !request.serializable {
            self.api.wait_until_readable(caller).await?;
        }
        let header = self.header(Revision(0));
        let read = move |state: &Arc<State>, keys: &Selection, (): &()| {
            let page = page_of_changes(state, keys, &request);
            Ok(ChangesResponse { header: at_revision(header, state), ..page })
        };
        let authorize = |keys: &Selection| Ok(self.api.authorize_read(caller, &keys.range())?);
        self.run_read(caller, keys, authorize, |state, _, ()| cost(state), read).await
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
                .map(|page| DifferencesResponse { header: at_revision(header, state), ..page })
                .map_err(|cause| explain(cause, keys, revisions[0].min(revisions[1]))))
        };
        let authorize = |keys: &Selection| Ok(self.api.authorize_read(caller, &keys.range())?);
        let page = self.run_read(caller, keys, authorize, |state, _, ()| cost(state), read).await?;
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

/// A page may scan all revisions and versions, but holds only a few.
fn cost(state: &State) -> usize {
    let scanned = state.history_len() + state.kept().map_or(0, KeptVersions::count);
    if scanned <= INLINE_WORK_MAX { scanned } else { PAGE_BYTES / size_of::<KeyValue>() }
}

fn at_revision(header: Option<ResponseHeader>, state: &State) -> Option<ResponseHeader> {
    header.map(|it| ResponseHeader { revision: state.revision.0 as i64, ..it })
}

fn page_of_changes(state: &State, keys: &Selection, request: &ChangesRequest) -> ChangesResponse {
    let mut page = ChangesResponse {
        tracked: keys.is_tracked(state),
        compact_revision: state.compacted.0 as i64,
        ..ChangesResponse::default()
    };
    // The client would otherwise read the history through etcd's API, which has the purged values.
    if request.only_if_tracked && !keys.has_tracked_keys(state) && !keys.has_purged_keys(state) {
        return page;
    }
    let limit =
        if request.limit > 0 { LIMIT_MAX.min(request.limit as usize) } else { LIMIT_DEFAULT };
    let end = ChangeId {
        revision: Revision(if request.before_revision > 0 {
            request.before_revision as u64
        } else {
            u64::MAX
        }),
        position: request.before_position.clamp(0, u32::MAX.into()) as u32,
    };
    let mut bytes = 0;
    for change in v3::list_changes(state, keys, end) {
        if page.changes.len() == limit || bytes >= PAGE_BYTES {
            page.more = true;
            break;
        }
        let change = key_change(change, request.prev_kv);
        bytes += change.encoded_len();
        page.changes.push(change);
    }
    page
}

fn key_change(change: ListedChange<'_>, has_prev_kv: bool) -> KeyChange {
    let deleted = change.after.is_none();
    let (KeyHead { create_revision, version, lease, .. }, value) = change.after.unwrap_or_default();
    let kv = KeyValueMessage {
        key: Bytes::copy_from_slice(change.key),
        create_revision: create_revision.0 as i64,
        mod_revision: change.id.revision.0 as i64,
        version: version as i64,
        value: Bytes::copy_from_slice(value),
        lease: lease.0,
    };
    KeyChange {
        kv: Some(KeyValue::Decoded(Box::new(kv))),
        deleted,
        position: change.id.position.into(),
        time: change.time.0 as i64,
        user: change.user.unwrap_or_default().to_owned(),
        prev_kv_unknown: matches!(change.before, Before::Expiring | Before::Erased),
        prev_kv: match change.before {
            Before::Value(record) if has_prev_kv => Some(KeyValue::Stored(record)),
            _ => None,
        },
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
            Ok(Difference::Expiring) => page.expiring += 1,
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
    let message = format!("{name} is not completely known at revision {revision}: {reason}");
    RpcError::with_text(Code::OutOfRange, message)
}
