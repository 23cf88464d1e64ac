//! The permissions that v2 requests require. They are checked when a request is accepted, and again
//! when its entry is applied.
//!
//! A request needs read permission for everything that it returns or compares, and write permission
//! for everything that it changes. Listing, deleting or expiring a directory therefore needs
//! permission for all keys below it.
//!
//! A permission for the keys below `/a` covers a request for the directory `/a/`. As in etcd, the v2
//! pattern `/a/*` also covers that request if `/a` is a file, but a v3 permission does not.

use std::ops::Bound;

use super::{read, target::Target};
use crate::{
    command::{KeyRange, Permission, V2AuthInfo, V2Op},
    storage::mvcc::{
        State,
        auth::{EffectivePermissions, GUEST, KeyAccess},
        watch::is_tree_key,
    },
    types::ClusterVersion,
};

/// Returns whether `check` accepts the caller's permissions. Always true while authentication is
/// disabled.
pub fn is_authorized(
    state: &State,
    caller: &V2AuthInfo,
    check: impl FnOnce(&EffectivePermissions) -> bool,
) -> bool {
    let auth = state.auth();
    if !auth.enabled() {
        return true;
    }
    match caller {
        V2AuthInfo::Guest => check(&auth.permissions_of_role(GUEST)),
        V2AuthInfo::User(user) => auth
            .permissions_of(&user.user, user.auth_revision)
            .is_some_and(|permissions| check(permissions)),
    }
}

#[derive(Clone, Copy, Debug)]
pub struct RequestPath<'a> {
    /// The path without a trailing slash.
    pub path: &'a [u8],
    /// True if the path had a trailing slash.
    pub has_slash: bool,
}

impl RequestPath<'_> {
    /// Returns whether `permissions` grant `access` to the key at the path or, without `is_key`, to the
    /// directory.
    fn may_use(self, permissions: &EffectivePermissions, access: KeyAccess, is_key: bool) -> bool {
        let is_covered_with_slash = || {
            let path = below(self.path).key;
            if is_key {
                permissions.has_pattern_for(access, &path)
            } else {
                permissions.may_access_key(access, &path)
            }
        };
        permissions.may_access_key(access, self.path) || (self.has_slash && is_covered_with_slash())
    }
}

/// Returns whether `permissions` allow reading a path and, with `recursive`, everything below it.
pub fn may_read_path(
    state: &State,
    permissions: &EffectivePermissions,
    request: RequestPath<'_>,
    recursive: bool,
) -> bool {
    may_watch_path(state, permissions, request, recursive)
        && (may_read_key(permissions, request)
            || read::addressed_key(state, request.path, recursive).is_none())
}

/// Returns whether `permissions` allow reading the key at a path, if there is one.
pub fn may_read_key(permissions: &EffectivePermissions, request: RequestPath<'_>) -> bool {
    request.may_use(permissions, KeyAccess::Read, true)
}

/// Like [`may_read_path`], for a watch. The events of the key at the path also require
/// [`may_read_key`].
pub fn may_watch_path(
    state: &State,
    permissions: &EffectivePermissions,
    request: RequestPath<'_>,
    recursive: bool,
) -> bool {
    let below = below(request.path);
    request.may_use(permissions, KeyAccess::Read, false)
        && (permissions.may_read(&below) || !(recursive || is_listing(state, request.path, &below)))
}

/// Returns whether `permissions` allow a write to a path taken from the log.
pub fn may_write(
    state: &State,
    permissions: &EffectivePermissions,
    path: &[u8],
    op: &V2Op,
) -> bool {
    // The log does not record a trailing slash, which the user is free to add.
    let has_slash = state.cluster_version >= ClusterVersion::V0_5;
    may_request_write(state, permissions, RequestPath { path, has_slash }, op)
}

