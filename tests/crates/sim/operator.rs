//! The operator changes the membership: one change at a time, each repeated until its outcome is known.

use std::collections::VecDeque;

use callboard::command::MemberChange;
use callboard::types::MemberId;

use super::clients::{Ended, Kind};
use super::member::Member;
use super::plan::Change;
use super::random::Random;
use super::replicas::REPLICAS;
use super::settings::{MS, SECOND};
use super::world::{Event, World, founder, id_of, number_of};

/// Members, at most.
const MEMBERS_MAX: usize = 9;

/// The operator with its planned changes.
pub struct Operator {
    random: Random,
    queue: VecDeque<Change>,
    /// The current change, and how often it was tried.
    current: Option<(MemberChange, u64)>,
    waiting: bool,
}

impl Operator {
    pub fn new(seed: u64) -> Operator {
        let random = Random::of(seed, "operator", 0);
        Operator { random, queue: VecDeque::new(), current: None, waiting: false }
    }
}

impl World {
    pub fn order_change(&mut self, change: Change) {
        self.operator.queue.push_back(change);
        self.operate();
    }

    /// Sends the current change to some member, unless a request is pending.
    pub fn operate(&mut self) {
        if self.ending {
            self.start_joiners();
            return self.operate_later(SECOND);
        }
        if self.operator.waiting {
            return;
        }
        if self.operator.current.is_none() {
            let Some(change) = self.operator.queue.pop_front() else { return };
            if self.healed_at.is_some() {
                return; // after the last fault nothing new begins
            }
            let Some(change) = self.choose(change) else { return self.operate_later(MS) };
            self.operator.current = Some((change, 0));
        }
        self.start_joiners();
        let up = self.up();
        let Some((change, tries)) = &mut self.operator.current else { return };
        *tries += 1;
        let change = change.clone();
        if up.is_empty() {
            return self.operate_later(SECOND);
        }
        let m = self.operator.random.pick(&up);
        self.operator.waiting = true;
        self.begin_op(None, m, String::new(), Kind::Members(change));
    }

    /// Starts members that were added and never started: an addition may have succeeded without a response. Returns whether
    /// there was one.
    pub fn start_joiners(&mut self) -> bool {
        let membership = self.ledger.state.membership();
        let is_joiner = |&m: &usize| {
            let member = &self.members[m];
            let has_begun = member.life > 0 || member.starting.is_some() || member.gone;
            membership.member(id_of(m)).is_some() && !has_begun
        };
        let joiners: Vec<usize> = (0..self.members.len()).filter(is_joiner).collect();
        for &m in &joiners {
            self.after(MS, Event::Boot { m });
        }
        !joiners.is_empty()
    }

    fn operate_later(&mut self, wait: u64) {
        self.after(wait, Event::Operator);
    }

    /// Handles the end of a request.
    pub fn operated(&mut self, op: usize) {
        self.operator.waiting = false;
        let Some((_, Ended::Applied(_))) = &self.ops[op].ended else {
            // It was refused, or its outcome is unknown: try again a few times.
            let tries = self.operator.current.as_ref().map_or(0, |(_, tries)| *tries);
            if tries >= 20 || self.healed_at.is_some() {
                self.operator.current = None;
            }
            return self.operate_later(300 * MS);
        };
        self.stats.membership_changes += 1;
        if let Some((MemberChange::Add { id, .. }, _)) = self.operator.current.take() {
            self.after(MS, Event::Boot { m: number_of(id) });
        }
        self.operate_later(MS);
    }

    fn choose(&mut self, change: Change) -> Option<MemberChange> {
        if change == Change::RemoveLost && !self.operator_steps_in(self.lost?) {
            return None;
        }
        let membership = self.ledger.state.membership();
        let voters: Vec<MemberId> = membership.voters().collect();
        let learners: Vec<MemberId> = membership.learners().collect();
        let promotable: Vec<MemberId> =
            membership.learners().filter(|&id| !membership.is_replica(id)).collect();
        let random = &mut self.operator.random;
        match change {
            Change::AddLearner | Change::AddReplica | Change::AddVoter => {
                let m = self.members.len();
                if m >= MEMBERS_MAX {
                    return None;
                }
                REPLICAS.set(REPLICAS.get() | (u64::from(change == Change::AddReplica) << m));
                let member = Member::new(&self.options, &self.settings, m, false);
                self.members.push(member);
                let (id, learner) = (id_of(m), change != Change::AddVoter);
                let peer_urls = founder(m).peer_urls;
                Some(MemberChange::Add { id, peer_urls, learner, learners_max: None })
            }
            Change::Promote if promotable.is_empty() => None,
            Change::Promote => Some(MemberChange::Promote { id: random.pick(&promotable) }),
            Change::Remove => {
                let mut from = learners;
                if voters.len() > 2 {
                    from.extend(voters);
                }
                (!from.is_empty()).then(|| MemberChange::Remove { id: random.pick(&from) })
            }
            Change::RemoveLost => {
                let id = id_of(self.lost?);
                membership.member(id).is_some().then_some(MemberChange::Remove { id })
            }
            Change::Update => {
                let id = random.pick(&voters);
                let url = format!("http://m{id}.moved{}:2380", random.below(1_000_000));
                Some(MemberChange::Update { id, peer_urls: vec![url] })
            }
        }
    }
}
