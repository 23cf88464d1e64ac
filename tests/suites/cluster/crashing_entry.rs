//! An entry that crashes every member that applies it, and the manual's way out.
//!
//! The binary has no switch for this. The clusters start from a forged snapshot in which a key has
//! the highest possible version, so that the next put overflows in builds that check arithmetic.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{self, Output};
use std::sync::Arc;

use callboard::command::{Command, Proposal, ProposalId, V3Command, V3Op, V3Put};
use callboard::storage::{
    disk::{Disk, RealDisk},
    member_init::{self, IdSeed, NewCluster},
    mvcc::{State, codec},
    wal::{HardState, WalBatch, WalOptions, WalReplay},
};
use callboard::types::{Index, MemberId, Term, UnixNanos};
use serde_json::Value;
use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::Request,
    programs,
    server::Server,
};

const HEADING: &str = "An entry crashes every member";
const MESSAGE: &str = "cannot apply a log entry";
const SECRET: &str = "s3cret";

fn forged_state() -> State {
    // The value, the create revision, the mod revision and the version.
    const FIELDS: &[u8] = b"old\x02\x02\x01";
    let op = V3Op::Put(V3Put { key: "/trap".into(), value: "old".into(), ..V3Put::default() });
    let command = Command::V3(V3Command { caller: None, op });
    let proposal = Proposal { id: ProposalId(1), member: MemberId(1), time: UnixNanos(1), command };
    let mut state = State::bootstrap(Vec::new());
    state.apply(Index(2), Term(1), Some(&proposal));
    let mut loader = codec::Loader::default();
    codec::encode_parts(&state, |record, _| {
        let Some(at) = record.windows(FIELDS.len()).position(|bytes| bytes == FIELDS) else {
            return loader.push(record);
        };
        let (end, version) = (at + FIELDS.len(), rmp_serde::to_vec(&u64::MAX).unwrap());
        loader.push(&[&record[..end - 1], &version, &record[end..]].concat())
    })
    .unwrap();
    loader.finish().unwrap()
}

fn start_forged(size: usize) -> Cluster {
    let (cluster, disk): (_, Arc<dyn Disk>) = (Cluster::stopped(size, &[]), Arc::new(RealDisk));
    for own in 0..size {
        let members = (0..size).map(|n| (format!("n{n}"), vec![cluster[n].peer_url().to_owned()]));
        let (members, seed) = (members.collect(), IdSeed::Snapshot);
        let new = NewCluster { members, own, token: "forged", seed, bump_revision: None };
        member_init::restore(&disk, forged_state(), new, &cluster[own].data_dir(), None).unwrap();
    }
    cluster.started()
}

/// Sends the fatal request until the quorum is lost. Returns the log line about the entry.
fn crash(cluster: &mut Cluster) -> Value {
    let body = r#"{"key":"L3RyYXA=","value":"czNjcmV0"}"#; // `/trap` and `SECRET`
    let crashed = poll(SETTLE, || {
        let crashed: Vec<usize> =
            (0..cluster.len()).filter(|&n| cluster[n].exited().is_some()).collect();
        if crashed.is_empty() {
            _ = cluster
                .client(cluster.leader())
                .send(&Request::new("POST", "/v3/kv/put").body(body));
            poll(SETTLE / 3, || cluster.iter_mut().find_map(Server::exited));
        }
        (crashed.len() > cluster.len() / 2).then(|| crashed[0])
    });
    reports(&cluster[crashed.expect("a quorum crashes")]).remove(0)
}

/// Returns the log lines that name an entry.
fn reports(member: &Server) -> Vec<Value> {
    let log = member.log();
    assert!(!log.contains(SECRET), "{log}");
    let lines = log.lines().filter(|line| line.contains(MESSAGE));
    lines.map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Describes the entry in a log line as the offline commands do.
fn describe(line: &Value) -> String {
    ["index", "term", "revision", "command"].map(|name| format!("{name} {}", line[name])).join(", ")
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Runs commands on a member's host. Returns their exit status and output. The test itself starts
/// and stops the members.
fn shell(member: &Server, script: &str) -> (Option<i32>, String) {
    let script = script.replace("/var/lib/callboard", "data");
    let functions = r#"systemctl() { :; }; chown() { :; }; callboard() { "$0" "$@"; }"#;
    let mut bash = process::Command::new("bash");
    bash.arg("-ec").arg(format!("{functions}\n{script}")).arg(programs::callboard());
    let output = bash.current_dir(member.dir()).output().unwrap();
    (output.status.code(), text(&output))
}

/// Returns the checksum of every file below `dir`.
fn checksums(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(checksums(&path));
        } else {
            files.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()));
        }
    }
    files
}

