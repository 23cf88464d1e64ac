//! Tests the effects of puts, deletions, leases, compactions and alarms on a state.

use std::sync::Arc;

use super::*;
use crate::storage::test_store::{TestStore, put, shown};
use crate::{
    command::{Command, V2Command, V2Op, V3DeleteRange, V3Put, V3RequestOp, V3Txn},
    storage::mvcc::{
        LeaseChange, Member,
        record::{Action, Change},
    },
    types::{LeaseId, MemberId},
};

fn lease_of(store: &TestStore, key: &str) -> i64 {
    store.state.key(key.as_bytes()).map_or(-1, |record| record.lease.0)
}

/// A put attaches the key to the lease that it specifies, or detaches it if there is none.
#[test]
fn a_key_is_attached_to_its_last_lease() {
    let mut store = TestStore::new();
    store.grant(1).unwrap();
    store.grant(2).unwrap();
    assert_eq!(store.grant(1), Err(V3Error::LeaseExists));
    let keys_of_leases =
        |store: &TestStore| [store.attached(1).join(" "), store.attached(2).join(" ")];
    store.put_on("a", 1).unwrap();
    store.put_on("b", 1).unwrap();
    assert_eq!(keys_of_leases(&store), ["a b", ""]);
    store.put_on("a", 2).unwrap();
    assert_eq!(keys_of_leases(&store), ["b", "a"]);
    store.put("a", "alone");
    assert_eq!(keys_of_leases(&store), ["b", ""]);
    store.put_on("a", 2).unwrap();
    store.put_on("a", 2).unwrap();
    assert_eq!(keys_of_leases(&store), ["b", "a"]);
    assert_eq!(store.delete("a"), 1);
    assert_eq!(keys_of_leases(&store), ["b", ""]);
    assert_eq!(store.put_on("c", 3), Err(V3Error::LeaseNotFound));
    let keep = V3Put { ignore_lease: true, ..put("b", "kept") };
    store.v3(V3Op::Put(keep)).result.unwrap();
    assert_eq!(keys_of_leases(&store), ["b", ""]);
}

/// Revoking a lease deletes its keys in one revision. A lease without keys creates no revision.
#[test]
fn a_revoked_lease_deletes_its_keys() {
    let mut store = TestStore::new();
    store.grant(1).unwrap();
    store.grant(-2).unwrap();
    assert_eq!(store.state.revision, Revision(1), "a grant makes no revision");
    for key in ["c", "a", "b"] {
        store.put_on(key, 1).unwrap();
    }
    store.put("d", "stays");
    let applied = store.v3(V3Op::LeaseRevoke { id: LeaseId(1) });
    assert_eq!((applied.revision, applied.result), (Revision(6), Ok(V3Outcome::Done)));
    assert_eq!((store.read("a..", 0), store.read("a..c", 5)), ("d=stays".into(), "a=v b=v".into()));
    let record = store.state.history.last().unwrap();
    assert_eq!(record.action, Action::Expire);
    let deleted: Vec<&[u8]> = record.changes.iter().map(Change::key).collect();
    assert_eq!(deleted, [b"a", b"b", b"c"]);
    assert_eq!(store.revoke(1), Err(V3Error::LeaseNotFound));
    assert_eq!(store.revoke(-2), Ok(V3Outcome::Done));
    assert_eq!(store.state.revision, Revision(6));
    assert!(store.state.attached.is_empty());
}

/// Each expired lease is removed in a separate revision. An expiry from another term is ignored.
#[test]
fn leases_expire_in_the_given_order() {
    let mut store = TestStore::new();
    for (id, key) in [(1, "a"), (2, "b"), (3, "c")] {
        store.grant(id).unwrap();
        store.put_on(key, id).unwrap();
    }
    let leases = vec![LeaseId(2), LeaseId(9), LeaseId(1)];
    let stale = V3Op::LeaseExpire { leases: leases.clone(), term: Term(0) };
    assert_eq!(store.v3(stale).revision, Revision(4));
    let expire =
        Command::V3(V3Command { caller: None, op: V3Op::LeaseExpire { leases, term: Term(1) } });
    let outcome = store.apply(expire);
    let deleted: Vec<&[u8]> =
        outcome.records.iter().map(|record| record.changes[0].key()).collect();
    assert_eq!(deleted, [b"b", b"a"]);
    assert_eq!(
        outcome.leases.to_vec(),
        [LeaseChange::Revoked(LeaseId(2)), LeaseChange::Revoked(LeaseId(1))]
    );
    assert_eq!(store.read("a..", 0), "c=v");
}

