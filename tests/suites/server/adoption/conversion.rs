//! What the conversion of etcd's data preserves, and how the two programs' files are kept apart.

use std::fs;

use callboard::http::v3::pb::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use serde_json::json;
use test_support::{clock::poll, grpc::Grpc, http::Client, server::Server};

use super::{
    CALLBOARD, Member, WAIT,
    agreement::put,
    cluster::{keys, retry},
    run,
    workload::{Gateway, b64},
};

#[test]
fn a_v3_role_named_guest_gives_no_anonymous_access() {
    let mut member = Member::single(&["--enable-v2=true"]);
    // An empty v2 directory does not stand in the way of v3 authentication.
    Client::new(member.addr()).put("/old", &[("dir", "true")]).unwrap();
    put(&member, "/app/key", "hidden");
    let permission = json!({"permType": "READ", "key": b64("/app/"), "range_end": b64("/app0")});
    for (path, body) in [
        ("user/add", json!({"name": "root", "password": "secret"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("role/add", json!({"name": "guest"})),
        ("role/grant", json!({"name": "guest", "perm": permission})),
        ("user/add", json!({"name": "visitor", "password": "secret"})),
        ("user/grant", json!({"user": "visitor", "role": "guest"})),
        ("enable", json!({})),
    ] {
        retry(&member, &format!("auth/{path}"), body);
    }
    let snapshot = member.server.data_dir().with_file_name("etcd.db").display().to_string();
    let endpoint = format!("--endpoints={}", member.addr());
    let as_root =
        |args: &[&str]| run(CALLBOARD, &[&[&endpoint, "--user=root:secret"], args].concat());
    assert!(as_root(&["snapshot", "save", &snapshot]).0);
    member.server.kill();
    assert!(member.check(&[]).1.contains("renamed to guest-v3"));
    member.adopt();
    member.server.wait_ready();
    let mut restored = Server::prepare(&[]);
    let (_, said) = run(CALLBOARD, &["restore", &snapshot, restored.data_dir().to_str().unwrap()]);
    assert!(said.contains("renamed to guest-v3"), "{said}");
    restored.spawn();
    restored.wait_ready();

    for addr in [member.addr(), restored.client_addr()] {
        for path in ["/v2/keys/app/key", "/kv/app/key"] {
            assert_eq!(Client::new(addr).get(path).unwrap().status(), 401, "{path}");
        }
        let mut visitor = Gateway::new(addr);
        assert!(visitor.log_in("visitor", "secret"));
        let read = visitor.call("kv/range", json!({"key": b64("/app/key")}));
        assert_eq!(read["kvs"][0]["value"], b64("hidden"));
    }
    assert!(!as_root(&["doctor"]).1.contains("without credentials"));
    assert!(as_root(&["role", "add", "guest"]).0);
    assert!(as_root(&["role", "grant-permission", "guest", "read", "/app/", "--prefix"]).0);
    let (_, report) = as_root(&["doctor"]);
    assert!(report.contains("without credentials can read keys through /v2/keys"), "{report}");
}

#[test]
fn a_watch_at_the_compacted_revision_misses_no_deletion() {
    let mut member = Member::single(&[]);
    put(&member, "a", "1");
    retry(&member, "kv/deleterange", json!({"key": b64("a")})); // revision 3
    put(&member, "a", "2");
    retry(&member, "kv/compaction", json!({"revision": 3, "physical": true}));
    member.server.terminate();
    member.adopt();
    member.server.wait_ready();
    let grpc = Grpc::connect(member.addr());
    let mut watch = grpc.stream("/etcdserverpb.Watch/Watch");
    let create = WatchCreateRequest { key: "a".into(), start_revision: 3, ..<_>::default() };
    watch.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) });
    let mut responses = std::iter::from_fn(|| watch.recv::<WatchResponse>().unwrap());
    let first = responses.find(|it| it.canceled || !it.events.is_empty()).unwrap();
    // Recent releases of etcd keep the deletion.
    let has_deletion = first.events.first().is_some_and(|event| event.r#type == 1);
    assert!(first.compact_revision == 4 || has_deletion, "{first:?}");
}

#[test]
fn the_check_warns_if_the_data_takes_more_of_the_quota_than_in_etcd() {
    let mut member = Member::single(&[]);
    for batch in 0..40 {
        let put = |at| json!({"request_put": {"key": b64(&format!("{batch}/{at}"))}});
        retry(&member, "kv/txn", json!({"success": (0..120).map(put).collect::<Vec<_>>()}));
    }
    member.server.terminate();
    let (is_adoptable, verdict) = member.check(&["--quota-backend-bytes=1000000"]);
    assert!(is_adoptable && verdict.contains("set quota-backend-bytes="), "{verdict}");
    assert!(!member.check(&[]).1.contains("quota"));
}

#[test]
fn a_failed_revert_never_leads_back_to_the_old_data() {
    let mut member = Member::single(&[]);
    member.server.kill();
    member.adopt();
    put(&member, "/later", "1");
    member.server.terminate();
    let data = member.server.data_dir();
    let revert = || run(CALLBOARD, &["revert-adoption", data.to_str().unwrap()]);
    // This is what release 0.3.0 leaves if its revert fails after the first step.
    let json = r#"{"stage":"moved","pledge":7}"#;
    let crc = crc32c::crc32c(json.as_bytes());
    let record = format!("callboard adoption record, version 1, {crc:08x}\n{json}\n");
    _ = fs::remove_dir(data.join("member/snap/db"));
    fs::write(data.join("member/snap/db"), record).unwrap();
    let files = member.files();
    member.adopt();
    assert_eq!(member.server.wait_exit().code(), Some(1));
    assert!(member.server.log().contains("has not finished; run it again"));
    assert_eq!(member.files(), files);

    fs::write(data.join("member/wal/reverted"), "the name is taken").unwrap();
    let (is_reverted, said) = revert();
    assert!(is_reverted && said.contains("member/wal/reverted-2"), "{said}");
    assert!(said.contains("daemon-reload") && said.contains("backup-to"), "{said}");
    // The manual's way to recover the later writes.
    let mut recovered = Server::prepare(&[]);
    fs::create_dir_all(recovered.data_dir().join("member")).unwrap();
    for dir in ["member/wal", "member/snap"] {
        fs::rename(data.join(dir).join("reverted-2"), recovered.data_dir().join(dir)).unwrap();
    }
    recovered.spawn_with(&["--force-new-cluster"]);
    recovered.wait_ready();
    assert_eq!(Client::new(recovered.client_addr()).get("/kv/later").unwrap().text(), "1");
}

#[test]
fn the_database_cannot_be_copied_after_an_adoption() {
    let mut member = Member::single(&[]);
    put(&member, "key", "1");
    member.server.terminate();
    member.adopt();
    member.server.wait_ready();
    let data = member.server.data_dir();
    let database = data.join("member/snap/db");
    poll(WAIT, || database.is_dir().then_some(())).expect("db becomes a directory");
    assert!(fs::copy(&database, data.with_file_name("copy.db")).is_err());
    member.server.terminate();

    let files = member.files();
    member.start_etcd(&[]);
    assert!(!member.server.wait_exit().success());
    assert_eq!(member.files(), files);
    member.adopt();
    member.server.wait_ready();
    put(&member, "later", "1");
    assert!(!member.server.log().contains("snap/adoption"), "the record is a known file");
    member.server.terminate();

    let (is_reverted, said) = run(CALLBOARD, &["revert-adoption", data.to_str().unwrap()]);
    assert!(is_reverted && !data.join("member/snap/adoption").exists(), "{said}");
    member.start_etcd(&[]);
    member.wait_serving();
    assert_eq!(keys(&member).as_array().unwrap().len(), 1);
}

#[test]
fn etcd_changes_nothing_in_a_directory_that_was_never_its_own() {
    let mut member = Member::single(&[]);
    put(&member, "key", "1");
    let (data, endpoint) = (member.server.data_dir(), format!("--endpoints={}", member.addr()));
    let snapshot = data.with_file_name("snapshot.db").display().to_string();
    assert!(run(CALLBOARD, &[&endpoint, "snapshot", "save", &snapshot]).0);
    member.server.kill();
    fs::remove_dir_all(&data).unwrap();
    let url = format!("--initial-advertise-peer-urls=http://{}", member.server.peer_addr());
    assert!(run(CALLBOARD, &["restore", &snapshot, data.to_str().unwrap(), "--name=n1", &url]).0);
    for _ in ["restored", "last used by release 0.3.0"] {
        let files = member.files();
        member.start_etcd(&[]);
        assert!(!member.server.wait_exit().success());
        assert_eq!(member.files(), files);
        let database = data.join("member/snap/db");
        fs::remove_file(&database).or_else(|_| fs::remove_dir(&database)).unwrap();
        member.start_callboard(&[]);
        member.server.wait_ready();
        assert_eq!(keys(&member).as_array().unwrap().len(), 1);
        member.server.terminate();
    }
    assert!(
        run(CALLBOARD, &["revert-adoption", data.to_str().unwrap()]).1.contains("not been adopted")
    );
}
