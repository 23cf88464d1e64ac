//! Script commands for `StoreEngine`.

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard::actors::store::{
    SubscriptionId,
    compactor::{Compactor, Retention},
    engine::{Committed, StatEvent, StoreEffect, StoreEngine, StoreInput},
};
use callboard::command::{Command, Proposal, ProposalId, V2Command, V2Compare, V2Op, V2Write};
use callboard::storage::mvcc::watch::{Topic, WatchPattern};
use callboard::storage::v2_tree::{V2Event, V2Kind, V2Node};
use callboard::storage::{
    apply::Applied,
    mvcc::{State, record::RevisionRecord},
};
use callboard::types::{LeaseId, MemberId, Revision, Term, UnixNanos};

use super::ScriptRunner;

/// Leases for v2 TTLs are numbered from here. Scripts name them by the revision that created them.
const FIRST_LEASE: i64 = 1 << 62;
const OWN_ID: MemberId = MemberId(7);
const SECOND: u64 = 1_000_000_000;

pub struct StoreRunner {
    engine: StoreEngine,
    retention: Retention,
    now: UnixNanos,
    proposals: u64,
    subscriptions: u64,
    names: BTreeMap<SubscriptionId, String>,
}

impl Default for StoreRunner {
    fn default() -> Self {
        let now = UnixNanos(1_000 * SECOND);
        let retention = Retention::Off;
        let compactor = Compactor::new(retention, 0);
        StoreRunner {
            engine: StoreEngine::new(OWN_ID, State::new(Vec::new()), compactor, now),
            retention,
            now,
            proposals: 0,
            subscriptions: 0,
            names: BTreeMap::new(),
        }
    }
}

/// The words of a command, and its `name=value` options.
struct Words<'a> {
    plain: Vec<&'a str>,
    options: BTreeMap<&'a str, &'a str>,
}

impl<'a> Words<'a> {
    fn parse(line: &'a str) -> Words<'a> {
        let (options, plain) = line.split_whitespace().partition::<Vec<_>, _>(|w| w.contains('='));
        let options = options.into_iter().filter_map(|word| word.split_once('=')).collect();
        Words { plain, options }
    }

    fn number(&self, name: &str) -> Result<Option<u64>, String> {
        let number = |text: &&str| text.parse().map_err(|_| format!("{name}= needs a number"));
        self.options.get(name).map(number).transpose()
    }

    fn has(&self, word: &str) -> bool {
        self.plain.contains(&word)
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("{text} is no number"))
}

fn command(line: &str) -> Result<Command, String> {
    let words = Words::parse(line);
    let value = |at: usize| {
        let value = words.plain.get(at).copied().unwrap_or_default();
        let ttl = words.number("ttl")?;
        let (dir, refresh) = (words.has("dir"), words.has("refresh"));
        let value = if dir || refresh { "" } else { value };
        Ok::<_, String>(V2Write {
            dir,
            value: Bytes::copy_from_slice(value.as_bytes()),
            ttl,
            refresh,
        })
    };
    let (path, op) = match words.plain[..] {
        ["set", path, ..] => (path, V2Op::Set(value(2)?)),
        ["create", path, ..] => (path, V2Op::Create(value(2)?)),
        ["post", path, ..] => (path, V2Op::CreateInOrder(value(2)?)),
        ["update", path, ..] => (path, V2Op::Update(value(2)?)),
        ["swap", path, before, ..] => {
            let compare = V2Compare { prev_value: before.into(), prev_index: 0 };
            (path, V2Op::CompareAndSwap { compare, write: value(3)? })
        }
        ["delete", path, ..] => {
            let (dir, recursive) = (words.has("dir"), words.has("recursive"));
            (path, V2Op::Delete { dir, recursive })
        }
        ["expire", ref revisions @ ..] => {
            let lease = |text: &&str| Ok(LeaseId(FIRST_LEASE + number(text)? as i64));
            let leases = revisions.iter().map(lease).collect::<Result<_, String>>()?;
            return Ok(Command::Expire { leases });
        }
        ["compact", revision] => {
            return Ok(Command::Compact { revision: Revision(number(revision)?) });
        }
        _ => return Err("no such command".to_owned()),
    };
    Ok(Command::V2(V2Command { path: path.into(), op, caller: None }))
}

impl StoreRunner {
    fn apply(&mut self, line: &str, member: MemberId) -> Result<Vec<String>, String> {
        let mut entries = Vec::new();
        for line in line.split(';') {
            self.proposals += 1;
            let (id, time) = (ProposalId(self.proposals), self.now);
            let proposal = Proposal { id, member, time, command: command(line)? };
            let data = rmp_serde::to_vec(&proposal).map_err(|error| error.to_string())?.into();
            let applied = self.engine.state().applied_index.0;
            let index = callboard::types::Index(applied + 1 + entries.len() as u64);
            entries.push(Committed { index, term: Term(1), data });
        }
        let effects = self.engine.handle(StoreInput::Apply(entries));
        Ok(self.format_effects(&effects))
    }

