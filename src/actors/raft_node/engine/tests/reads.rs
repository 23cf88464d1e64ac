//! Tests of linearizable reads on a leader with followers.

use super::*;

#[test]
fn a_read_is_served_only_after_a_quorum_has_confirmed_the_leader() {
    let mut role = start(RaftStartState { membership: members(&[7, 8]), ..boot() });
    elect(&mut role);
    let (term, last) = (role.term().0, role.last_index());
    role.handle(RaftInput::Step(message(MessageType::MsgAppendResponse, term, last.0)));
    settle(&mut role);
    assert_eq!(role.commit(), last, "the first entry of its term");

    role.handle(RaftInput::Read { id: ReadId(1) });
    let mut effects = settle(&mut role);
    for _ in 0..5 {
        // The follower responds, but does not confirm the read.
        role.handle(RaftInput::Step(message(MessageType::MsgHeartbeatResponse, term, 0)));
        role.handle(RaftInput::Tick);
        effects.extend(settle(&mut role));
    }
    let is_ready = |effect: &RaftEffect| matches!(effect, RaftEffect::ReadReady(..));
    assert!(role.is_leader() && !effects.iter().any(is_ready), "{effects:?}");

    let request = sent(&effects).into_iter().rfind(|message| !message.context.is_empty());
    let mut confirmed = message(MessageType::MsgHeartbeatResponse, term, 0);
    confirmed.context = request.expect("the leader sends the read to the follower").context;
    role.handle(RaftInput::Step(confirmed));
    let effects = settle(&mut role);
    assert!(effects.contains(&RaftEffect::ReadReady(vec![ReadId(1)], last)), "{effects:?}");
}
