//! Tests v2's rules for users and roles, and their effect on v3.

use super::*;
use crate::{command::PasswordHash, storage::mvcc::auth::EffectivePermissions};

fn hash(text: &str) -> PasswordHash {
    PasswordHash(text.to_owned())
}

fn user(name: &str, password: &str, roles: &[&str]) -> V2UserPut {
    let roles = roles.iter().map(|&role| role.to_owned()).collect();
    let password_hash = (!password.is_empty()).then(|| hash(password));
    V2UserPut { name: name.to_owned(), password_hash, roles, ..V2UserPut::default() }
}

fn update(name: &str, grant: &[&str], revoke: &[&str]) -> V2UserPut {
    let owned = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
    let (grant, revoke) = (owned(grant), owned(revoke));
    V2UserPut { name: name.to_owned(), grant, revoke, ..V2UserPut::default() }
}

fn permissions(read: &[&str], write: &[&str]) -> V2Permissions {
    let keys = |patterns: &[&str]| {
        patterns.iter().map(|pattern| keys_of_pattern(pattern).unwrap()).collect()
    };
    V2Permissions { read: keys(read), write: keys(write) }
}

fn role(name: &str, read: &[&str], write: &[&str]) -> V2RolePut {
    let permissions = permissions(read, write);
    V2RolePut { name: name.to_owned(), permissions, ..V2RolePut::default() }
}

fn put_user(auth: &mut AuthState, put: V2UserPut) -> Result<V2AuthOutcome, V2AuthError> {
    auth.change_v2(&V2AuthChange::PutUser(put))
}

fn put_role(auth: &mut AuthState, put: V2RolePut) -> Result<V2AuthOutcome, V2AuthError> {
    auth.change_v2(&V2AuthChange::PutRole(put))
}

fn updated(roles: &[&str]) -> V2AuthOutcome {
    V2AuthOutcome::UserUpdated(roles.iter().map(|&role| role.to_owned()).collect())
}

#[test]
fn patterns_convert_to_ranges_and_back() {
    for (pattern, key, end) in [
        ("/a", "/a", &b""[..]),
        ("/a/*", "/a/", b"/a0"),
        ("/a*", "/a", b"/b"),
        ("/*", "/", b"0"),
        ("*", "\0", b"\0"),
        ("a\u{7f}*", "a\u{7f}", b"a\x80"),
    ] {
        let keys = keys_of_pattern(pattern).unwrap();
        assert_eq!((&keys.key[..], &keys.range_end[..]), (key.as_bytes(), end));
        assert_eq!(pattern_of(&keys).as_deref(), Some(pattern));
    }
    assert_eq!(keys_of_pattern(""), None);
    let range = |key: &'static [u8], end: &'static [u8]| KeyRange {
        key: Bytes::from_static(key),
        range_end: Bytes::from_static(end),
    };
    for keys in [
        range(b"/a*", b""), // a single key; as a pattern it would match others
        range(b"/a/", b"/b"),
        range(b"/a/", b"\0"),
        range(b"\xff", b""),
        range(b"\xff", b"\0"),
    ] {
        assert_eq!(pattern_of(&keys), None, "{keys:?}");
    }
}

#[test]
fn users_are_created_and_changed() {
    let mut auth = AuthState::default();
    assert_eq!(put_user(&mut auth, user("bob", "", &[])), Err(V2AuthError::EmptyPassword));
    assert_eq!(put_user(&mut auth, user("bob", "pw", &[])), Ok(V2AuthOutcome::UserCreated));
    let revision = auth.revision();
    for (put, expected) in [
        (user("bob", "", &[]), V2AuthError::UserNotUpdated),
        (user("bob", "pw", &["r"]), V2AuthError::UserExists),
        (user("ann", "", &["r"]), V2AuthError::EmptyPassword),
        (update("no", &["r"], &[]), V2AuthError::NoSuchUser),
        (update("bob", &["r", "s", "r"], &[]), V2AuthError::DuplicateRole(2)),
        (update("bob", &[], &["r"]), V2AuthError::UngrantedRole(0)),
        (update("bob", &["r"], &["r"]), V2AuthError::UserNotUpdated),
    ] {
        assert_eq!(put_user(&mut auth, put), Err(expected));
    }
    assert_eq!(auth.revision(), revision, "failed requests change nothing");
    // A role can be granted before it exists.
    assert_eq!(put_user(&mut auth, update("bob", &["s", "r"], &[])), Ok(updated(&["r", "s"])));
    assert_eq!(put_role(&mut auth, role("s", &["/s/*"], &[])), Ok(V2AuthOutcome::RoleCreated));
    let effective = |auth: &AuthState| {
        EffectivePermissions::clone(auth.permissions_of("bob", auth.revision()).unwrap())
    };
    assert!(effective(&auth).may_read_key(b"/s/x") && !effective(&auth).may_write_key(b"/s/x"));
    assert_eq!(put_user(&mut auth, update("bob", &[], &["s"])), Ok(updated(&["r"])));
    assert!(!effective(&auth).may_read_key(b"/s/x"));
    // A new password invalidates earlier logins.
    let before = auth.revision();
    assert_eq!(put_user(&mut auth, user("bob", "new", &[])), Ok(updated(&["r"])));
    assert!(
        auth.permissions_of("bob", before).is_none()
            && effective(&auth) == EffectivePermissions::default()
    );
    let delete = |name: &str| V2AuthChange::DeleteUser { name: name.to_owned() };
    assert_eq!(auth.change_v2(&delete("bob")), Ok(V2AuthOutcome::Done));
    assert_eq!(auth.change_v2(&delete("bob")), Err(V2AuthError::NoSuchUser));
}

