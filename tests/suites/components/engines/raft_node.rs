//! Script commands for `RaftEngine`.

use std::sync::Arc;

use callboard::actors::raft_node::engine::{
    RaftEffect, RaftEngine, RaftInput, RaftStartState, ReadId,
};
use callboard::command::{Command, Proposal, ProposalId};
use callboard::storage::mvcc::{Member, Membership};
use callboard::types::{Index, MemberId, Term, UnixNanos};
use raft::eraftpb::{Entry, HardState};

use super::ScriptRunner;

#[derive(Default)]
pub struct RaftNodeRunner(Option<RaftEngine>);

fn numbers(text: &str) -> Result<Vec<u64>, String> {
    text.split([',', ' ']).map(|n| n.parse().map_err(|_| format!("{n} is no number"))).collect()
}

fn membership(voters: &str) -> Result<Arc<Membership>, String> {
    let member = |id| Member { id: MemberId(id), ..Member::default() };
    Ok(Arc::new(Membership::new(numbers(voters)?.into_iter().map(member).collect())))
}

/// Encodes a proposal that contains `text`.
fn encode_proposal(id: ProposalId, text: String) -> Vec<u8> {
    let command = Command::PublishMember { id: MemberId(7), name: text, client_urls: Vec::new() };
    let proposal = Proposal { id, member: MemberId(7), time: UnixNanos(0), command };
    rmp_serde::to_vec(&proposal).expect("plain data into memory")
}

/// Returns the text in an encoded proposal.
fn text_of(data: &[u8]) -> String {
    match rmp_serde::from_slice::<Proposal>(data).map(|proposal| proposal.command) {
        Ok(Command::PublishMember { name, .. }) => name,
        _ => String::from_utf8_lossy(data).into_owned(),
    }
}

fn start(voters: &str, log: &str) -> Result<RaftEngine, String> {
    let log = if log.is_empty() { Vec::new() } else { numbers(log)? };
    // The log is applied up to the first number, committed up to the second, and ends with the
    // third.
    let [applied, commit, last] = log.try_into().unwrap_or([0; 3]);
    let entries = (applied + 1..=last).map(|index| {
        let data = format!("entry {index}").into();
        Entry { index, term: 2, data, ..Entry::default() }
    });
    let term = if last == 0 { 0 } else { 2 };
    let start_state = RaftStartState {
        id: MemberId(7),
        election_ticks: 10,
        pre_vote: true,
        promote_learners: false,
        proposal_ticks: 70,
        uncommitted_bytes_max: 1 << 20,
        keeps_log: false,
        catch_up_entries: 100,
        seed: 1,
        applied: Index(applied),
        before: (Index(applied), Term(if applied == 0 { 0 } else { 2 })),
        hard_state: HardState { term, commit, ..HardState::default() },
        membership: membership(voters)?,
        entries: entries.collect(),
    };
    RaftEngine::new(start_state, &slog::Logger::root(slog::Discard, slog::o!()))
        .map_err(|e| e.to_string())
}

fn format_entries(entries: &[Entry]) -> String {
    let texts = entries.iter().map(|entry| {
        let text = text_of(&entry.data);
        let data = match text.len() {
            0 => "empty".to_owned(),
            len @ 100.. => format!("{len} bytes"),
            _ => text,
        };
        format!("{}/{} {data}", entry.index, entry.term)
    });
    texts.collect::<Vec<_>>().join(", ")
}

fn format_read_ids(ids: &[ReadId]) -> String {
    ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(", ")
}

