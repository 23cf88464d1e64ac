//! Checks the decisions that a member makes about v2 requests outside of the log.

use callboard::command::{V2AuthInfo, V2Command};
use callboard::storage::mvcc::{State, watch::DeliveryMode, watch::WatchPattern};
use callboard::storage::v2_tree::permissions::{self, RequestPath};

use super::convert;
use crate::model::events::Record;
use crate::model::{Model, text, tree::Node};

/// Compares the proposer's decision about a write, with and without a trailing slash.
pub fn check_proposal(state: &State, model: &Model, command: &V2Command) {
    let V2Command { path, op, caller: Some(caller) } = command else { return };
    for has_slash in [false, true] {
        let is_allowed = permissions::is_authorized(state, caller, |granted| {
            permissions::may_request_write(state, granted, RequestPath { path, has_slash }, op)
        });
        let expected = model.permits_request(caller, text(path), has_slash, op);
        assert_eq!(is_allowed, expected, "the permission to write, slash: {has_slash}");
    }
}

/// Checks that a write has changed only keys that its caller may write.
pub fn check_changes(model: &Model, command: &V2Command, record: &Record) {
    let Some(caller) = &command.caller else { return };
    let granted = model.permissions(caller).expect("the write was allowed");
    for change in &record.changes {
        let name = &change.key().name;
        let is_allowed = granted.may_write_file(name, name == text(&command.path));
        assert!(is_allowed, "a write exceeds its permissions\n{name}");
    }
}

/// Checks that neither a get nor a watch shows a key without permission, and that the permissions
/// for a path and its contents suffice for both.
pub fn check_read(
    state: &State,
    model: &Model,
    caller: &V2AuthInfo,
    pattern: &WatchPattern,
    has_slash: bool,
) {
    let (path, recursive) = (text(&pattern.path), pattern.recursive);
    let request = RequestPath { path: &pattern.path, has_slash };
    let may_get = permissions::is_authorized(state, caller, |it| {
        permissions::may_read_path(state, it, request, recursive)
    });
    let may_watch = permissions::is_authorized(state, caller, |it| {
        permissions::may_watch_path(state, it, request, recursive)
    });
    let Some(granted) = model.permissions(caller) else {
        return assert!(!may_get && !may_watch, "outdated credentials are accepted");
    };
    let is_readable = |node: &Node| {
        node.files().into_iter().all(|file| granted.may_read_file(file, has_slash && file == path))
    };
    let has_contents =
        granted.may_read_below(path) && (has_slash || granted.may_read_file(path, false));
    let context = (caller, pattern, has_slash);
    if model.get(path, recursive).iter().all(is_readable) {
        assert!(may_get || !has_contents, "a permitted get is denied\n{context:?}");
    } else {
        assert!(!may_get, "a get exceeds its permissions\n{context:?}");
    }
    if !may_watch {
        return assert!(!(may_get && has_contents), "a permitted watch is denied\n{context:?}");
    }
    let skips_key =
        !permissions::is_authorized(state, caller, |it| permissions::may_read_key(it, request));
    let limited = WatchPattern { skips_key, ..pattern.clone() };
    for record in state.history_from(state.revision) {
        for selector in pattern.events(record, None, DeliveryMode::Live) {
            let is_sent = limited.events(record, None, DeliveryMode::Live).any(|it| it == selector);
            let event = convert::event(record, selector);
            let expected = is_readable(&event.node) && event.previous.iter().all(is_readable);
            assert_eq!(is_sent, expected, "the permission for an event\n{context:?} {event:?}");
        }
    }
}
