//! Senders whose roster conflicts with the receiver's, or that no quorum has recorded.

use std::sync::Arc;

use bytes::Bytes;
use callboard::{
    storage::mvcc::State,
    types::{ClusterId, MemberId},
    wire::{self, Hello, PeerFrame, introduction::Introduction},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::timeout,
};

use super::{
    TIMEOUT, heartbeat, hello, listener, members, send_handshake, send_handshake_to, start_member,
};

fn with_roster(roster: &str) -> Hello {
    let introduction = Introduction { roster: roster.parse().unwrap(), ..Introduction::default() };
    Hello { introduction, ..hello(1, 2) }
}

#[actix::test]
async fn nothing_that_follows_a_conflicting_roster_is_handled() {
    let own = listener(None);
    let addresses = [(1, "127.0.0.1:1".parse().unwrap()), (2, own.local_addr().unwrap())];
    let mut member = start_member(2, own, &addresses, &[9], 4096);
    let (head, mut tcp) = send_handshake(member.address, &with_roster("1=7,2=8,3=9")).await;
    assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
    let mut bytes = Vec::new();
    wire::encode(&PeerFrame::Roster(Bytes::from_static(b"1=7,2=8,3=5")), &mut bytes);
    wire::encode_raft(&[heartbeat(1, 2, 1)], &mut bytes);
    tcp.write_all(&bytes).await.unwrap();
    _ = timeout(TIMEOUT, tcp.read_to_end(&mut Vec::new())).await.expect("the stream is closed");

    for path in ["/raft/stream", "/raft/snapshot/0000000000000001-0000000000000009"] {
        for (hello, status) in [
            (with_roster("1=7,3=5"), 412),
            (Hello { cluster: ClusterId(7), ..hello(1, 2) }, 412),
            (hello(5, 2), 403),
            (hello(9, 2), 410),
        ] {
            let (head, _tcp) = send_handshake_to(member.address, path, &hello).await;
            assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{path} {hello:?}: {head}");
        }
    }
    assert!(member.received.try_recv().is_err());
}

#[actix::test]
async fn a_new_member_is_accepted_only_once_a_quorum_has_recorded_it() {
    let own = listener(None);
    let address = own.local_addr().unwrap();
    let addresses = [1, 2, 3, 4, 5].map(|id| (id, address));
    let member = start_member(2, own, &addresses, &[], 4096);
    let mut voters = members(&addresses);
    voters[0].client_urls.clear(); // member 1 has not published itself
    member.published.state.store(Arc::new(State::new(voters)));
    // The receiver counts as a witness too.
    for (ids, status) in [(vec![1], 503), (vec![1, 3], 101)] {
        let witnesses = Some(ids.into_iter().map(MemberId).collect());
        let introduction = Introduction { witnesses, ..Introduction::default() };
        let hello = Hello { introduction, ..hello(1, 2) };
        let (head, _tcp) = send_handshake(member.address, &hello).await;
        assert!(head.starts_with(&format!("HTTP/1.1 {status} ")), "{hello:?}: {head}");
    }
}
