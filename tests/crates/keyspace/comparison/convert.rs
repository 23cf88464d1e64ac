//! Converts the store's results to the model's types.

use std::collections::BTreeSet;
use std::rc::Rc;

use callboard::storage::apply::Applied;
use callboard::storage::mvcc::record::{KeyRecord, RevisionRecord};
use callboard::storage::mvcc::{CompactError, auth::AuthError, watch::EventSelector};
use callboard::storage::v2_tree::{V2Event, V2Kind, V2Node, V2StoreError};
use callboard::storage::v3::{OpOutcome, RangeOutcome, TxnOutcome, V3Applied, V3Error, V3Outcome};

use crate::model::events::{Change, Event, Record};
use crate::model::tree::{Content, Node, V2Error};
use crate::model::{Key, Keys, Response, text, v3::Outcome};

fn key(record: &KeyRecord) -> Rc<Key> {
    Rc::new(Key {
        name: text(record.key()).to_owned(),
        value: text(record.value()).to_owned(),
        created: record.create_revision.0,
        modified: record.mod_revision.0,
        version: record.version,
        lease: record.lease.0,
        expires: Some(record.expires.0).filter(|&at| at != 0),
    })
}

pub fn keys<'a>(records: impl IntoIterator<Item = &'a KeyRecord>) -> Keys {
    records.into_iter().map(key).collect()
}

pub fn node(from: &V2Node) -> Node {
    Node {
        path: text(&from.key).to_owned(),
        content: match &from.kind {
            V2Kind::File(record) => Content::File(text(record.value()).to_owned()),
            V2Kind::Deleted => Content::Deleted,
            V2Kind::Dir(nodes) => {
                Content::Dir(nodes.as_ref().map(|it| it.iter().map(node).collect()))
            }
        },
        expires: from.expires.map(|at| at.0),
        created: from.created.0,
        modified: from.modified.0,
    }
}

pub fn v2_error(error: &V2StoreError) -> V2Error {
    V2Error { code: error.code as u16, cause: text(&error.cause).to_owned(), index: error.index.0 }
}

pub fn event(record: &RevisionRecord, selector: EventSelector) -> Rc<Event> {
    let event = V2Event::from_record(record, selector);
    let mut removed = BTreeSet::new();
    if record.removes_dir() {
        removed.extend(record.paths().map(|path| text(path).to_owned()));
    }
    Rc::new(Event {
        action: event.action.name(),
        node: node(&event.node),
        previous: event.prev_node.as_ref().map(node),
        is_refresh: record.refresh,
        removed,
    })
}

pub fn record(record: &RevisionRecord) -> Rc<Record> {
    let changes = record.changes.iter().map(|change| Change {
        before: change.before.as_ref().map(key),
        after: change.after.as_ref().map(key),
    });
    let events = record.v2_events().map(|selector| event(record, selector)).collect();
    Rc::new(Record { revision: record.revision.0, changes: changes.collect(), events })
}

pub fn range(outcome: &RangeOutcome) -> Outcome {
    Outcome::Range {
        revision: outcome.revision.0,
        keys: keys(&outcome.keys),
        is_keys_only: outcome.keys_only,
        has_more: outcome.more,
        count: outcome.count,
    }
}

fn txn(outcome: &TxnOutcome) -> Outcome {
    let responses = outcome.responses.iter().map(|op| match op {
        OpOutcome::Range(outcome) => range(outcome),
        OpOutcome::Put(revision, previous) => {
            Outcome::Put { revision: revision.0, previous: previous.as_ref().map(key) }
        }
        OpOutcome::DeleteRange(revision, count, previous) => {
            Outcome::Delete { revision: revision.0, count: *count, previous: keys(previous) }
        }
        OpOutcome::Txn(nested) => txn(nested),
    });
    Outcome::Txn { has_succeeded: outcome.succeeded, responses: responses.collect() }
}

fn v3_result(applied: &V3Applied) -> Result<Outcome, V3Error> {
    let revision = applied.revision.0;
    Ok(match &applied.result {
        Ok(V3Outcome::Put(previous)) => {
            Outcome::Put { revision, previous: previous.as_ref().map(key) }
        }
        Ok(V3Outcome::DeleteRange(count, previous)) => {
            Outcome::Delete { revision, count: *count, previous: keys(previous) }
        }
        Ok(V3Outcome::Txn(outcome)) => txn(outcome),
        Ok(V3Outcome::TxnWithoutResults { .. }) => panic!("small results were dropped"),
        Ok(V3Outcome::RaisedFrom(revision)) => Outcome::RaisedFrom(revision.0),
        Ok(V3Outcome::Done | V3Outcome::V2Auth(_) | V3Outcome::Discarded(_)) => Outcome::Done,
        Err(V3Error::Auth(error)) if *error != AuthError::UserEmpty => Outcome::InvalidAuthChange,
        Ok(V3Outcome::Trial(_)) => unreachable!("the generator opens no trials"),
        Err(error) => return Err(*error),
    })
}

pub fn response(applied: &Applied) -> Response {
    match applied {
        Applied::V2(Ok(record)) => {
            let selector = record.v2_events().next().expect("a v2 write has an event");
            Response::V2(Ok(event(record, selector)))
        }
        Applied::V2(Err(error)) => Response::V2(Err(v2_error(error))),
        Applied::V2Denied => Response::V2Denied,
        Applied::V3(applied) => Response::V3(applied.revision.0, v3_result(applied)),
        Applied::Expired(count) => Response::Expired(*count),
        Applied::Compacted(result) => Response::Compacted(match result {
            Ok(_) => Ok(()),
            Err(CompactError::AlreadyCompacted) => Err(V3Error::Compacted),
            Err(CompactError::Future) => Err(V3Error::FutureRevision),
        }),
        Applied::Published | Applied::Members(_) | Applied::Alarm { .. } | Applied::Checkpoint => {
            Response::Other
        }
    }
}
