//! Tests the validation of incoming Raft messages: no message, valid or forged, may make the `raft`
//! crate panic, and messages from correct members must be accepted.
//!
//! `CALLBOARD_WIRE_MESSAGES` sets the number of forged messages.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use callboard::wire::check::DropReason;
use callboard::wire::{Decoder, PeerFrame, encode};
use raft::StateRole;
use test_support::random::Random;

use crate::fuzz::raft_messages::{
    Choices, forge,
    member::{CheckResult, Member},
};

impl Choices for Random {
    fn below(&mut self, end: u64) -> u64 {
        Random::below(self, end)
    }
}

fn message_count() -> u64 {
    let count = std::env::var("CALLBOARD_WIRE_MESSAGES").ok();
    count.map_or(300_000, |count| count.parse().expect("a number of messages"))
}

/// Prints the seed if the run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() && !QUIET.get() {
            eprintln!("seed {}", self.0);
        }
    }
}

thread_local! {
    static QUIET: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Returns a member in one of the states in which members start or fall behind.
fn random_member(random: &mut Random) -> Member {
    let (voters, learners) = match random.below(12) {
        0..7 => (vec![1, 2, 3], vec![]),
        7 => (vec![1, 2], vec![3]),
        8 => (vec![1], vec![2]),
        9 => (vec![1], vec![]),
        10 => (vec![2, 3], vec![1]),
        _ => (vec![], vec![]), // a new member that has not received anything yet
    };
    let len = if voters.is_empty() { 0 } else { random.below(12) };
    let mut term = 0;
    let log: Vec<u64> = (0..len)
        .map(|_| {
            term += if term == 0 { 1 } else { u64::from(random.percent(30)) };
            term
        })
        .collect();
    let commit = random.below(len + 1);
    Member::new(1, voters, learners, &log, commit)
}

#[derive(Default)]
struct Counts {
    passed: BTreeMap<(u8, &'static str), u64>,
    dropped: BTreeMap<DropReason, u64>,
    rejected: u64,
    lost_tails: u64,
}

fn role_name(state: StateRole) -> &'static str {
    match state {
        StateRole::Follower => "follower",
        StateRole::Candidate => "candidate",
        StateRole::Leader => "leader",
        StateRole::PreCandidate => "pre-candidate",
    }
}

/// Runs one member that receives forged messages.
fn run_among_forgers(seed: u64, messages: u64, counts: &mut Counts) {
    let reporter = SeedReporter(seed);
    let mut random = Random(seed);
    let mut member = random_member(&mut random);
    let own_step_percent = 20 + random.below(70);
    let is_calm = random.percent(50);
    let mut forged = 0;
    while forged < messages {
        if random.percent(own_step_percent) {
            member.step(&mut random, forged);
            if random.percent(1) {
                let _ = member.node.request_snapshot(); // as after a lost log tail, but at any time
            }
        } else {
            forged += 1;
            let message = forge::message(&member.node.raft, is_calm, &mut random);
            let key = (message.get_msg_type() as u8, role_name(member.node.raft.state));
            match member.receive(message) {
                CheckResult::Rejected(_) => counts.rejected += 1,
                CheckResult::Dropped(reason) => *counts.dropped.entry(reason).or_default() += 1,
                CheckResult::LostTail => counts.lost_tails += 1,
                CheckResult::Passed => *counts.passed.entry(key).or_default() += 1,
            }
        }
        member.outbox.clear();
    }
    drop(reporter);
}

#[test]
fn forged_messages_never_cause_a_panic() {
    const MESSAGES_PER_MEMBER: u64 = 300;
    let mut counts = Counts::default();
    for seed in 0..message_count().div_ceil(MESSAGES_PER_MEMBER) {
        run_among_forgers(seed, MESSAGES_PER_MEMBER, &mut counts);
    }
    let passed: u64 = counts.passed.values().sum();
    eprintln!(
        "{passed} passed, {} rejected, {} lost tails, dropped {:?}\n{:?}",
        counts.rejected, counts.lost_tails, counts.dropped, counts.passed
    );
    // Make sure that enough messages reached the crate:
    assert!(passed > message_count() / 3, "{passed} messages passed");
    for kind in [3, 4, 5, 6, 7, 8, 9, 14, 16, 17, 18] {
        assert!(counts.passed.get(&(kind, "follower")) > Some(&10), "type {kind} to followers");
    }
    for kind in [3, 5, 6, 8] {
        assert!(counts.passed.get(&(kind, "candidate")) > Some(&10), "type {kind} to candidates");
    }
    for kind in [4, 9, 13, 15] {
        assert!(counts.passed.get(&(kind, "leader")) > Some(&10), "type {kind} to leaders");
    }
    assert!(counts.lost_tails > 10 && counts.rejected > 100);
}

/// The same messages without the check make the crate panic.
#[test]
fn without_the_check_the_crate_panics() {
    let previous = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if !QUIET.get() {
            previous(info);
        }
    }));
    QUIET.set(true);
    let mut panics = 0;
    for seed in 0..200 {
        let mut random = Random(seed);
        let mut member = random_member(&mut random);
        let run_without_check = || {
            for at in 0..100 {
                member.step(&mut random, at);
                let message = forge::message(&member.node.raft, false, &mut random);
                let _ = member.node.step(message);
            }
        };
        panics += u64::from(catch_unwind(AssertUnwindSafe(run_without_check)).is_err());
    }
    QUIET.set(false);
    assert!(panics > 150, "{panics} of 200 members panicked");
}