/// Returns whether `permissions` allow a write. Creating an in-order key needs permission only for
/// the keys below the path. Writing a directory needs permission for everything below it, because
/// the write may set a TTL that deletes all of it.
pub fn may_request_write(
    state: &State,
    permissions: &EffectivePermissions,
    request: RequestPath<'_>,
    op: &V2Op,
) -> bool {
    let below = below(request.path);
    let (compares, changes_subtree) = match op {
        V2Op::CreateInOrder(_) => return permissions.may_write(&below),
        V2Op::Set(write) | V2Op::Create(write) | V2Op::Update(write) => (false, write.dir),
        V2Op::Delete { dir, recursive } => (false, *dir || *recursive),
        V2Op::CompareAndSwap { .. } | V2Op::CompareAndDelete(_) => (true, false),
    };
    let is_for_directory = Target::of(state, request.path, op) == Target::Directory;
    let is_key = matches!(op, V2Op::Set(write) | V2Op::Create(write) if !write.dir)
        || (!is_for_directory && state.key(request.path).is_some());
    request.may_use(permissions, KeyAccess::Write, is_key)
        && (permissions.may_write(&below)
            || !(changes_subtree || is_for_directory || is_directory(state, request.path)))
        && (!compares || may_read_path(state, permissions, request, false))
}

/// Returns whether `permissions` allow returning the new and previous nodes of a write.
/// `shows_key` is false if both are directories.
pub fn may_read_result(
    permissions: &EffectivePermissions,
    request: RequestPath<'_>,
    op: &V2Op,
    shows_key: bool,
) -> bool {
    match op {
        V2Op::CreateInOrder(_) => permissions.may_read(&below(request.path)),
        _ => request.may_use(permissions, KeyAccess::Read, shows_key),
    }
}

/// A key that a role can use only through a v2 path with a trailing slash.
#[derive(Debug, PartialEq)]
pub struct ExposedKey<'a> {
    pub key: &'a [u8],
    pub role: &'a str,
    /// The permission for the keys below it, which counts as a v2 pattern.
    pub permission: &'a Permission,
}

/// Returns the existing keys that v2 patterns expose beyond their ranges.
pub fn exposed_keys(state: &State) -> Vec<ExposedKey<'_>> {
    let mut found = Vec::new();
    for (name, role) in state.auth().roles() {
        let granted = state.auth().permissions_of_role(name);
        for access in KeyAccess::ALL {
            for permission in role.v2_grants(access) {
                // A range that has `/a/` but not `/a` starts with `/a`.
                let start = &permission.keys.key;
                let keys = (1..start.len()).filter(|&at| start[at] <= b'/').map(|at| &start[..at]);
                let keys = keys.filter(|key| {
                    state.key(key).is_some()
                        && is_tree_key(key)
                        && permission.keys.contains(&below(key).key)
                        && !granted.may_access_key(access, key)
                });
                found.extend(keys.map(|key| ExposedKey { key, role: name, permission }));
            }
        }
    }
    found.sort_by_key(|it| (it.key, it.role, &it.permission.keys));
    found.dedup();
    found
}

/// Returns the range of all keys below a directory.
fn below(path: &[u8]) -> KeyRange {
    KeyRange::children_of(path.strip_suffix(b"/").unwrap_or(path)) // the root itself is a slash
}

/// Returns whether v2 shows a directory at `path`.
fn is_directory(state: &State, path: &[u8]) -> bool {
    state.key(path).is_none() && read::is_dir(state, path)
}

