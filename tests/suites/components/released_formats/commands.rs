//! One command of each kind, with every optional field both present and absent, in an order in
//! which a member can apply them.

use bytes::Bytes;
use callboard::{
    command::{
        AlarmKind, AuthChange, AuthInfo, Command, CompareResult, CompareTarget, KeyRange,
        MemberChange, PasswordHash, Permission, Proposal, ProposalId, SortOrder, SortTarget,
        TokenHash, V2AuthChange, V2AuthInfo, V2Command, V2Compare, V2Op, V2Permissions, V2RolePut,
        V2UserPut, V2Write, V3Command, V3Compare, V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp,
        V3Txn,
    },
    storage::{
        apply::Applied,
        mvcc::{Member, State},
    },
    types::{ClusterId, LeaseId, MemberId, Revision, Term, UnixNanos},
};

pub const CLUSTER: ClusterId = ClusterId(0xcdf8_1819_4e3a_8c32);
pub const N1: MemberId = MemberId(0x8e9e_05c5_2164_694d);
pub const N2: MemberId = MemberId(0x91bc_3c39_8fb3_c146);
const N3: MemberId = MemberId(0xe1c9_682a_dc94_02db);
const N4: MemberId = MemberId(0x0c99_4f65_2879_1705);
/// 2026-01-01.
const START_TIME: u64 = 1_767_225_600_000_000_000;

/// What [`apply_all`] reports, in order.
pub enum Step<'a> {
    /// `proposal` was applied and resulted in `state`.
    Applied { name: &'a str, proposal: &'a Proposal, state: &'a State },
    /// The release saved `state` as a snapshot here.
    Snapshot { name: &'a str, state: &'a State },
}

/// A state, and a callback for each command applied to it.
struct Replay<'a> {
    state: State,
    report: &'a mut dyn FnMut(Step<'_>),
}

impl Replay<'_> {
    fn apply(&mut self, name: &str, command: Command) -> Applied {
        let index = self.state.applied_index.next();
        let term = Term(if index.0 < 30 { 2 } else { 300 });
        let proposal = Proposal {
            id: ProposalId(ProposalId::first_of(0xabcde).0 + index.0),
            member: if index.0.is_multiple_of(2) { N1 } else { N2 },
            time: UnixNanos(START_TIME + index.0 * 1_000_000_007),
            command,
        };
        let outcome = self.state.apply(index, term, Some(&proposal));
        (self.report)(Step::Applied { name, proposal: &proposal, state: &self.state });
        outcome.applied
    }

    fn snapshot(&mut self, name: &str) {
        (self.report)(Step::Snapshot { name, state: &self.state });
    }

    fn v2(&mut self, name: &str, path: &str, op: V2Op) {
        self.v2_by(name, None, path, op);
    }

    fn v2_by(&mut self, name: &str, caller: Option<V2AuthInfo>, path: &str, op: V2Op) {
        let applied = self.apply(name, Command::V2(V2Command { path: path.into(), op, caller }));
        assert!(matches!(applied, Applied::V2(Ok(_))), "{name}: {applied:?}");
    }

    fn v3(&mut self, name: &str, op: V3Op) {
        self.v3_by(name, None, op);
    }

    fn v3_by(&mut self, name: &str, caller: Option<&str>, op: V3Op) {
        let caller = caller.map(|user| self.caller(user));
        let applied = self.apply(name, Command::V3(V3Command { caller, op }));
        let Applied::V3(applied) = applied else { panic!("{name}: {applied:?}") };
        assert!(applied.result.is_ok() != name.ends_with("-refused"), "{name}: {applied:?}");
    }

    fn auth(&mut self, name: &str, change: AuthChange) {
        let caller = self.state.auth().enabled().then_some("root");
        self.v3_by(name, caller, V3Op::Auth(change));
    }

    fn caller(&self, user: &str) -> AuthInfo {
        AuthInfo { user: user.to_owned(), auth_revision: self.state.auth().revision() }
    }
}

fn value(text: &str) -> V2Write {
    V2Write { value: text.to_owned().into(), ..V2Write::default() }
}

fn directory() -> V2Write {
    V2Write { dir: true, ..V2Write::default() }
}

fn with_ttl(write: V2Write, seconds: u64) -> V2Write {
    V2Write { ttl: Some(seconds), ..write }
}

fn compare(prev_value: &str, prev_index: Revision) -> V2Compare {
    V2Compare { prev_value: prev_value.into(), prev_index: prev_index.0 }
}

