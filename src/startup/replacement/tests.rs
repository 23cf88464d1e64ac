//! Tests of the leader's decisions. Member 1 has lost its data, and member 2 is the leader.

use super::*;
use crate::{
    command::{Command, Proposal, ProposalId},
    types::{Term, UnixNanos},
};

const OLD: MemberId = MemberId(1);
const SILENCE: Duration = Duration::from_secs(1);

pub(in crate::startup) struct Leader {
    engine: Replacements,
    pub(in crate::startup) state: State,
    role: Role,
    active: BTreeSet<MemberId>,
    connected: BTreeSet<MemberId>,
    at_peer_url: Option<Busy>,
    now: Duration,
}

fn urls(id: u64) -> Vec<String> {
    vec![format!("http://m{id}:2380")]
}

impl Leader {
    /// Returns the leader of a cluster in which all members but the first respond.
    pub(in crate::startup) fn of(size: u64) -> Leader {
        let member = |id| Member {
            id: MemberId(id),
            name: format!("m{id}"),
            peer_urls: urls(id),
            client_urls: urls(id),
            learner: false,
        };
        Leader {
            engine: Replacements::new(SILENCE),
            state: State::bootstrap((1..=size).map(member).collect()),
            role: Role::Leader,
            active: (2..=size).map(MemberId).collect(),
            connected: BTreeSet::new(),
            at_peer_url: Some(Busy { process: 0 }),
            now: Duration::ZERO,
        }
    }

    /// Continues with a leader that knows only the replicated state.
    pub(in crate::startup) fn fail_over(&mut self) {
        self.engine = Replacements::new(SILENCE);
    }

    fn apply(&mut self, command: Command) {
        let proposal = Proposal { id: ProposalId(1), member: OLD, time: UnixNanos(1), command };
        self.state.apply(self.state.applied_index.next(), Term(1), Some(&proposal));
    }

    pub(in crate::startup) fn change(&mut self, change: MemberChange) {
        assert_eq!(self.state.membership().check(&change), Ok(()));
        self.apply(Command::Members(change));
    }

    fn add_learner(&mut self, id: MemberId, host: u64) {
        let peer_urls = urls(host);
        self.change(MemberChange::Add { id, peer_urls, learner: true, learners_max: None });
    }

    fn publish(&mut self, id: MemberId, host: u64) {
        self.apply(Command::PublishMember {
            id,
            name: format!("m{host}"),
            client_urls: urls(host),
        });
    }

    /// Decides one silence period after the previous request.
    pub(in crate::startup) fn decide(&mut self, request: &RejoinRequest) -> Verdict {
        self.now += SILENCE;
        let view = LocalView {
            cluster: ClusterId(9),
            role: self.role,
            state: &self.state,
            active: self.active.clone(),
            connected: self.connected.clone(),
            roster: &"1=7".parse().unwrap(),
            at_peer_url: self.at_peer_url,
            now: self.now,
        };
        self.engine.decide(request, &view)
    }

    /// Returns the rejection of a request that has been sent before.
    fn rejection(&mut self, request: &RejoinRequest) -> Option<RejoinRejection> {
        self.decide(request);
        match self.decide(request) {
            Verdict::Respond(RejoinResponse::Rejected { reason, .. }) => Some(reason),
            _ => None,
        }
    }
}

fn request(member: MemberId, host: u64, successor: Option<MemberId>) -> RejoinRequest {
    let (name, peer_urls) = (format!("m{host}"), urls(host));
    RejoinRequest {
        cluster: ClusterId(9),
        member,
        name,
        peer_urls,
        successor,
        ..RejoinRequest::default()
    }
}

fn confirmed() -> RejoinRequest {
    request(OLD, 1, Some(successor_id(OLD, true)))
}

#[test]
fn nothing_changes_until_the_agreement_is_confirmed() {
    let (mut leader, successor) = (Leader::of(3), successor_id(OLD, true));
    leader.decide(&request(OLD, 1, None));
    for unconfirmed in [None, Some(MemberId(7))] {
        let verdict = leader.decide(&request(OLD, 1, unconfirmed));
        assert_eq!(verdict, Verdict::Respond(RejoinResponse::Agreed { successor }));
    }
    let add =
        MemberChange::Add { id: successor, peer_urls: urls(1), learner: true, learners_max: None };
    for change in [MemberChange::Remove { id: OLD }, add] {
        assert_eq!(leader.decide(&confirmed()), Verdict::Propose(change.clone()));
        leader.change(change);
        leader.fail_over();
    }
    assert_eq!(leader.decide(&confirmed()), Verdict::Respond(RejoinResponse::Added));
    assert!(replaces_voter(successor, leader.state.membership().removed()));
}

