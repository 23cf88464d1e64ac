//! A key and a directory at one path, before and after the cluster version is raised.

use std::{fs, path::Path, sync::Arc};

use bytes::Bytes;
use callboard::{
    command::{
        AuthChange, AuthInfo, Command, KeyRange, Permission, Proposal, ProposalId, TrackingChange,
        V2AuthInfo, V2Command, V2Op, V2Write, V3Command, V3DeleteRange, V3Op, V3Put,
    },
    storage::{
        apply::Applied,
        disk::Disk,
        mvcc::{
            State, codec,
            watch::{DeliveryMode, WatchPattern},
        },
        sim_disk::SimDisk,
        snapshot::SnapshotReader,
        state_file,
        v2_tree::{V2Kind, V2Node, read},
    },
    types::{ClusterId, ClusterVersion, MemberId, Term, UnixNanos},
};
use test_support::golden::{self, check_format, from_hex, to_hex};

fn command(state: &State, step: &'static str) -> Command {
    let (verb, path) = step.split_once(' ').unwrap_or((step, ""));
    let v2 = |op| Command::V2(V2Command { path: path.into(), op, caller: None });
    let v3 = |op| Command::V3(V3Command { caller: None, op });
    let delete = |keys| v3(V3Op::DeleteRange(V3DeleteRange { keys, prev_kv: false }));
    let dir = |ttl| V2Write { dir: true, ttl, ..V2Write::default() };
    let file = |ttl| V2Write { value: Bytes::from("2"), ttl, ..V2Write::default() };
    let keys = KeyRange::children_of(path.as_bytes());
    let track = |change| Command::Track { caller: None, change };
    match verb {
        "raise" => Command::RaiseClusterVersion,
        "track" => track(TrackingChange::Start { prefix: path.into(), versions: 20 }),
        "purge" => track(TrackingChange::Purge { key: path.into() }),
        "discard-from-largest" => Command::DiscardFromLargest { caller: None },
        "compact" => Command::Compact { revision: state.revision },
        "set-as-ann" => {
            let caller = V2AuthInfo::User(AuthInfo { user: "ann".to_owned(), auth_revision: 1 });
            Command::V2(V2Command {
                path: path.into(),
                op: V2Op::Set(file(None)),
                caller: Some(caller),
            })
        }
        "mkdir" => v2(V2Op::Set(dir(None))),
        "mkdir-ttl" => v2(V2Op::Set(dir(Some(9)))),
        "update-dir" => v2(V2Op::Update(dir(Some(9)))),
        "refresh" => v2(V2Op::Update(V2Write { dir: false, refresh: true, ..dir(Some(9)) })),
        "set" => v2(V2Op::Set(file(None))),
        "set-ttl" => v2(V2Op::Set(file(Some(9)))),
        "rm-r" => v2(V2Op::Delete { dir: false, recursive: true }),
        "expire" => Command::Expire { leases: state.leases().map(|lease| lease.id).collect() },
        "put" => v3(V3Op::Put(V3Put { key: path.into(), value: "3".into(), ..V3Put::default() })),
        "del" => delete(KeyRange::one(path)),
        "del-below" => delete(keys),
        "role" => v3(V3Op::Auth(AuthChange::RoleAdd { name: "r".to_owned() })),
        "grant" => {
            let permission = Permission { keys, read: true, write: true };
            v3(V3Op::Auth(AuthChange::RoleGrantPermission { name: "r".to_owned(), permission }))
        }
        _ => panic!("unknown step {step}"),
    }
}

pub(super) fn apply(state: &mut State, step: &'static str) -> Applied {
    let command = command(state, step);
    let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(1), command };
    state.apply(state.applied_index.next(), Term(1), Some(&proposal)).applied
}

/// Applies the steps. Returns their v2 errors and the resulting tree, in which `*` marks a TTL.
pub(super) fn run(state: &mut State, steps: &'static str) -> String {
    let mut words = Vec::new();
    for step in steps.split(", ") {
        if let Applied::V2(Err(error)) = apply(state, step) {
            words.push((error.code as u16).to_string());
        }
        assert_eq!(state.check_consistency(), Ok(()), "{step} of {steps}");
    }
    list(&read::get(state, b"/", true).unwrap(), &mut words);
    words.join(" ")
}

fn list(dir: &V2Node, words: &mut Vec<String>) {
    let V2Kind::Dir(Some(children)) = &dir.kind else { return };
    for node in children {
        let (path, ttl) = (node.key.escape_ascii(), node.expires.map_or("", |_| "*"));
        words.push(match &node.kind {
            V2Kind::File(file) => format!("{path}={}{ttl}", file.value().escape_ascii()),
            _ => format!("{path}/{ttl}"),
        });
        list(node, words);
    }
}