/// A key has either a v2 TTL or a v3 lease, depending on the last write.
#[test]
fn the_last_write_decides_between_a_v2_ttl_and_a_v3_lease() {
    let mut store = TestStore::new();
    store.grant(1).unwrap();
    let v3_leases = |store: &TestStore| store.state.leases().filter(|lease| lease.is_v3()).count();
    let v2_leases = |store: &TestStore| store.state.leases().count() - v3_leases(store);

    store.v2_set("/k", 30);
    assert_eq!((v2_leases(&store), v3_leases(&store)), (1, 1));
    let v2_lease = lease_of(&store, "/k");
    assert_ne!(v2_lease, 0);
    assert_eq!(
        store.put_on("/other", v2_lease),
        Err(V3Error::LeaseNotFound),
        "v3 cannot use the lease of a v2 TTL"
    );
    assert_eq!(store.revoke(v2_lease), Err(V3Error::LeaseNotFound), "v3 cannot revoke it either");
    assert_eq!(store.grant(v2_lease), Err(V3Error::LeaseExists));

    let keep = V3Put { ignore_lease: true, ..put("/k", "kept") };
    store.v3(V3Op::Put(keep)).result.unwrap();
    assert_eq!((v2_leases(&store), lease_of(&store, "/k")), (1, v2_lease));
    assert_ne!(store.state.key(b"/k").unwrap().expires, UnixNanos(0));

    store.put_on("/k", 1).unwrap();
    assert_eq!((v2_leases(&store), v3_leases(&store)), (0, 1), "the put has removed the TTL");
    assert_eq!(store.attached(1), ["/k"]);

    store.v2_set("/k", 0);
    assert!(store.attached(1).is_empty(), "the v2 write has detached the key");
    assert_eq!((v3_leases(&store), lease_of(&store, "/k")), (1, 0), "the v3 lease still exists");

    store.put_on("/k", 1).unwrap();
    store.v2_set("/k", 30);
    assert_eq!((store.attached(1).len(), v2_leases(&store)), (0, 1));
    assert_eq!(store.delete("/k"), 1);
    assert_eq!(v2_leases(&store), 0);

    store.put_on("/d/k", 1).unwrap();
    let delete = V2Op::Delete { dir: true, recursive: true };
    store.apply(Command::V2(V2Command { path: b"/d".to_vec(), op: delete, caller: None }));
    assert!(store.attached(1).is_empty());
    store.revoke(1).unwrap();
}

#[test]
fn compaction_accepts_only_later_existing_revisions() {
    let mut store = TestStore::new();
    assert_eq!(store.compact(0), Ok(V3Outcome::Done), "etcd accepts it on a new store");
    assert_eq!(store.compact(-1), Err(V3Error::Compacted));
    assert_eq!(store.compact(2), Err(V3Error::FutureRevision));
    for value in ["1", "2", "3"] {
        store.put("a", value);
    }
    for (revision, expected) in [
        (5, Err(V3Error::FutureRevision)),
        (i64::MAX, Err(V3Error::FutureRevision)),
        (2, Ok(V3Outcome::Done)),
        (2, Err(V3Error::Compacted)),
        (1, Err(V3Error::Compacted)),
        (0, Err(V3Error::Compacted)),
        (i64::MIN, Err(V3Error::Compacted)),
        (4, Ok(V3Outcome::Done)),
        (4, Err(V3Error::Compacted)),
    ] {
        assert_eq!(store.compact(revision), expected, "at {revision}");
        assert_eq!(store.state.revision, Revision(4), "a compaction makes no revision");
    }
}

/// Puts and deletions return the previous versions on request. The version counter restarts after a
/// deletion.
#[test]
fn puts_and_deletions_return_previous_versions() {
    let mut store = TestStore::new();
    let put_with_prev =
        |key: &str, value: &str| V3Op::Put(V3Put { prev_kv: true, ..put(key, value) });
    for (value, before, version, create) in [("1", "", 1, 2), ("2", "a=1", 2, 2)] {
        let Ok(V3Outcome::Put(prev)) = store.v3(put_with_prev("a", value)).result else {
            panic!("not a put")
        };
        assert_eq!(shown(&prev), before);
        let now = store.state.key(b"a").unwrap();
        assert_eq!((now.version, now.create_revision), (version, Revision(create)));
    }
    store.put("b", "1");
    let delete = |text| {
        V3Op::DeleteRange(V3DeleteRange {
            keys: crate::storage::test_store::keys(text),
            prev_kv: true,
        })
    };
    for (text, deleted, revision) in
        [("x", "", 4), ("b..a", "", 4), ("a..", "a=2 b=1", 5), ("a..", "", 5)]
    {
        let applied = store.v3(delete(text));
        let Ok(V3Outcome::DeleteRange(count, prev)) = applied.result else {
            panic!("not a deletion")
        };
        assert_eq!(
            (shown(&prev).as_str(), applied.revision),
            (deleted, Revision(revision)),
            "{text}"
        );
        assert_eq!(count as usize, prev.len());
    }
    store.put("a", "again");
    let now = store.state.key(b"a").unwrap();
    assert_eq!((now.version, now.create_revision), (1, Revision(6)));
}