    fn watch(&mut self, line: &str) -> Result<Vec<String>, String> {
        let words = Words::parse(line);
        let [name, path, ..] = words.plain[..] else { return Err("watch NAME PATH".to_owned()) };
        let id = SubscriptionId(self.subscriptions);
        self.subscriptions += 1;
        self.names.insert(id, name.to_owned());
        let pattern = WatchPattern {
            skips_key: false,
            path: Bytes::copy_from_slice(path.as_bytes()),
            recursive: words.has("recursive"),
        };
        let now = self.engine.state().revision.0;
        let after = Revision(words.number("after")?.unwrap_or(now));
        let effects =
            self.engine.handle(StoreInput::Subscribe { id, topic: Topic::Path(pattern), after });
        Ok(self.format_effects(&effects))
    }

    /// Runs ticks and returns the effects of each. Ticks without an effect are omitted.
    fn run_ticks(&mut self, line: &str) -> Result<Vec<String>, String> {
        let words = Words::parse(line);
        let count = number(words.plain.first().ok_or("tick COUNT")?)?;
        let is_leader = !words.has("follower");
        let mut lines = Vec::new();
        for tick in 1..=count {
            self.now.0 += SECOND / 10;
            let effects = self.engine.handle(StoreInput::Tick { is_leader, term: Term(1) });
            lines.extend(
                self.format_effects(&effects).iter().map(|line| format!("tick {tick}: {line}")),
            );
        }
        if lines.is_empty() {
            lines.push("nothing".to_owned());
        }
        Ok(lines)
    }

    fn restart(&mut self, line: &str) -> Result<Vec<String>, String> {
        let words = Words::parse(line);
        if let Some(keep) = words.number("keep")? {
            self.retention = Retention::Revisions(keep);
        }
        if let Some(seconds) = words.number("seconds")? {
            self.retention = Retention::Seconds(seconds);
        }
        self.now.0 += words.number("later")?.unwrap_or(0) * SECOND;
        self.now.0 -= words.number("earlier")?.unwrap_or(0) * SECOND;
        let compactor = Compactor::new(self.retention, words.number("bytes")?.unwrap_or(0));
        self.engine = StoreEngine::new(OWN_ID, self.engine.state().clone(), compactor, self.now);
        Ok(vec![self.state()])
    }

    fn state(&self) -> String {
        let state = self.engine.state();
        let remainder = if state.has_revisions_to_free() { ", with revisions to free" } else { "" };
        format!(
            "revision {}, compacted {}{remainder}, {} keys, {} leases, {} watchers",
            state.revision,
            state.compacted,
            state.key_count(),
            state.leases().count(),
            self.engine.watchers()
        )
    }

    fn format_effects(&self, effects: &[StoreEffect]) -> Vec<String> {
        effects.iter().map(|effect| self.format_effect(effect)).collect()
    }