/// Three correct members whose messages are lost, reordered and duplicated. No message may be
/// rejected, and entries must be committed.
#[test]
fn messages_of_correct_members_are_accepted() {
    let mut dropped: BTreeMap<DropReason, u64> = BTreeMap::new();
    let (mut received, mut committed) = (0, 0);
    for seed in 0..20 {
        let _reporter = SeedReporter(seed);
        let mut random = Random(seed + 1_000_000);
        let voters = vec![1, 2, 3];
        let member = |id| {
            let mut member = Member::new(id, voters.clone(), vec![], &[], 0);
            // The crate cannot handle membership changes that are proposed this fast and applied
            // this late.
            member.proposes_changes = false;
            member
        };
        let mut members: Vec<Member> = (1..=3).map(member).collect();
        let mut in_transit = Vec::new();
        for turn in 0..8000 {
            for member in &mut members {
                member.step(&mut random, turn);
                if random.percent(50) {
                    member.take_ready();
                    member.persist(usize::MAX);
                    member.apply(3);
                }
                let mut bytes = Vec::new();
                let frame = PeerFrame::Raft(std::mem::take(&mut member.outbox));
                encode(&frame, &mut bytes);
                let mut decoder = Decoder::new(1 << 20);
                decoder.feed(bytes.into());
                while let Some(PeerFrame::Raft(messages)) = decoder.next().unwrap() {
                    in_transit.extend(messages);
                }
            }
            for _ in 0..in_transit.len().min(12) {
                let at = if random.percent(80) { 0 } else { random.below(in_transit.len() as u64) };
                let message = if random.percent(97) {
                    in_transit.remove(at as usize)
                } else {
                    in_transit[at as usize].clone()
                };
                if random.percent(2) {
                    continue;
                }
                received += 1;
                match members[message.to as usize - 1].receive(message.clone()) {
                    CheckResult::Rejected(error) => panic!("{error}: {message:?}"),
                    CheckResult::LostTail => panic!("no member has lost its log tail: {message:?}"),
                    CheckResult::Dropped(reason) => *dropped.entry(reason).or_default() += 1,
                    CheckResult::Passed => {}
                }
            }
        }
        committed += members.iter().map(|m| m.node.raft.raft_log.committed).max().unwrap();
    }
    eprintln!("{received} received, {committed} committed, dropped {dropped:?}");
    assert!(committed > 20 * 100, "{committed} entries were committed");
    assert!(!dropped.contains_key(&DropReason::Committed), "{dropped:?}");
    assert!(dropped.values().sum::<u64>() < received / 20, "{dropped:?} of {received}");
}
