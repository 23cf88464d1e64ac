//! Tests the effective permissions of users and roles.

use super::*;

fn keys(key: &str, end: &str) -> KeyRange {
    KeyRange {
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(end.as_bytes()),
    }
}

fn permission(key: &str, end: &str, read: bool, write: bool) -> Permission {
    Permission { keys: keys(key, end), read, write }
}

/// A lease can have many keys. Instead of checking each one, it is enough to check the first key
/// after each interval.
#[test]
fn covers_each_searches_once_for_each_interval() {
    let ranges = [keys("b", "d"), keys("f", ""), keys("x", "\0")];
    let set = KeySet::from_ranges(ranges.iter());
    for (list, expected, searches) in [
        (&[][..], true, 1),
        (&["b", "b1", "b2", "c"][..], true, 2),
        (&["b", "c", "f", "x", "y", "z"][..], true, 3),
        (&["b", "d"][..], false, 2),
        (&["a", "b"][..], false, 1),
        (&["f", "f1"][..], false, 2),
        (&["c", "w"][..], false, 2),
    ] {
        let list: Vec<Bytes> = list.iter().map(|key| Bytes::from(*key)).collect();
        let mut calls = 0;
        let covered = set.covers_each(|from| {
            calls += 1;
            list.iter().find(|key| &key[..] >= from)
        });
        assert_eq!((covered, calls), (expected, searches), "{list:?}");
    }
}

#[test]
fn adjacent_ranges_are_merged_but_gaps_are_not() {
    let granted =
        [("h1", "h5"), ("h5", "h9"), ("k", ""), ("k\0", "kb"), ("p", "q"), ("r", "s"), ("x", "\0")];
    let ranges: Vec<KeyRange> = granted.iter().map(|(key, end)| keys(key, end)).collect();
    let set = KeySet::from_ranges(ranges.iter().rev());
    for (key, end, expected) in [
        ("h1", "", true),
        ("h1", "h9", true),
        ("h4", "h6", true),
        ("h1", "h90", false),
        ("h9", "", false),
        ("h0", "h2", false),
        ("h", "", false),
        ("k", "", true),
        ("k", "kb", true),
        ("k", "kc", false),
        ("p", "s", false), // gap from q to r
        ("p", "q", true),
        ("x", "\0", true),
        ("z", "\0", true),
        ("w", "\0", false),
        ("h1", "\0", false),
        ("x", "y", true),
        ("h5", "h3", true), // an empty range
        ("i", "h3", false),
        ("h5", "i", false),
        ("", "", false),
        ("", "\0", false),
    ] {
        assert_eq!(set.covers(key.as_bytes(), end.as_bytes()), expected, "{key:?} to {end:?}");
    }
    assert!(!KeySet::default().covers(b"a", b""));
    let all = KeySet::from_ranges([keys("\0", "\0")].iter());
    assert!(all.covers(b"\0", b"\0") && all.covers(b"a", b"b") && !all.covers(b"", b"\0"));
}

#[test]
fn permissions_are_updated_by_every_change() {
    let mut auth = AuthState::default();
    let may = |auth: &AuthState| {
        let permissions = auth.permissions_of("ann", u64::MAX).cloned().unwrap_or_default();
        (
            permissions.may_read(&keys("a", "")),
            permissions.may_write(&keys("a", "")),
            permissions.is_root(),
        )
    };
    let none = (false, false, false);
    assert_eq!(may(&auth), none);
    auth.add_user("ann", None).unwrap();
    auth.add_role("r").unwrap();
    auth.grant_role("ann", "r").unwrap();
    assert_eq!(may(&auth), none);
    auth.grant_permission("r", &permission("a", "", true, false)).unwrap();
    assert_eq!(may(&auth), (true, false, false));
    auth.grant_permission("r", &permission("a", "", false, true)).unwrap();
    assert_eq!(may(&auth), (false, true, false));
    auth.revoke_permission("r", &keys("a", "")).unwrap();
    assert_eq!(may(&auth), none);
    auth.grant_permission("r", &permission("a", "b", true, true)).unwrap();
    assert_eq!(may(&auth), (true, true, false));
    auth.revoke_role("ann", "r").unwrap();
    assert_eq!(may(&auth), none);
    auth.grant_role("ann", "r").unwrap();
    auth.delete_role("r").unwrap();
    assert_eq!(may(&auth), none);
    assert!(auth.users()["ann"].roles.is_empty());
    auth.grant_role("ann", ROOT).unwrap();
    assert_eq!(may(&auth), (true, true, true));
    auth.delete_user("ann").unwrap();
    assert_eq!(may(&auth), none);
    assert_eq!(auth.clone().restored(), auth);
}

#[test]
fn earlier_logins_are_invalid_after_a_password_change() {
    let mut auth = AuthState::default();
    let hash = PasswordHash("x".to_owned());
    auth.add_user(ROOT, Some(hash.clone())).unwrap();
    auth.grant_role(ROOT, ROOT).unwrap();
    auth.add_user("ann", Some(hash.clone())).unwrap();
    auth.enable().unwrap();
    let login_revision = auth.revision();
    assert!(auth.permissions_of("ann", login_revision).is_some());
    auth.add_role("r").unwrap();
    auth.grant_role("ann", "r").unwrap();
    assert!(
        auth.permissions_of("ann", login_revision).is_some(),
        "changing roles keeps tokens valid"
    );
    auth.change_password("ann", &hash).unwrap();
    assert!(auth.permissions_of("ann", login_revision).is_none());
    assert!(auth.permissions_of(ROOT, login_revision).is_some());
    let login_revision = auth.revision();
    assert!(auth.permissions_of("ann", login_revision).is_some());
    auth.delete_user("ann").unwrap();
    auth.add_user("ann", None).unwrap();
    assert!(auth.permissions_of("ann", login_revision).is_none(), "a new user with the same name");
    let login_revision = auth.revision();
    auth.disable();
    auth.enable().unwrap();
    assert!(auth.permissions_of("ann", login_revision).is_none());
    assert!(auth.permissions_of(ROOT, login_revision).is_none());
}

#[test]
fn permissions_are_sorted_and_unique() {
    let mut auth = AuthState::default();
    auth.add_role("r").unwrap();
    for (key, end) in [("b", ""), ("a", "c"), ("a", ""), ("b", "")] {
        auth.grant_permission("r", &permission(key, end, true, true)).unwrap();
    }
    let held: Vec<_> =
        auth.roles()["r"].permissions.iter().map(|permission| permission.keys.clone()).collect();
    assert_eq!(held, [keys("a", ""), keys("a", "c"), keys("b", "")]);
    assert_eq!(auth.revision(), 6);
}