    fn format_effect(&self, effect: &StoreEffect) -> String {
        let name = |id: &SubscriptionId| self.names[id].as_str();
        match effect {
            StoreEffect::HashState(state) => {
                format!("hash the state after {}", state.applied_index)
            }
            StoreEffect::EndSubscriptions(ids) => format!("end subscriptions {ids:?}"),
            StoreEffect::Publish => "publish".to_owned(),
            StoreEffect::Respond(id, applied) => {
                format!("respond to {}: {}", id.0, format_outcome(applied))
            }
            StoreEffect::Applied(index) => format!("applied {index}"),
            StoreEffect::Subscribed(id, Ok(())) => format!("{} subscribed", name(id)),
            StoreEffect::Subscribed(id, Err(error)) => format!("{} refused: {error}", name(id)),
            StoreEffect::Notify { record, of_paths, .. } => {
                let names: Vec<_> = of_paths.iter().map(name).collect();
                format!("notify {}: {}", names.join(", "), format_only_event(&record.record))
            }
            StoreEffect::Propose(Command::Expire { leases }) => {
                let leases: Vec<_> =
                    leases.iter().map(|id| (id.0 - FIRST_LEASE).to_string()).collect();
                format!("propose expire {}", leases.join(" "))
            }
            StoreEffect::Propose(Command::Compact { revision }) => {
                format!("propose compact {revision}")
            }
            StoreEffect::Resume(entries) => format!("resume {}", entries.len()),
            StoreEffect::Halt(error) => format!("halt: {error}"),
            StoreEffect::Propose(command) => format!("propose {command:?}"),
            StoreEffect::Count(StatEvent::Write(op, succeeded)) => {
                let op = format!("{op:?}");
                let end = op.find(|c: char| !c.is_alphabetic()).unwrap_or(op.len());
                format!("count {} {}", &op[..end], if *succeeded { "done" } else { "refused" })
            }
            StoreEffect::RevokeToken(_) => "revoke a token".to_owned(),
            StoreEffect::Login { user, auth_revision, .. } => {
                format!("login of {user} at auth revision {auth_revision}")
            }
            StoreEffect::Count(StatEvent::Expired(count)) => format!("count {count} expired"),
            StoreEffect::Count(StatEvent::Lease(event)) => format!("count lease event {event:?}"),
        }
    }
}

fn format_outcome(applied: &Applied) -> String {
    match applied {
        Applied::V2(Ok(record)) => format_only_event(record),
        Applied::V2(Err(error)) => {
            let cause = String::from_utf8_lossy(&error.cause);
            format!("refused {} {cause} at {}", error.code as u16, error.index)
        }
        Applied::V2Denied => "refused: permission denied".to_owned(),
        Applied::Expired(count) => format!("{count} expired"),
        Applied::Compacted(Ok(revision)) => format!("compacted {revision}"),
        Applied::Compacted(Err(error)) => format!("refused: {error}"),
        Applied::Published => "published".to_owned(),
        Applied::Members(Ok(())) => "members changed".to_owned(),
        Applied::Members(Err(error)) => format!("refused: {error}"),
        Applied::Checkpoint => "checkpoint".to_owned(),
        Applied::Alarm { .. } => "alarm".to_owned(),
        Applied::V3(applied) => match &applied.result {
            Ok(_) => format!("v3 done at {}", applied.revision),
            Err(error) => format!("v3 refused: {error}"),
        },
    }
}

fn format_only_event(record: &RevisionRecord) -> String {
    let part = record.v2_events().next().expect("a v2 write has an event");
    format_event(&V2Event::from_record(record, part))
}

fn format_event(event: &V2Event) -> String {
    let line = format!("{} {}", event.action.name(), format_node(&event.node, event.time));
    match &event.prev_node {
        Some(prev) => format!("{line}, was {}", format_node(prev, event.time)),
        None => line,
    }
}

fn format_node(node: &V2Node, now: UnixNanos) -> String {
    let content = match &node.kind {
        V2Kind::File(record) => format!("={}", String::from_utf8_lossy(record.value())),
        V2Kind::Deleted => String::new(),
        V2Kind::Dir(_) => "/".to_owned(),
    };
    let time_left = node.expires.map_or(String::new(), |at| {
        format!(" for {} s", (at.0.saturating_sub(now.0)) as f64 / SECOND as f64)
    });
    let key = String::from_utf8_lossy(&node.key);
    format!("{key}{content}{time_left} ({}, {})", node.created, node.modified)
}

impl ScriptRunner for StoreRunner {
    fn run(&mut self, line: &str) -> Result<Vec<String>, String> {
        let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
        match command {
            "apply" => self.apply(rest, OWN_ID),
            "others" => self.apply(rest, MemberId(8)),
            "watch" => self.watch(rest),
            "cancel" => {
                let found = self.names.iter().find(|(_, name)| *name == rest);
                let id = *found.ok_or("no such watch")?.0;
                let effects = self.engine.handle(StoreInput::Cancel(id));
                Ok(self.format_effects(&effects).into_iter().chain([self.state()]).collect())
            }
            "tick" => self.run_ticks(rest),
            "start" => self.restart(rest),
            "state" => Ok(vec![self.state()]),
            _ => Err("no such command".to_owned()),
        }
    }
}