/// Returns the shell blocks of the procedure.
fn documented_steps() -> [String; 3] {
    let page = fs::read_to_string("docs/troubleshooting.md").unwrap();
    let section = page.split("\n## ").find(|section| section.starts_with(HEADING)).unwrap();
    let blocks = section.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    blocks.map(str::to_owned).collect::<Vec<_>>().try_into().unwrap()
}

#[test]
fn the_documented_procedure_recovers_every_acknowledged_change() {
    let [check, extract, restore] = documented_steps();
    let mut cluster = start_forged(3);
    cluster.put(0, "/kept", "last");
    // These changes create no revision.
    for (path, body) in
        [("/v3/auth/role/add", r#"{"name":"late"}"#), ("/v3/lease/grant", r#"{"ID":7,"TTL":900}"#)]
    {
        cluster.eventually(0, |client| {
            let response = client.send(&Request::new("POST", path).body(body)).ok()?;
            (response.status() == 200 || response.text().contains("already exists")).then_some(())
        });
    }
    let keys = cluster.agree();
    let entry = crash(&mut cluster);
    assert_eq!(entry["command"], "v3 put");
    cluster.iter_mut().for_each(Server::kill);
    let advice = text(&cluster.command(&[0, 1, 2], &["doctor", "-w", "json"]));
    assert!(advice.contains(HEADING) && advice.contains(MESSAGE), "{advice}");

    let files: Vec<_> = cluster.iter().map(|member| checksums(&member.data_dir())).collect();
    let source = cluster.iter().position(|member| {
        let (status, output) = shell(member, &check);
        status == Some(1) && output.contains(&describe(&entry))
    });
    let source = source.expect("a quorum has the entry");
    let index = entry["index"].to_string();
    let (status, output) = shell(&cluster[source], &extract.replace("5127", &index));
    assert!(status == Some(0) && output.contains("left out log entr"), "{output}");
    assert_eq!(checksums(&cluster[source].data_dir()), files[source]);

    let recovered = cluster[source].dir().join("data.recovered");
    for (n, member) in cluster.iter().enumerate() {
        let mut script = restore
            .replace("/var/lib/callboard.recovered", recovered.to_str().unwrap())
            .replace("--name n1", &format!("--name n{n}"))
            .replace("urls https://10.0.0.1:2380", &format!("urls {}", member.peer_url()));
        for (at, peer) in cluster.iter().enumerate() {
            let documented = format!("n{0}=https://10.0.0.{0}:2380", at + 1);
            script = script.replace(&documented, &format!("n{at}={}", peer.peer_url()));
        }
        assert!(!script.contains("10.0.0."), "{script}");
        let (status, output) = shell(member, &script);
        assert_eq!(status, Some(0), "{output}");
    }
    let cluster = cluster.started();
    assert_eq!(cluster.agree(), keys);
    for (kind, expected) in [("role", "late"), ("lease", "0000000000000007")] {
        let is_listed = || text(&cluster.command(&[1], &[kind, "list"])).contains(expected);
        poll(SETTLE, || is_listed().then_some(())).expect(kind);
    }
    cluster.put(2, "/after", "works");
    assert_eq!(cluster.get(0, "/after").as_deref(), Some("works"));
}

#[test]
fn every_replay_names_the_same_entry() {
    let mut cluster = start_forged(1);
    let entry = crash(&mut cluster);
    assert_eq!(entry["revision"], 2);
    let member = cluster.member(0);
    member.wait_exit();
    for is_recorded_as_committed in [false, true] {
        if is_recorded_as_committed {
            let (dir, options) = (member.data_dir().join("member/wal"), WalOptions::default());
            let replay = WalReplay::open(Arc::new(RealDisk), &dir, options, Index(2), Term(1));
            let (mut wal, report) = replay.unwrap().finish().unwrap();
            let hard_state = Some(HardState { commit: report.last_index, ..report.hard_state });
            wal.append(&WalBatch { hard_state, ..WalBatch::default() }).unwrap();
            wal.sync().unwrap();
        }
        for command in ["callboard check-data-dir data", "callboard restore data new --revision 3"]
        {
            let (status, output) = shell(member, command);
            assert_eq!(status, Some(1), "{output}");
            assert!(output.contains(&describe(&entry)) && !output.contains(SECRET), "{output}");
        }
        for flags in [&["--force-new-cluster"][..], &[]] {
            member.spawn_with(flags);
            assert!(!member.wait_exit().success());
        }
    }
    assert_eq!(reports(member).iter().map(describe).collect::<Vec<_>>(), vec![describe(&entry); 5]);
    let bumped = "callboard restore data new --revision 2 --bump-revision 100 --mark-compacted";
    let (_, output) = shell(member, bumped);
    assert!(output.contains("v3 put (1)") && output.contains("revision 102,"), "{output}");
}