fn put(key: &str, value: &str) -> V3Put {
    V3Put { key: key.to_owned().into(), value: value.to_owned().into(), ..V3Put::default() }
}

fn leased(key: &str, lease: i64) -> V3Op {
    V3Op::Put(V3Put { lease: LeaseId(lease), ..put(key, "leased") })
}

fn keys(key: &str, range_end: &str) -> KeyRange {
    KeyRange { key: key.to_owned().into(), range_end: range_end.to_owned().into() }
}

fn delete(key: &str, range_end: &str) -> V3DeleteRange {
    V3DeleteRange { keys: keys(key, range_end), prev_kv: false }
}

fn check(key: &str, range_end: &str, result: CompareResult, target: CompareTarget) -> V3Compare {
    V3Compare { keys: keys(key, range_end), result, target }
}

fn hash(password: &str) -> PasswordHash {
    PasswordHash(format!("$2b$10$abcdefghijklmnopqrstuu{password:.<31}"))
}

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|text| (*text).to_owned()).collect()
}

/// Applies all commands, starting from a new cluster.
pub fn apply_all(report: &mut dyn FnMut(Step<'_>)) {
    let first = |id, url| Member { id, peer_urls: strings(&[url]), ..Member::default() };
    let joining = State::new(vec![]);
    report(Step::Snapshot { name: "joining-member", state: &joining });
    let first = vec![first(N1, "http://10.0.0.1:2380"), first(N2, "http://10.0.0.2:2380")];
    let mut replay = Replay { state: State::bootstrap(first), report };
    replay.snapshot("first-member");
    change_members(&mut replay);
    write_v2(&mut replay);
    replay.snapshot("v2");
    write_v3(&mut replay);
    replay.snapshot("v3");
    change_users(&mut replay);
    let alarm = |member, kind, raised| Command::Alarm { member, kind, raised };
    replay.apply("alarm-corrupt", alarm(N2, AlarmKind::Corrupt, true));
    replay.apply("alarm-no-space", alarm(N1, AlarmKind::NoSpace, true));
    replay.snapshot("users");
    replay.apply("alarm-corrupt-cleared", alarm(N2, AlarmKind::Corrupt, false));
    replay.apply("alarm-no-space-cleared", alarm(N1, AlarmKind::NoSpace, false));
    replay.auth("v3-auth-disable", AuthChange::Disable);
}

fn change_members(replay: &mut Replay<'_>) {
    let client_urls = strings(&["http://10.0.0.1:2379", "https://10.0.0.1:2378"]);
    let publish = Command::PublishMember { id: N1, name: "n1".to_owned(), client_urls };
    replay.apply("publish-member", publish);
    let mut change = |name, change| _ = replay.apply(name, Command::Members(change));
    let add = |id, urls: &[&str], learner, learners_max| MemberChange::Add {
        id,
        peer_urls: strings(urls),
        learner,
        learners_max,
    };
    let learner_urls = ["http://10.0.0.3:2380", "http://[::1]:2380"];
    change("member-add-learner", add(N3, &learner_urls, true, Some(1)));
    change("member-add-learner-refused", add(MemberId(5), &["http://a:1"], true, Some(1)));
    change("member-add-learner-unlimited", add(N4, &["http://10.0.0.4:2380"], true, None));
    change("member-promote", MemberChange::Promote { id: N3 });
    change("member-add", add(MemberId(6), &["http://10.0.0.6:2380"], false, None));
    let peer_urls = strings(&["http://10.0.0.2:12380", "http://10.0.1.2:2380"]);
    change("member-update", MemberChange::Update { id: N2, peer_urls });
    change("member-remove", MemberChange::Remove { id: MemberId(6) });

    replay.apply("checkpoint", Command::Checkpoint);
}

fn write_v2(replay: &mut Replay<'_>) {
    replay.v2("v2-set", "/a", V2Op::Set(value("1")));
    replay.v2("v2-set-with-ttl", "/ttl", V2Op::Set(with_ttl(value("short"), 5)));
    replay.v2("v2-set-directory", "/dir", V2Op::Set(directory()));
    replay.v2("v2-set-directory-with-ttl", "/dir/t", V2Op::Set(with_ttl(directory(), 100)));
    replay.v2("v2-set-below-directory", "/dir/t/key", V2Op::Set(value("below")));
    let refresh = V2Write { refresh: true, ..with_ttl(value(""), 50) };
    replay.v2("v2-refresh", "/ttl", V2Op::Set(refresh));
    replay.v2("v2-create", "/new", V2Op::Create(value("new")));
    replay.v2("v2-create-directory", "/queue", V2Op::Create(directory()));
    let job = with_ttl(value("job"), 3_000_000);
    replay.v2("v2-create-in-order", "/queue", V2Op::CreateInOrder(job));
    replay.v2("v2-update", "/new", V2Op::Update(value("updated")));
    replay.v2("v2-update-directory", "/queue", V2Op::Update(with_ttl(directory(), 1000)));

    let swap = |compare, write| V2Op::CompareAndSwap { compare, write };
    let no_index = Revision(0);
    replay.v2("v2-swap-if-value", "/new", swap(compare("updated", no_index), value("2")));
    let found = compare("", replay.state.revision);
    replay.v2("v2-swap-if-index", "/new", swap(found, with_ttl(value("3"), 70_000)));
    let found = compare("3", replay.state.revision);
    replay.v2("v2-swap-if-both", "/new", swap(found, value("4")));
    replay.v2("v2-replace-key-by-directory", "/new", V2Op::Set(directory()));
    replay.v2("v2-delete", "/a", V2Op::Delete { dir: false, recursive: false });
    replay.v2("v2-delete-directory", "/new", V2Op::Delete { dir: true, recursive: false });
    replay.v2("v2-set-deep", "/x/y/z", V2Op::Set(value("deep")));
    replay.v2("v2-set-deep-directory", "/x/e/f", V2Op::Set(directory()));
    replay.v2("v2-delete-recursive", "/x", V2Op::Delete { dir: false, recursive: true });

    replay.v2("v2-set-c", "/c", V2Op::Set(value("c")));
    let found = compare("c", no_index);
    replay.v2("v2-delete-if-value", "/c", V2Op::CompareAndDelete(found));
    replay.v2("v2-set-c-again", "/c", V2Op::Set(value("d")));
    let found = compare("", replay.state.revision);
    replay.v2("v2-delete-if-index", "/c", V2Op::CompareAndDelete(found));
    let lease = replay.state.key(b"/ttl").expect("v2-refresh kept it").lease;
    let leases = vec![lease, LeaseId((1 << 62) + 1)];
    replay.apply("v2-expire", Command::Expire { leases });
    replay.v2("v2-set-after-expiry", "/ttl", V2Op::Set(with_ttl(value("long"), 1 << 33)));
}

fn write_v3(replay: &mut Replay<'_>) {
    let revision = replay.state.revision;
    replay.apply("compact", Command::Compact { revision });
    let grant = |id, ttl| V3Op::LeaseGrant { id: LeaseId(id), ttl };
    replay.v3("v3-lease-grant", grant(0x694d_05c5_2164_8e9e, 60));
    replay.v3("v3-lease-grant-7", grant(7, 9_000_000_000));
    replay.v3("v3-lease-grant-negative", grant(-8, 600));
    replay.v3("v3-lease-grant-9", grant(9, 1));
    replay.v3("v3-lease-grant-10", grant(10, 10));
    replay.v3("v3-put", V3Op::Put(put("k", "v")));
    let binary = V3Put {
        key: Bytes::from_static(b"\0\xff"),
        value: (0..=255).collect::<Vec<u8>>().into(),
        ..V3Put::default()
    };
    replay.v3("v3-put-binary", V3Op::Put(binary));
    replay.v3("v3-put-with-lease", leased("leased/7", 7));
    replay.v3("v3-put-with-negative-lease", leased("leased/-8", -8));
    replay.v3("v3-put-with-lease-9", leased("leased/9", 9));
    replay.v3("v3-put-with-lease-10", leased("leased/10", 10));
    replay.v3("v3-put-return-previous", V3Op::Put(V3Put { prev_kv: true, ..put("k", "w") }));
    let keep_value = V3Put { ignore_value: true, lease: LeaseId(7), ..put("k", "") };
    replay.v3("v3-put-keep-value", V3Op::Put(keep_value));
    replay.v3("v3-put-keep-lease", V3Op::Put(V3Put { ignore_lease: true, ..put("k", "x") }));
    for (name, key) in
        [("v3-put-p1", "p/1"), ("v3-put-p2", "p/2"), ("v3-put-q", "q"), ("v3-put-z", "z/1")]
    {
        replay.v3(name, V3Op::Put(put(key, key)));
    }
    replay.v3("v3-delete", V3Op::DeleteRange(delete("q", "")));
    let range = V3DeleteRange { prev_kv: true, ..delete("p/", "p/2") };
    replay.v3("v3-delete-range", V3Op::DeleteRange(range));
    replay.v3("v3-delete-from-key", V3Op::DeleteRange(delete("z", "\0")));
    transactions(replay);

    replay.v3("v3-lease-revoke", V3Op::LeaseRevoke { id: LeaseId(10) });
    let term = replay.state.applied_term;
    let leases = vec![LeaseId(9), LeaseId(99)];
    replay.v3("v3-lease-expire", V3Op::LeaseExpire { leases, term });
    let leases = vec![(LeaseId(7), 8_999_999_000), (LeaseId(-8), 500)];
    replay.v3("v3-lease-checkpoint", V3Op::LeaseCheckpoint { leases, term });
    replay.v3("v3-put-waiting", leased("lock/694d", 7));
    let created = replay.state.revision;
    replay.v3("v3-leave", V3Op::ReleaseContender { key: "lock/694d".into(), created });
    replay.v3("v3-compact", V3Op::Compact { revision: created.0 as i64 - 8 });
    replay.v3("v3-compact-refused", V3Op::Compact { revision: -1 });
}

fn transactions(replay: &mut Replay<'_>) {
    let compare = vec![
        check("k", "", CompareResult::Equal, CompareTarget::Version(4)),
        check("k", "", CompareResult::Greater, CompareTarget::Create(2)),
        check("k", "", CompareResult::Less, CompareTarget::Mod(1 << 40)),
        check("k", "", CompareResult::NotEqual, CompareTarget::Value("v".into())),
        check("leased/", "leased0", CompareResult::Greater, CompareTarget::Lease(-9)),
    ];
    let read = V3Range {
        keys: keys("a", "zz"),
        limit: 10,
        revision: replay.state.revision.0 as i64 - 1,
        sort_order: SortOrder::Descend,
        sort_target: SortTarget::Create,
        keys_only: true,
        count_only: false,
        min_mod_revision: 3,
        max_mod_revision: 70_000,
        min_create_revision: 5,
        max_create_revision: 1 << 40,
    };
    let success = vec![
        V3RequestOp::Put(put("txn/1", "first")),
        V3RequestOp::Range(read),
        V3RequestOp::DeleteRange(delete("p/2", "")),
        V3RequestOp::Put(put("k", "last")),
    ];
    let txn = V3Txn { compare, success, failure: vec![] };
    replay.v3("v3-txn-all-comparisons", V3Op::Txn(txn));
    assert!(replay.state.key(b"txn/1").is_some(), "the comparisons hold");

    let sorted = |sort_order, sort_target| {
        V3RequestOp::Range(V3Range {
            keys: keys("k", ""),
            sort_order,
            sort_target,
            ..V3Range::default()
        })
    };
    let count = V3Range { count_only: true, limit: -1, ..V3Range::default() };
    let success = vec![
        sorted(SortOrder::None, SortTarget::Key),
        sorted(SortOrder::Ascend, SortTarget::Version),
        sorted(SortOrder::Descend, SortTarget::Mod),
        sorted(SortOrder::Ascend, SortTarget::Value),
        V3RequestOp::Range(count),
    ];
    replay.v3("v3-txn-reads", V3Op::Txn(V3Txn { success, ..V3Txn::default() }));
    let inner = V3Txn {
        compare: vec![check("none", "", CompareResult::Equal, CompareTarget::Create(0))],
        success: vec![V3RequestOp::Put(put("txn/2", "nested"))],
        failure: vec![V3RequestOp::DeleteRange(delete("k", ""))],
    };
    let txn = V3Txn {
        compare: vec![check("k", "", CompareResult::Equal, CompareTarget::Value("no".into()))],
        success: vec![V3RequestOp::Put(put("wrong", ""))],
        failure: vec![V3RequestOp::Put(put("txn/0", "before")), V3RequestOp::Txn(inner)],
    };
    replay.v3("v3-txn-nested", V3Op::Txn(txn));
    let success = vec![
        V3RequestOp::Put(put("txn/3", "deleted at once")),
        V3RequestOp::DeleteRange(delete("txn/3", "")),
    ];
    replay.v3("v3-txn-put-and-delete", V3Op::Txn(V3Txn { success, ..V3Txn::default() }));
    replay.v3("v3-txn-empty", V3Op::Txn(V3Txn::default()));
}

fn change_users(replay: &mut Replay<'_>) {
    let (ann, bob, root) = (|| "ann".to_owned(), || "bob".to_owned(), || "root".to_owned());
    let (reader, writer) = (|| "reader".to_owned(), || "writer".to_owned());
    let add = |name, password_hash| AuthChange::UserAdd { name, password_hash };
    replay.auth("v3-user-add", add(root(), Some(hash("root"))));
    replay.auth("v3-user-add-without-password", add(ann(), None));
    replay.auth("v3-user-add-bob", add(bob(), Some(hash("bob"))));
    let change = AuthChange::UserChangePassword { name: bob(), password_hash: hash("new") };
    replay.auth("v3-user-change-password", change);
    replay.auth("v3-role-add", AuthChange::RoleAdd { name: reader() });
    replay.auth("v3-role-add-writer", AuthChange::RoleAdd { name: writer() });
    let grant = |name, key, range_end, read, write| AuthChange::RoleGrantPermission {
        name,
        permission: Permission { keys: keys(key, range_end), read, write },
    };
    replay.auth("v3-role-grant-read", grant(reader(), "k", "", true, false));
    replay.auth("v3-role-grant-write", grant(writer(), "p/", "p0", false, true));
    replay.auth("v3-role-grant-both", grant(writer(), "x", "\0", true, true));
    let revoke = AuthChange::RoleRevokePermission { name: writer(), keys: keys("x", "\0") };
    replay.auth("v3-role-revoke", revoke);
    let grant = |user, role| AuthChange::UserGrantRole { user, role };
    replay.auth("v3-user-grant-role", grant(ann(), reader()));
    replay.auth("v3-user-grant-role-writer", grant(ann(), writer()));
    replay.auth("v3-user-grant-role-root", grant(root(), root()));
    let revoke = AuthChange::UserRevokeRole { user: ann(), role: reader() };
    replay.auth("v3-user-revoke-role", revoke);
    replay.auth("v3-auth-enable", AuthChange::Enable);
    let token = TokenHash(std::array::from_fn(|at| (at * 8) as u8));
    let auth_revision = replay.state.auth().revision();
    replay.auth("v3-login", AuthChange::Login { user: root(), token, auth_revision });
    replay.v3_by("v3-put-by-user", Some("ann"), V3Op::Put(put("p/ann", "hers")));
    replay.v3_by("v3-put-by-user-refused", Some("bob"), V3Op::Put(put("p/bob", "")));

    let mut change = |name, change| replay.auth(name, AuthChange::V2(change));
    let permissions = |read: &[KeyRange], write: &[KeyRange]| V2Permissions {
        read: read.to_vec(),
        write: write.to_vec(),
    };
    let below = || keys("/v2/", "/v20");
    let role = V2RolePut {
        name: "v2".to_owned(),
        permissions: permissions(&[below(), keys("/r", "")], &[keys("/w", "")]),
        ..V2RolePut::default()
    };
    change("v2-role-add", V2AuthChange::PutRole(role));
    let role = V2RolePut {
        name: "v2".to_owned(),
        grant: permissions(&[], &[below()]),
        revoke: permissions(&[keys("/r", "")], &[]),
        ..V2RolePut::default()
    };
    change("v2-role-change", V2AuthChange::PutRole(role));
    let user = V2UserPut {
        name: "eve".to_owned(),
        password_hash: Some(hash("eve")),
        roles: strings(&["reader", "v2"]),
        ..V2UserPut::default()
    };
    change("v2-user-add", V2AuthChange::PutUser(user));
    let user = V2UserPut {
        name: "eve".to_owned(),
        grant: vec![writer()],
        revoke: vec![reader()],
        ..V2UserPut::default()
    };
    change("v2-user-change", V2AuthChange::PutUser(user));
    change("v2-auth-disable", V2AuthChange::Disable);
    change("v2-auth-enable", V2AuthChange::Enable);

    let eve = V2AuthInfo::User(replay.caller("eve"));
    replay.v2_by("v2-set-by-user", Some(eve), "/v2/key", V2Op::Set(value("hers")));
    replay.v2_by("v2-set-by-guest", Some(V2AuthInfo::Guest), "/v2/key", V2Op::Set(value("ours")));
    replay.auth("v2-user-delete", AuthChange::V2(V2AuthChange::DeleteUser { name: "eve".into() }));
    replay.auth("v2-role-delete", AuthChange::V2(V2AuthChange::DeleteRole { name: "v2".into() }));
    replay.auth("v3-user-delete", AuthChange::UserDelete { name: bob() });
    replay.auth("v3-role-delete", AuthChange::RoleDelete { name: reader() });
}
