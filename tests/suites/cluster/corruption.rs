//! Comparing state hashes detects a member whose data has diverged although its checksums are
//! valid. That member stops serving, and the others continue.

use std::path::Path;
use std::sync::Arc;

use callboard::http::v3::pb::etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse};
use callboard::storage::disk::{Disk, RealDisk};
use callboard::storage::snapshot::{SnapshotDir, SnapshotName, SnapshotWriter};
use rustix::process::Signal;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, value_of},
    grpc::Grpc,
    http::{Request, StreamingResponse},
};

const RIGHT: &str = "the-value-that-was-written";
const WRONG: &str = "the-value-that-was-altered";

#[test]
fn a_member_with_different_data_stops_serving() {
    let mut cluster = Cluster::start(3, &["--corrupt-check-time=1s"]);
    cluster.put(0, "/k", RIGHT);
    for n in 0..20 {
        cluster.put(n % 3, &format!("/d/k{n}"), "x");
    }
    cluster.agree();
    let (leader, corrupt_member) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let others: Vec<usize> = (0..3).filter(|&n| n != corrupt_member).collect();

    corrupt_newest_snapshot(&mut cluster, corrupt_member);

    // Isolated, it cannot compare hashes and still serves its data.
    cluster.isolate(corrupt_member);
    cluster.member(corrupt_member).spawn();
    let shown = cluster.eventually(corrupt_member, |client| {
        client.get("/v2/keys/k").ok().filter(|response| response.status() != 503)
    });
    assert_eq!(value_of(&shown).as_deref(), Some(WRONG), "the altered value is loaded");
    let watch = Request::new("GET", "/v2/keys/never?wait=true");
    let mut watch =
        StreamingResponse::open(cluster.client(corrupt_member).addr(), &watch, SETTLE).unwrap();
    cluster.put(leader, "/k2", "meanwhile");

    cluster.links.heal();
    assert_eq!(watch.read_rest(SETTLE).unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    let rejected = cluster.eventually(corrupt_member, |client| {
        client.get("/health").ok().filter(|response| response.text().contains("ALARM CORRUPT"))
    });
    assert_eq!(rejected.status(), 503);
    for path in
        ["/v2/keys/k", "/v2/keys/k?quorum=true", "/v2/keys/?recursive=true", "/v2/keys/k?wait=true"]
    {
        let response = cluster.client(corrupt_member).get(path).unwrap();
        assert_eq!(response.status(), 500, "{path}");
        assert!(
            response.text().contains("etcdserver: corrupt cluster"),
            "{path}: {}",
            response.text()
        );
    }
    let write = cluster.client(corrupt_member).put("/k", &[("value", "more")]).unwrap();
    assert_eq!(write.status(), 500);

    // The others know of the alarm and still serve.
    for &n in &others {
        let health = cluster.client(n).get("/health").unwrap();
        assert!(health.text().contains("ALARM CORRUPT"), "n{n}: {}", health.text());
        cluster.put(n, "/after", &format!("n{n}"));
        for &reader in &others {
            assert_eq!(cluster.get(reader, "/after"), Some(format!("n{n}")));
            assert_eq!(cluster.get(reader, "/k").as_deref(), Some(RIGHT));
        }
    }
    // A restart does not clear the alarm.
    cluster.member(corrupt_member).kill();
    cluster.member(corrupt_member).spawn();
    cluster.eventually(corrupt_member, |client| {
        client.get("/v2/keys/k").ok().filter(|response| response.status() == 500)
    });
}

/// A corrupt leader is detected too, hands over leadership and stops serving.
#[test]
fn a_leader_with_different_data_is_replaced() {
    let mut cluster = Cluster::start(3, &["--corrupt-check-time=5s"]);
    cluster.put(0, "/k", RIGHT);
    cluster.agree();
    let corrupt_member = (cluster.leader() + 1) % 3;
    corrupt_newest_snapshot(&mut cluster, corrupt_member);
    cluster.member(corrupt_member).spawn();
    cluster.member(corrupt_member).wait_listening(); // it is never ready if it is detected early

    // Makes it the leader, unless it is detected first.
    let is_detected = |cluster: &Cluster| {
        let health = cluster.client(corrupt_member).get("/health").ok()?;
        health.text().contains("ALARM CORRUPT").then_some(())
    };
    let target_id = u64::from_str_radix(&cluster.id(corrupt_member), 16).unwrap();
    let is_leader = poll(SETTLE, || {
        let leader = cluster.leader();
        if leader == corrupt_member || is_detected(&cluster).is_some() {
            return Some(());
        }
        let grpc = Grpc::connect(cluster.client(leader).addr());
        let path = "/etcdserverpb.Maintenance/MoveLeader";
        _ = grpc.unary::<_, MoveLeaderResponse>(path, &MoveLeaderRequest { target_id });
        None
    });
    is_leader.expect("it becomes the leader");
    poll(SETTLE, || is_detected(&cluster)).expect("the corruption is detected");
    let others: Vec<usize> = (0..3).filter(|&n| n != corrupt_member).collect();
    cluster.leader_among(&others);
    for &n in &others {
        assert_eq!(cluster.get(n, "/k").as_deref(), Some(RIGHT));
        cluster.put(n, "/after", "it");
    }
    let rejected = cluster.client(corrupt_member).get("/v2/keys/k").unwrap();
    assert_eq!(rejected.status(), 500, "{}", rejected.text());
}

/// An alarm would stop the writes of all members.
#[test]
fn a_replica_with_different_data_is_removed_without_an_alarm() {
    let mut cluster = Cluster::start(1, &["--corrupt-check-time=1s"]);
    let replica = cluster.start_replica(0, &[]);
    cluster.put(replica, "/k", RIGHT);
    corrupt_newest_snapshot(&mut cluster, replica);
    cluster[replica].spawn();
    cluster[replica].wait_exit();
    cluster[0].wait_for_log("a replica's state differs");
    assert_eq!(cluster.members_at(0).len(), 1);
    assert_eq!(cluster.client(0).get("/health").unwrap().status(), 200);
}

/// Kills a member and alters a value in its newest snapshot, with correct checksums.
fn corrupt_newest_snapshot(cluster: &mut Cluster, corrupt_member: usize) {
    cluster.member(corrupt_member).signal(Signal::USR1);
    let dir = cluster.member(corrupt_member).data_dir().join("member/snap");
    let snapshots = SnapshotDir::new(Arc::new(RealDisk), &dir);
    let snapshot = poll(SETTLE, || {
        let newest = snapshots.list().ok()?.into_iter().next()?;
        contains_value(&snapshots, newest, RIGHT).then_some(newest)
    });
    cluster.member(corrupt_member).kill();
    alter_snapshot(&snapshots, snapshot.expect("a new snapshot"));
}

fn contains_value(snapshots: &SnapshotDir, name: SnapshotName, value: &str) -> bool {
    let mut reader = snapshots.open(name).unwrap();
    while let Some(record) = reader.next().unwrap() {
        if record.windows(value.len()).any(|part| part == value.as_bytes()) {
            return true;
        }
    }
    false
}

/// Writes a copy of the snapshot with the wrong value, and replaces the original.
fn alter_snapshot(snapshots: &SnapshotDir, name: SnapshotName) {
    let mut reader = snapshots.open(name).unwrap();
    let meta = reader.meta().clone();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let temporary_dir = tempfile::tempdir().unwrap();
    let mut writer = SnapshotWriter::create(disk, temporary_dir.path(), &meta).unwrap();
    let mut altered = 0;
    while let Some(record) = reader.next().unwrap() {
        let mut record = record.to_vec();
        let found = record.windows(RIGHT.len()).position(|part| part == RIGHT.as_bytes());
        if let Some(at) = found {
            record[at..at + WRONG.len()].copy_from_slice(WRONG.as_bytes());
            altered += 1;
        }
        writer.push(&record).unwrap();
    }
    writer.finish().unwrap();
    assert!(altered > 0, "the snapshot does not contain the value");
    let (from, to): (_, &Path) = (name.path(temporary_dir.path()), snapshots.path());
    std::fs::copy(from, name.path(to)).unwrap();
}
