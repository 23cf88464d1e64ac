//! Connections back to the members that have joined while this one was away.

use super::*;

#[actix::test]
async fn the_leader_gets_responses_however_many_others_call() {
    let (own, other) = (listener(None), listener(None));
    let addresses = [(1, other.local_addr().unwrap()), (2, own.local_addr().unwrap())];
    let mut leader = start_member(1, other, &addresses, &[], 4096);
    let mut returning = start_member(2, own, &addresses[1..], &[], 4096);
    let silent = listener(None);
    let silent = vec![format!("http://{}", silent.local_addr().unwrap())];
    (100..200).for_each(|id| returning.peers.contact(MemberId(id), silent.clone()));
    returning.peers.contact(MemberId(1), vec![format!("http://{}", leader.address)]);
    wait_until_connected(&returning, 1).await;
    for round in 10..20 {
        for id in round * 20..(round + 1) * 20 {
            returning.peers.contact(MemberId(id), silent.clone());
        }
        returning.peers.send(MemberId(1), OutboundMessage::Raft(vec![heartbeat(2, 1, round)]));
        assert_eq!(raft_messages(&mut leader).await[0].commit, round);
    }
    assert_eq!(returning.published.peers.load().len(), 64);
}