#[test]
fn roles_are_created_and_changed() {
    let mut auth = AuthState::default();
    let result = put_role(&mut auth, role("w", &["/z", "/a/*"], &["/a/*"]));
    assert_eq!(result, Ok(V2AuthOutcome::RoleCreated));
    // Permissions without a v2 pattern are kept but not shown.
    let other = KeyRange { key: "/k".into(), range_end: "/z".into() };
    let permission = Permission { keys: other.clone(), read: true, write: true };
    auth.grant_permission("w", &permission).unwrap();
    let revision = auth.revision();
    let grant = |read: &[&str], write: &[&str]| V2RolePut {
        name: "w".to_owned(),
        grant: permissions(read, write),
        ..V2RolePut::default()
    };
    let revoke = |read: &[&str], write: &[&str]| V2RolePut {
        name: "w".to_owned(),
        revoke: permissions(read, write),
        ..V2RolePut::default()
    };
    for (put, expected) in [
        (role("w", &[], &[]), V2AuthError::RoleExists),
        (role(ROOT, &[], &[]), V2AuthError::RootRole),
        (grant(&["/y", "/z"], &[]), V2AuthError::DuplicateRead(1)),
        (grant(&[], &["/a/*"]), V2AuthError::DuplicateWrite(0)),
        (revoke(&["/none"], &["/z"]), V2AuthError::RoleNotUpdated),
        (V2RolePut { name: "no".to_owned(), ..grant(&["/"], &[]) }, V2AuthError::NoSuchRole),
        (V2RolePut { name: ROOT.to_owned(), ..grant(&["/"], &[]) }, V2AuthError::RootRole),
    ] {
        assert_eq!(put_role(&mut auth, put), Err(expected));
    }
    assert_eq!(auth.revision(), revision);
    let visible_patterns = |auth: &AuthState| patterns(&auth.roles()["w"]);
    assert_eq!(visible_patterns(&auth), [vec!["/a/*", "/z"], vec!["/a/*"]]);
    put_role(&mut auth, grant(&[], &["/z", "/b"])).unwrap();
    put_role(&mut auth, revoke(&["/a/*", "/z"], &["/a/*"])).unwrap();
    assert_eq!(visible_patterns(&auth), [vec![], vec!["/b", "/z"]]);
    let effective = auth.permissions_of_role("w");
    assert!(effective.may_write_key(b"/z") && !effective.may_read_key(b"/a/x"));
    assert!(effective.may_read(&other) && effective.may_write(&other));
    let delete = |name: &str| V2AuthChange::DeleteRole { name: name.to_owned() };
    assert_eq!(auth.change_v2(&delete("w")), Ok(V2AuthOutcome::Done));
    assert_eq!(auth.change_v2(&delete("w")), Err(V2AuthError::NoSuchRole));
    assert_eq!(auth.change_v2(&delete(ROOT)), Err(V2AuthError::RootRole));
}

#[test]
fn enabling_requires_root_and_creates_the_guest_role() {
    let mut auth = AuthState::default();
    assert_eq!(auth.change_v2(&V2AuthChange::Enable), Err(V2AuthError::NoRoot));
    assert_eq!(auth.change_v2(&V2AuthChange::Disable), Err(V2AuthError::AlreadyDisabled));
    // The user was created through v3 and has no role.
    auth.add_user(ROOT, Some(hash("pw"))).unwrap();
    auth.change_v2(&V2AuthChange::Enable).unwrap();
    assert_eq!(auth.change_v2(&V2AuthChange::Enable), Err(V2AuthError::AlreadyEnabled));
    assert!(auth.enabled() && auth.permissions_of(ROOT, auth.revision()).unwrap().is_root());
    let guest = auth.permissions_of_role(GUEST);
    assert!(guest.may_read_key(b"/a") && guest.may_write_key(b"/a/b"));
    assert!(!guest.may_read_key(b"a") && !guest.is_root());
    let delete = V2AuthChange::DeleteUser { name: ROOT.to_owned() };
    assert_eq!(auth.change_v2(&delete), Err(V2AuthError::RootUser));
    // As in etcd, the response says that the role was removed, but `root` keeps it.
    assert_eq!(put_user(&mut auth, update(ROOT, &[], &[ROOT])), Ok(updated(&[])));
    let again = put_user(&mut auth, update(ROOT, &[ROOT], &[]));
    assert_eq!(again, Err(V2AuthError::DuplicateRole(0)));
    assert!(auth.permissions_of(ROOT, auth.revision()).unwrap().is_root());
    // A deleted guest role stays deleted until authentication is enabled again.
    let delete = V2AuthChange::DeleteRole { name: GUEST.to_owned() };
    auth.change_v2(&delete).unwrap();
    assert_eq!(auth.permissions_of_role(GUEST), EffectivePermissions::default());
    auth.change_v2(&V2AuthChange::Disable).unwrap();
    assert!(!auth.enabled());
}
