//! Bursts of large writes wait for memory, and their history fits in every member's memory.

use std::fs;

use callboard::http::v3::pb::etcdserverpb as pb;
use test_support::{
    clock::poll,
    cluster::SETTLE,
    grpc::{Call, Grpc, framed},
    programs::require_namespaces,
    server::Server,
};

use crate::fixed_leader;

const MIB: usize = 1 << 20;
const PUT: &str = "/etcdserverpb.KV/Put";

fn large_put() -> pb::PutRequest {
    pb::PutRequest { key: "/k".into(), value: vec![b'v'; MIB].into(), ..pb::PutRequest::default() }
}

#[test]
fn a_burst_of_large_writes_is_not_rejected() {
    let members = fixed_leader::start(fixed_leader::prepare(None));
    let (grpc, put) = (Grpc::connect(members[1].client_addr()), large_put());
    let mut calls: Vec<_> = (0..150).map(|_| grpc.stream(PUT)).collect();
    for call in &mut calls {
        call.send(&put);
    }
    calls.iter_mut().for_each(Call::half_close);
    for mut call in calls {
        assert!(call.recv::<pb::PutResponse>().unwrap().is_some());
    }
}

#[test]
fn followers_accept_what_a_leader_with_a_higher_request_limit_sends() {
    let mut members = fixed_leader::prepare(None);
    members[0].spawn_with(&["--max-request-bytes=10485760"]);
    members[1..].iter_mut().for_each(Server::spawn);
    members.iter_mut().for_each(Server::wait_ready);
    let put = pb::PutRequest { value: vec![b'v'; 8 * MIB].into(), ..large_put() };
    Grpc::connect(members[0].client_addr()).unary::<_, pb::PutResponse>(PUT, &put).unwrap();
    members[1].restart();
    assert_eq!(members[1].client().get("/kv/k").unwrap().text().len(), 8 * MIB);
}

#[test]
fn the_default_history_fits_in_the_memory_of_the_smallest_member() {
    let dir = tempfile::tempdir().unwrap();
    let meminfo = dir.path().join("meminfo");
    fs::write(&meminfo, "MemTotal: 262144 kB\n").unwrap();
    let script = r#"mount --bind "$0" /proc/meminfo && exec "$@""#;
    let on_small_machine = ["-Urm", "sh", "-c", script, meminfo.to_str().unwrap()];
    require_namespaces(&on_small_machine);
    let serve = [env!("CARGO_BIN_EXE_callboard"), "serve"];
    let mut members = fixed_leader::prepare(None);
    members[2].set_command("unshare", &[&on_small_machine[..], &serve].concat());
    let mut members = fixed_leader::start(members).into_members();
    let (grpc, put) = (Grpc::connect(members[0].client_addr()), large_put());
    let mut smallest = members.pop().unwrap();
    let size = || {
        let page = members[0].client().get("/metrics").unwrap().text();
        let name = "etcd_mvcc_db_total_size_in_use_in_bytes ";
        page.lines().find_map(|line| line.strip_prefix(name)?.parse::<usize>().ok()).unwrap()
    };
    for is_running in [true, false] {
        if !is_running {
            smallest.kill();
        }
        for _ in 0..80 {
            grpc.unary::<_, pb::PutResponse>(PUT, &put).unwrap();
        }
        let has_shrunk = poll(SETTLE, || (20 * MIB..56 * MIB).contains(&size()).then_some(()));
        assert!(has_shrunk.is_some(), "the store has {} MiB", size() / MIB);
    }
}

#[test]
fn large_writes_that_wait_fail_when_the_leader_is_lost() {
    let mut members = fixed_leader::start(fixed_leader::prepare(None));
    members[1..].iter_mut().for_each(Server::kill);
    let (grpc, put) = (Grpc::connect(members[0].client_addr()), large_put());
    let mut calls = [(); 40].map(|()| grpc.stream(PUT));
    for call in &mut calls {
        call.send_bytes(framed(&put), true);
    }
    for mut call in calls {
        let status = call.end();
        assert!(!status.message.contains("too many requests"), "{status:?}");
    }
}
