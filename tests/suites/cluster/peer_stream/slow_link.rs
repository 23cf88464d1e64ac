//! A stream on which a frame takes long to arrive.

use callboard::wire::{Decoder, peer_frame::PROGRESS_NONCE};

use super::*;

#[actix::test]
async fn the_receiver_of_an_incomplete_frame_reports_progress() {
    let own = listener(None);
    let addresses = [(1, "127.0.0.1:1".parse().unwrap()), (2, own.local_addr().unwrap())];
    let member = start_member(2, own, &addresses, &[], 4096);
    let (_, mut tcp) = send_handshake(member.address, &hello(1, 2)).await;
    let (mut frame, mut response) = (Vec::new(), Vec::new());
    wire::encode_raft(&[append(1, 2, 3 << 20)], &mut frame);
    // The link carries a chunk each 20 ms, and never the last byte.
    for chunk in frame[..frame.len() - 1].chunks(8 << 10) {
        tcp.write_all(chunk).await.unwrap();
        if timeout(Duration::from_millis(20), tcp.read_buf(&mut response)).await.is_ok() {
            break;
        }
    }
    let mut decoder = Decoder::new(4096);
    decoder.feed(response.into());
    assert_eq!(decoder.next().unwrap(), Some(PeerFrame::Pong { nonce: PROGRESS_NONCE }));
}