#[test]
fn each_condition_prevents_the_removal() {
    use RejoinRejection::*;
    type Setup = fn(&mut Leader, &mut RejoinRequest);
    let cases: [(u64, Setup, Option<RejoinRejection>); 14] = [
        (3, |_, _| {}, None),
        (1, |_, _| {}, Some(TooFewVoters)),
        (2, |leader, _| leader.role = Role::Follower, Some(TooFewVoters)),
        (3, |_, request| request.cluster = ClusterId(8), Some(OtherCluster)),
        (3, |_, request| request.name = "m2".to_owned(), Some(Mismatch)),
        (3, |_, request| request.peer_urls = urls(7), Some(Mismatch)),
        (3, |leader, _| leader.role = Role::Follower, Some(NotLeader)),
        (3, |leader, _| leader.role = Role::UnconfirmedLeader, Some(NoQuorum)),
        (3, |leader, _| _ = leader.active.insert(OLD), Some(NotSilent)),
        (4, |leader, _| _ = leader.active.remove(&MemberId(4)), Some(NoQuorum)),
        (5, |leader, _| _ = leader.active.remove(&MemberId(4)), None),
        (3, |leader, _| leader.add_learner(MemberId(7), 7), Some(OtherReplacement)),
        (
            3,
            |leader, _| {
                leader.add_learner(MemberId(7), 7);
                leader.publish(MemberId(7), 7);
            },
            None,
        ),
        (
            3,
            |leader, _| {
                let (member, kind) = (MemberId(3), AlarmKind::Corrupt);
                leader.apply(Command::Alarm { member, kind, raised: true });
            },
            Some(CorruptAlarm),
        ),
    ];
    for (number, (size, setup, expected)) in cases.into_iter().enumerate() {
        let (mut leader, mut request) = (Leader::of(size), confirmed());
        setup(&mut leader, &mut request);
        assert_eq!(leader.rejection(&request), expected, "case {number}");
    }
}

#[test]
fn silence_must_be_continuous() {
    let is_removed =
        |leader: &mut Leader| matches!(leader.decide(&confirmed()), Verdict::Propose(_));
    let mut leader = Leader::of(3);
    assert!(!is_removed(&mut leader));
    leader.active.insert(OLD);
    assert!(!is_removed(&mut leader));
    leader.active.remove(&OLD);
    assert!(!is_removed(&mut leader));
    leader.now += REQUEST_GAP_MAX;
    assert!(!is_removed(&mut leader));
    assert!(is_removed(&mut leader));
}

#[test]
fn the_next_replacement_waits_for_the_promotion() {
    let (mut leader, successor) = (Leader::of(5), successor_id(MemberId(5), true));
    leader.change(MemberChange::Remove { id: MemberId(5) });
    leader.add_learner(successor, 5);
    leader.publish(successor, 5);
    assert_eq!(leader.rejection(&confirmed()), Some(RejoinRejection::OtherReplacement));
    leader.change(MemberChange::Promote { id: successor });
    assert_eq!(leader.rejection(&confirmed()), None);
}

#[test]
fn a_member_that_an_operator_removed_is_not_added() {
    let superseded = Some(RejoinRejection::Superseded);
    let mut leader = Leader::of(3);
    let stranger = request(MemberId(7), 7, Some(successor_id(MemberId(7), true)));
    assert_eq!(leader.rejection(&stranger), superseded, "it never was a member");
    leader.change(MemberChange::Remove { id: OLD });
    assert_eq!(leader.rejection(&request(OLD, 1, None)), superseded);
    assert_eq!(leader.rejection(&request(OLD, 1, Some(MemberId(7)))), superseded);
    leader.add_learner(MemberId(8), 1);
    assert_eq!(leader.rejection(&confirmed()), superseded, "`member replace` was faster");
    leader.change(MemberChange::Remove { id: MemberId(8) });
    leader.add_learner(successor_id(OLD, true), 1);
    leader.change(MemberChange::Remove { id: successor_id(OLD, true) });
    assert_eq!(leader.rejection(&confirmed()), superseded, "the successor was removed");
}

#[test]
fn a_successor_that_has_run_is_not_handed_out_again() {
    let successor = successor_id(OLD, true);
    let signs: [fn(&mut Leader, MemberId); 3] = [
        |leader, id| _ = leader.connected.insert(id),
        |leader, id| leader.publish(id, 1),
        |leader, id| leader.change(MemberChange::Promote { id }),
    ];
    for sign in signs {
        let mut leader = Leader::of(3);
        leader.change(MemberChange::Remove { id: OLD });
        leader.add_learner(successor, 1);
        sign(&mut leader, successor);
        assert_eq!(leader.rejection(&confirmed()), Some(RejoinRejection::Superseded));
    }
}

#[test]
fn a_learner_is_replaced_by_a_voter_only_if_it_replaces_one_itself() {
    for (learner, is_voter) in [(MemberId(7), false), (successor_id(OLD, true), true)] {
        let mut leader = Leader::of(3);
        leader.change(MemberChange::Remove { id: OLD });
        leader.add_learner(learner, 1);
        leader.decide(&request(learner, 1, None));
        let agreed = RejoinResponse::Agreed { successor: successor_id(learner, is_voter) };
        assert_eq!(leader.decide(&request(learner, 1, None)), Verdict::Respond(agreed));
    }
}

#[test]
fn only_the_process_at_the_peer_url_is_replaced() {
    let busy = |process| Some(Busy { process });
    for (process, at_peer_url, expected) in [
        (5, busy(5), None),
        (5, busy(6), Some(RejoinRejection::NotAtPeerUrl)),
        (5, None, Some(RejoinRejection::NotAtPeerUrl)),
    ] {
        let mut leader = Leader { at_peer_url, ..Leader::of(3) };
        assert_eq!(leader.rejection(&RejoinRequest { process, ..confirmed() }), expected);
    }
}

#[test]
fn files_of_another_history_are_not_replaced() {
    for (roster, expected) in [("1=7,2=8", None), ("1=6", Some(RejoinRejection::OtherCluster))] {
        let request = RejoinRequest { roster: roster.parse().ok(), ..confirmed() };
        assert_eq!(Leader::of(3).rejection(&request), expected);
    }
}