/// A full store rejects operations that need space. A corrupt store rejects all operations.
#[test]
fn alarms_block_operations() {
    let mut store = TestStore::new();
    let member = Member { id: MemberId(1), ..Member::default() };
    store.state.membership = Arc::new(crate::storage::mvcc::Membership::new(vec![member.clone()]));
    store.put("a", "1");
    store.grant(1).unwrap();
    let txn = |op: V3RequestOp| V3Op::Txn(V3Txn { failure: vec![op], ..V3Txn::default() });
    let range = V3DeleteRange { keys: crate::storage::test_store::keys("x"), prev_kv: false };
    let ops = [
        (V3Op::Put(put("a", "2")), false),
        (V3Op::LeaseGrant { id: LeaseId(2), ttl: 5 }, false),
        (txn(V3RequestOp::Put(put("a", "2"))), false),
        (txn(V3RequestOp::DeleteRange(range.clone())), true),
        (V3Op::DeleteRange(range), true),
        (V3Op::Compact { revision: 2 }, true),
        (V3Op::LeaseRevoke { id: LeaseId(1) }, true),
    ];
    for kind in [AlarmKind::NoSpace, AlarmKind::Corrupt] {
        store.apply(Command::Alarm { member: member.id, kind, raised: true });
        for (op, is_allowed) in &ops {
            let result = store.v3(op.clone()).result;
            match kind {
                AlarmKind::Corrupt => assert_eq!(result, Err(V3Error::Corrupt), "{op:?}"),
                AlarmKind::NoSpace if *is_allowed => assert!(result.is_ok(), "{op:?}: {result:?}"),
                AlarmKind::NoSpace => assert_eq!(result, Err(V3Error::NoSpace), "{op:?}"),
            }
        }
        store.apply(Command::Alarm { member: member.id, kind, raised: false });
    }
    store.put("a", "3");
}

/// Existing logs must replay to the same state, which only a login leaves unchanged.
#[test]
fn the_corrupt_alarm_allows_logins_but_no_change_of_users() {
    use crate::{
        command::{AuthChange, AuthInfo, PasswordHash, TokenHash},
        storage::mvcc::auth::ROOT,
    };

    let mut store = TestStore::new();
    let auth = Arc::make_mut(&mut store.state.auth);
    auth.add_user(ROOT, Some(PasswordHash(String::new()))).unwrap();
    auth.grant_role(ROOT, ROOT).unwrap();
    auth.enable().unwrap();
    let (user, auth_revision) = (ROOT.to_owned(), auth.revision());
    store.apply(Command::Alarm { member: MemberId(7), kind: AlarmKind::Corrupt, raised: true });
    let (auth_before, revision_before) = (Arc::clone(&store.state.auth), store.state.revision);
    let login = AuthChange::Login { user: user.clone(), token: TokenHash([0; 32]), auth_revision };
    for (change, expected) in [
        (login, Ok(V3Outcome::Done)),
        (AuthChange::RoleAdd { name: "role".to_owned() }, Err(V3Error::Corrupt)),
        (AuthChange::Disable, Err(V3Error::Corrupt)),
    ] {
        let caller = Some(AuthInfo { user: user.clone(), auth_revision });
        let command = V3Command { caller, op: V3Op::Auth(change) };
        let outcome = apply(&mut store.state, Term(1), UnixNanos(0), &command);
        assert_eq!(outcome.applied.result, expected, "{command:?}");
        assert!(Arc::ptr_eq(&store.state.auth, &auth_before), "{command:?}");
        assert_eq!(store.state.revision, revision_before);
    }
}

/// This holds even if the waiting client has lost its permissions or its user was deleted.
#[test]
fn releasing_a_contender_needs_no_permission() {
    use crate::{command::PasswordHash, storage::mvcc::auth::ROOT};

    let mut store = TestStore::new();
    store.grant(1).unwrap();
    store.put_on("n/1", 1).unwrap();
    let created = store.state.key(b"n/1").unwrap().create_revision;
    let auth = Arc::make_mut(&mut store.state.auth);
    auth.add_user(ROOT, Some(PasswordHash(String::new()))).unwrap();
    auth.grant_role(ROOT, ROOT).unwrap();
    auth.enable().unwrap();
    let release = |created| V3Op::ReleaseContender { key: "n/1".into(), created };
    store.v3(release(created.next())).result.unwrap();
    assert!(store.state.key(b"n/1").is_some(), "the key was created at another revision");
    store.v3(release(created)).result.unwrap();
    assert!(store.state.key(b"n/1").is_none() && store.attached(1).is_empty());
    let revision = store.state.revision;
    store.v3(release(created)).result.unwrap();
    assert_eq!(store.state.revision, revision);
}