/// Returns whether reading `path` returns keys below it.
fn is_listing(state: &State, path: &[u8], below: &KeyRange) -> bool {
    let (from, to) = (Bound::Excluded(&below.key[..]), Bound::Excluded(&below.range_end[..]));
    (path == b"/" || state.key(path).is_none())
        && (state.keys.range(from, to).next().is_some()
            || state.dirs.range(from, to).next().is_some())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use crate::{
        command::{
            AuthInfo, Command, Permission, Proposal, ProposalId, V2Command, V2Compare, V2Write,
        },
        storage::{
            apply::Applied,
            mvcc::record::{KeyHead, KeyRecord},
        },
        types::{MemberId, Term, UnixNanos},
    };

    /// Returns a state with the files `/t/x`, `/f` and `/one/child`, and the empty directory
    /// `/empty`. Guests may read and write everything below `/t/`, as well as `/f`, `/one` and
    /// `/empty`.
    fn state_with_guest() -> State {
        let mut state = State::new(Vec::new());
        let write = |dir| V2Write { dir, value: Bytes::new(), ttl: None, refresh: false };
        for (path, dir) in [("/t/x", false), ("/f", false), ("/one/child", false), ("/empty", true)]
        {
            apply(&mut state, path, V2Op::Set(write(dir)), None);
        }
        let auth = Arc::make_mut(&mut state.auth);
        let hash = crate::command::PasswordHash(String::new());
        auth.add_user("root", Some(hash)).unwrap();
        auth.grant_role("root", "root").unwrap();
        auth.add_role(GUEST).unwrap();
        for (key, range_end) in [("/t/", "/t0"), ("/f", ""), ("/one", ""), ("/empty", "")] {
            let keys = KeyRange { key: key.into(), range_end: range_end.into() };
            auth.grant_permission(GUEST, &Permission { keys, read: true, write: true }).unwrap();
        }
        auth.enable().unwrap();
        state
    }

    fn apply(state: &mut State, path: &str, op: V2Op, caller: Option<V2AuthInfo>) -> Applied {
        let command = Command::V2(V2Command { path: path.as_bytes().to_vec(), op, caller });
        let (id, member, time) = (ProposalId(1), MemberId(1), UnixNanos(1));
        let proposal = Proposal { id, member, time, command };
        state.apply(state.applied_index.next(), Term(1), Some(&proposal)).applied
    }

    #[test]
    fn reading_needs_permission_for_everything_returned() {
        let mut state = state_with_guest();
        for (path, slash, recursive, expected) in [
            ("/t/x", false, false, true),
            ("/t/x", false, true, true),
            ("/t/x", true, false, true),
            ("/t", true, false, true), // a directory with a trailing slash
            ("/t", true, true, true),
            ("/t", false, false, false),
            ("/t", false, true, false),
            ("/f", false, false, true),
            ("/f", true, false, true),
            ("/f", false, true, false),
            ("/f", true, true, false),
            ("/one", false, false, false), // the listing would return a key below it
            ("/one", true, false, false),
            ("/empty", false, false, true),
            ("/empty", true, false, true),
            ("/two", false, false, false),
            ("/", false, false, false),
            ("/", false, true, false),
        ] {
            let at = RequestPath { path: path.as_bytes(), has_slash: slash };
            let is_allowed = is_authorized(&state, &V2AuthInfo::Guest, |permissions| {
                may_read_path(&state, permissions, at, recursive)
            });
            assert_eq!(is_allowed, expected, "{path} {slash} {recursive}");
        }
        // With a trailing slash, the same permission applies to a directory and to a file.
        apply(&mut state, "/t", V2Op::Delete { dir: true, recursive: true }, None);
        apply(&mut state, "/t", V2Op::Set(V2Write::default()), None);
        let guest = &state.auth().permissions_of_role(GUEST);
        for (has_slash, expected) in [(true, true), (false, false)] {
            let at = RequestPath { path: b"/t", has_slash };
            assert_eq!(may_read_path(&state, guest, at, false), expected);
            assert_eq!(may_read_path(&state, guest, at, true), expected);
            assert_eq!(may_read_result(guest, at, &V2Op::Set(V2Write::default()), true), expected);
        }
        Arc::make_mut(&mut state.auth).delete_role(GUEST).unwrap();
        let at = RequestPath { path: b"/t/x", has_slash: false };
        let is_allowed = is_authorized(&state, &V2AuthInfo::Guest, |permissions| {
            may_read_path(&state, permissions, at, false)
        });
        assert!(!is_allowed, "without the role, guests have no permissions");
    }

    #[test]
    fn permission_for_a_v3_key_does_not_list_the_root() {
        let mut state = state_with_guest();
        state.put_key(KeyRecord::new(b"/", b"", KeyHead::default()));
        let keys = KeyRange { key: "/".into(), range_end: Bytes::new() };
        let permission = Permission { keys, read: true, write: false };
        Arc::make_mut(&mut state.auth).grant_permission(GUEST, &permission).unwrap();
        let guest = &state.auth().permissions_of_role(GUEST);
        assert!(!may_read_path(&state, guest, RequestPath { path: b"/", has_slash: false }, false));
    }

    #[test]
    fn writing_needs_permission_for_everything_changed() {
        let state = state_with_guest();
        let file = || V2Write { ttl: Some(1), ..V2Write::default() };
        let refresh_file = || V2Write { refresh: true, ..file() };
        let dir = || V2Write { dir: true, ..file() };
        let compare = || V2Compare { prev_value: b"v".to_vec(), prev_index: 0 };
        let swap = || V2Op::CompareAndSwap { compare: compare(), write: file() };
        let delete = |dir, recursive| V2Op::Delete { dir, recursive };
        for (path, op, expected) in [
            ("/t/x", V2Op::Set(file()), true),
            ("/t/d", V2Op::Create(dir()), true),
            ("/t/x", swap(), true),
            ("/t/x", delete(false, false), true),
            ("/t", V2Op::CreateInOrder(file()), true),
            ("/t", V2Op::Set(file()), false),
            ("/t", delete(true, true), false),
            ("/f", V2Op::Set(file()), true),
            ("/f", V2Op::Update(file()), true),
            ("/f", V2Op::CompareAndDelete(compare()), true),
            ("/f", V2Op::Set(dir()), false),
            ("/f", V2Op::CreateInOrder(file()), false),
            ("/f", delete(false, true), false),
            // A TTL on a directory applies to everything below it.
            ("/one", V2Op::Update(file()), false),
            ("/one", V2Op::Update(refresh_file()), false),
            ("/one", delete(true, false), false),
            ("/empty", V2Op::Update(file()), false),
            ("/two", V2Op::Set(file()), false),
            ("/", V2Op::CreateInOrder(file()), false),
        ] {
            let is_allowed = is_authorized(&state, &V2AuthInfo::Guest, |permissions| {
                may_write(&state, permissions, path.as_bytes(), &op)
            });
            assert_eq!(is_allowed, expected, "{path} {op:?}");
        }
        for (path, op, expected) in [
            ("/t", V2Op::Set(file()), true),
            ("/t", V2Op::Update(dir()), true),
            ("/t", delete(true, true), true),
            ("/t", swap(), true),
            ("/f", V2Op::Set(file()), true),
            ("/f", delete(false, true), false),
            ("/one", V2Op::Update(file()), false),
            ("/two", V2Op::Set(file()), false),
        ] {
            let at = RequestPath { path: path.as_bytes(), has_slash: true };
            let is_allowed = is_authorized(&state, &V2AuthInfo::Guest, |permissions| {
                may_request_write(&state, permissions, at, &op)
            });
            assert_eq!(is_allowed, expected, "{path}/ {op:?}");
        }
    }

    #[test]
    fn permissions_are_checked_again_when_a_write_is_applied() {
        let mut state = state_with_guest();
        let auth = Arc::make_mut(&mut state.auth);
        auth.add_user("ann", None).unwrap();
        auth.add_role("r").unwrap();
        let permission = Permission { keys: KeyRange::one("/a"), read: false, write: true };
        auth.grant_permission("r", &permission).unwrap();
        auth.grant_role("ann", "r").unwrap();
        let auth_revision = auth.revision();
        let ann = || Some(V2AuthInfo::User(AuthInfo { user: "ann".to_owned(), auth_revision }));
        let set = || V2Op::Set(V2Write::default());
        let set_ttl = || V2Op::Update(V2Write { ttl: Some(1), ..V2Write::default() });
        assert!(matches!(apply(&mut state, "/a", set(), ann()), Applied::V2(Ok(_))));
        // The path may have become a directory since the request was accepted.
        let before = state.revision;
        for (path, op, caller) in [
            ("/a", set(), Some(V2AuthInfo::Guest)),
            ("/b", set(), ann()),
            ("/one", set_ttl(), Some(V2AuthInfo::Guest)),
        ] {
            assert_eq!(apply(&mut state, path, op, caller), Applied::V2Denied, "{path}");
        }
        Arc::make_mut(&mut state.auth).revoke_role("ann", "r").unwrap();
        assert_eq!(apply(&mut state, "/a", set(), ann()), Applied::V2Denied);
        Arc::make_mut(&mut state.auth).delete_user("ann").unwrap();
        assert_eq!(apply(&mut state, "/a", set(), ann()), Applied::V2Denied);
        assert_eq!(state.revision, before, "nothing has changed");
        // Without a caller, the request was authorized before it was proposed.
        assert!(matches!(apply(&mut state, "/a", set(), None), Applied::V2(Ok(_))));
        Arc::make_mut(&mut state.auth).disable();
        for caller in [ann(), Some(V2AuthInfo::Guest)] {
            assert!(matches!(apply(&mut state, "/a", set(), caller), Applied::V2(Ok(_))));
        }
    }
}