#[test]
fn results_change_only_with_the_cluster_version() {
    for (steps, before, after) in [
        ("mkdir-ttl /a, set /a/b, put /a, update-dir /a", "/a=*", "/a=3 /a/* /a/b=2"),
        ("mkdir-ttl /a, put /a, refresh /a", "/a=3*", "/a=3 /a/*"),
        ("mkdir-ttl /a, put /a, set-ttl /a, refresh /a", "/a=2*", "102 /a=2* /a/*"),
        ("set /a/b, put /a, refresh /a", "/a=3*", "/a=3* /a/ /a/b=2"),
        ("mkdir-ttl /a, set /a/b, put /a, mkdir /a, expire", "/a/ /a/b=2", "102 /a=3"),
        ("set /a/b, put /a, rm-r /a", "/a/ /a/b=2", "/a=3"),
        ("mkdir /a, put /a, rm-r /a", "/a/", "/a/"),
        ("mkdir /a, put /a, set /a/b/c", "104 /a=3", "/a=3 /a/ /a/b/ /a/b/c=2"),
        ("put /a/b, put /a", "/a=3", "/a=3"),
        ("put /a/b, put /a, update-dir /a", "/a=*", "104 /a=3"),
        ("put /a/b, put /a, mkdir-ttl /a, expire", "", "102 /a=3"),
        ("put /a/b/c, update-dir /a/b, del /a/b/c", "", "/a/ /a/b/*"),
        ("mkdir-ttl /a, del-below /a, put /a/b, expire", "", "/a/ /a/b=3"),
        ("mkdir-ttl /a/b, mkdir /a/c, del-below /a", "/a/ /a/b/* /a/c/", "/a/ /a/c/"),
        ("mkdir-ttl /a, put /a/b/c, del-below /a/b", "/a/*", "/a/*"),
    ] {
        let mut state = State::new(Vec::new());
        assert_eq!(run(&mut state.clone(), steps), before, "{steps} at 0.4");
        run(&mut state, "raise");
        assert_eq!(run(&mut state, steps), after, "{steps} at 0.5");
    }
}

#[test]
fn the_watcher_of_an_implied_directory_sees_its_parent_removed() {
    let mut state = State::new(Vec::new());
    run(&mut state, "put /a/b/c, rm-r /a");
    let record = state.history_from(state.revision).next().unwrap();
    for (path, events) in [("/a/b", 1), ("/a/other", 0)] {
        let pattern = WatchPattern { path: path.into(), recursive: true, skips_key: false };
        assert_eq!(pattern.events(record, None, DeliveryMode::Live).count(), events, "{path}");
    }
}

/// Checks that `state` is saved as the golden snapshot `name`, and loads that.
pub(super) fn through_golden_snapshot(state: &State, name: &str) -> State {
    let (sim, dir) = (SimDisk::new(), Path::new("/snapshots"));
    let disk: Arc<dyn Disk> = Arc::new(sim.clone());
    disk.create_dir(dir).unwrap();
    let meta = state_file::meta_of(state, ClusterId(1), MemberId(1));
    state_file::save(&disk, dir, &meta, state).unwrap();
    let path = meta.name().path(dir);
    check_format(name, &to_hex(&sim.contents(&path).unwrap()));
    let stored = SimDisk::new();
    stored.put(&path, &from_hex(&fs::read_to_string(golden::path("formats").join(name)).unwrap()));
    let loaded =
        state_file::load(&mut SnapshotReader::open(&stored, &path).unwrap(), |_, _| {}).unwrap();
    assert_eq!(codec::digest(&loaded), codec::digest(state));
    loaded
}

#[test]
fn old_formats_with_collisions_are_raised_without_loss() {
    let mut state = State::new(Vec::new());
    run(&mut state, "mkdir-ttl /a, set /a/b, put /a, mkdir-ttl /c, put /c, mkdir /c");
    run(&mut state, "put /d/e/f, update-dir /d/e, put /d, role, grant /a");
    let mut state = through_golden_snapshot(&state, "state-v1/collisions.snap.hex");
    let revision = state.revision;
    assert_eq!((state.cluster_version(), state.leases().count()), (ClusterVersion::V0_4, 3));

    let tree = run(&mut state, "raise, raise, grant /d");
    assert_eq!(tree, "/a=3 /a/* /a/b=2 /c/ /d=3 /d/ /d/e/* /d/e/f=3");
    let loaded = through_golden_snapshot(&state, "state-v2/collisions.snap.hex");
    assert_eq!((loaded.cluster_version(), loaded.leases().count()), (ClusterVersion::V0_5, 2));
    assert_eq!((loaded.revision, loaded.auth()), (revision, state.auth()));
}