fn format_effect(effect: &RaftEffect) -> String {
    match effect {
        RaftEffect::Send(messages) => {
            let sent = messages
                .iter()
                .map(|m| format!("{:?} of term {} to {}", m.get_msg_type(), m.term, m.to));
            format!("send {}", sent.collect::<Vec<_>>().join(", "))
        }
        RaftEffect::Forward { to, forward } => {
            let ids = forward.proposals.iter().map(|proposal| proposal.id.0.to_string());
            let ids = ids.collect::<Vec<_>>().join(", ");
            format!("forward {ids} to {to} of term {}", forward.term)
        }
        RaftEffect::RejectForward { to, rejection } => {
            format!("refuse {:?} of {to} in term {}", rejection.ids, rejection.term)
        }
        RaftEffect::Install(snapshot) => format!("install {}/{}", snapshot.index, snapshot.term),
        RaftEffect::TakeSnapshot(index) => format!("take a snapshot at or after {index}"),
        RaftEffect::Membership(membership) => {
            let voters = membership.voters().map(|id| id.to_string()).collect::<Vec<_>>();
            format!("voters {}", voters.join(", "))
        }
        RaftEffect::VerifySnapshot(index) => format!("verify the snapshot at {index}"),
        RaftEffect::ReadWal { peer, range } => format!("read {range:?} for {peer}"),
        RaftEffect::StoppedWaitingFor(voter) => format!("stop waiting for {voter}"),
        RaftEffect::Promote(id) => format!("promote {id}"),
        RaftEffect::LacksCommitted { last, committed } => {
            format!("lacks committed entries: has {last} of {committed}")
        }
        RaftEffect::Contradicts { leader, committed } => {
            format!("leader {leader} contradicts the log, which is committed up to {committed}")
        }
        RaftEffect::Notice(notice) => format!("report {notice:?}"),
        RaftEffect::CheckpointLeases(transfer) => format!("checkpoint leases for {}", transfer.to),
        RaftEffect::Removed => "removed".to_owned(),
        RaftEffect::Append { number, installed, entries, hard_state, must_sync } => {
            let mut line = format!("append #{number}");
            if let Some(snapshot) = installed {
                line = format!("{line} after {}/{}", snapshot.index, snapshot.term);
            }
            if !entries.is_empty() {
                line.extend([": ", &format_entries(entries)]);
            }
            if let Some(HardState { term, vote, commit, .. }) = hard_state {
                line = format!("{line}; term {term}, vote {vote}, commit {commit}");
            }
            line + if *must_sync { "; sync" } else { "" }
        }
        RaftEffect::Apply(entries) => format!("apply {}", format_entries(entries)),
        RaftEffect::Reject(id, error) => format!("refuse {}: {error}", id.0),
        RaftEffect::ReadReady(reads, index) => {
            format!("read {} is served at {index}", format_read_ids(reads))
        }
        RaftEffect::ReadFailed(reads, error) => {
            format!("read {} fails: {error}", format_read_ids(reads))
        }
    }
}

impl ScriptRunner for RaftNodeRunner {
    fn run(&mut self, text: &str) -> Result<Vec<String>, String> {
        let (command, rest) = text.split_once(' ').unwrap_or((text, ""));
        if command == "start" {
            let (voters, log) = rest.split_once(' ').unwrap_or((rest, ""));
            self.0 = Some(start(voters, log)?);
            return Ok(Vec::new());
        }
        let engine = self.0.as_mut().ok_or("start it first")?;
        let number = |text: &str| numbers(text).map(|numbers| numbers[0]);
        match command {
            "propose" => {
                let (id, data) = rest.split_once(' ').ok_or("propose ID TEXT")?;
                let text = match data.strip_prefix("bytes=") {
                    Some(count) => "x".repeat(number(count)? as usize),
                    None => data.to_owned(),
                };
                let id = ProposalId(number(id)?);
                let data = encode_proposal(id, text).into();
                engine.handle(RaftInput::Propose { id, data, members: false });
            }
            "read" => engine.handle(RaftInput::Read { id: ReadId(number(rest)?) }),
            "persisted" => engine.handle(RaftInput::Persisted { number: number(rest)? }),
            "applied" => engine.handle(RaftInput::Applied { index: Index(number(rest)?) }),
            "turn" | "blocked" => {
                // `blocked`: the WAL writer is full
                let effects = engine.end_turn(command == "turn");
                let no_effect = effects.is_empty().then(|| "nothing".to_owned());
                return Ok(effects.iter().map(format_effect).chain(no_effect).collect());
            }
            "tick" => {
                let mut lines = Vec::new();
                for tick in 1..=number(rest)? {
                    engine.handle(RaftInput::Tick);
                    let effects = engine.end_turn(true);
                    lines.extend(
                        effects
                            .iter()
                            .map(|effect| format!("tick {tick}: {}", format_effect(effect))),
                    );
                }
                let no_effect = lines.is_empty().then(|| "nothing".to_owned());
                return Ok(lines.into_iter().chain(no_effect).collect());
            }
            "state" => {
                let leader = engine.leader().map_or("none".to_owned(), |id| id.0.to_string());
                let (term, commit) = (engine.term(), engine.commit());
                return Ok(vec![format!("term {term}, commit {commit}, leader {leader}")]);
            }
            _ => return Err("no such command".to_owned()),
        }
        Ok(Vec::new())
    }
}
