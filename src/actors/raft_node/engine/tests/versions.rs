//! Tests of commands that only some members support.

use super::*;

const REQUIRED: Version = Version(0, 30, 0);

/// Proposes a command that requires version 0.30.0, and returns the effects.
fn propose_new_command(engine: &mut RaftEngine, id: u64) -> Vec<RaftEffect> {
    propose_named(engine, id, "Scrub@0.30.0")
}

fn propose_named(engine: &mut RaftEngine, id: u64, name: &str) -> Vec<RaftEffect> {
    let data = rmp_serde::to_vec(&(id, 7, 0, name)).unwrap().into();
    engine.handle(RaftInput::Propose { id: ProposalId(id), data, members: false });
    settle(engine)
}

fn rejection(id: u64) -> RaftEffect {
    RaftEffect::Reject(ProposalId(id), ProposeError::Unsupported(REQUIRED))
}

#[test]
fn new_command_is_proposed_only_if_every_member_supports_it() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8, 9]), ..boot() });
    elect(&mut engine);
    let last = engine.last_index();
    engine.handle(RaftInput::PeerVersion(MemberId(8), Version(1, 0, 0)));
    assert_eq!(propose_new_command(&mut engine, 1), [rejection(1)], "one version is unknown");
    engine.handle(RaftInput::PeerVersion(MemberId(9), Version(0, 29, 7)));
    assert_eq!(propose_new_command(&mut engine, 2), [rejection(2)]);
    assert_eq!(engine.last_index(), last);
    engine.handle(RaftInput::PeerVersion(MemberId(9), REQUIRED));
    assert!(!propose_new_command(&mut engine, 3).contains(&rejection(3)));
    assert_eq!(engine.last_index(), last.next());
}

#[test]
fn downgrade_is_noticed_while_a_proposal_waits_for_a_leader() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8]), ..boot() });
    engine.handle(RaftInput::PeerVersion(MemberId(8), REQUIRED));
    assert_eq!(propose_new_command(&mut engine, 1), []);
    engine.handle(RaftInput::PeerVersion(MemberId(8), Version(0, 29, 0)));
    elect(&mut engine);
    assert!(engine.is_settled());
    assert_eq!(engine.last_index(), Index(1), "only the leader's empty entry");
}

#[test]
fn a_command_that_every_supported_peer_has_waits_for_no_member() {
    let mut engine = start(RaftStartState { membership: members(&[7, 8, 9]), ..boot() });
    elect(&mut engine);
    let last = engine.last_index();
    propose_named(&mut engine, 1, "RaiseClusterVersion@0.10.0");
    assert_eq!(engine.last_index(), last.next());
}
