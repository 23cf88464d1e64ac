//! Watches that are behind read history in chunks, and then become live again: no event is missed
//! or duplicated at the end of a chunk or of the history.

use super::{
    member::{Limits, Member},
    watch_v3::{Client, watch_range_from},
};

/// A chunk of history ends after 256 KiB: with values of this size after three revisions.
const VALUE_BYTES: usize = 100 << 10;
/// The cumulative numbers of revisions written before the watches start, while the client is not
/// reading, and while it is. The first revision is 2.
const WRITTEN: [i64; 3] = [20, 40, 60];
/// The key, range end and start revision of each watch. They match all revisions, every third one,
/// and all from the middle of one of the first watch's chunks.
const WATCHES: [(&str, &str, i64); 3] = [("k", "l", 2), ("k1", "", 2), ("k", "l", 12)];

/// Puts `k0`, `k1`, `k2`, `k0`, … until this many revisions have been written.
async fn write(client: &Client, written: &mut i64, until: i64) {
    let value = "v".repeat(VALUE_BYTES);
    while *written < until {
        let revision = client.put(&format!("k{}", *written % 3), &value).await;
        *written += 1;
        assert_eq!(revision, *written + 1);
    }
}

/// Returns the revisions that a watch must eventually receive.
fn expected((key, range_end, first): (&str, &str, i64)) -> Vec<i64> {
    let revisions = first..WRITTEN[2] + 2;
    let is_seen =
        |revision: &i64| !range_end.is_empty() || key == format!("k{}", (revision - 2) % 3);
    revisions.filter(is_seen).collect()
}

async fn run(mut client: Client) {
    let mut written = 0;
    write(&client, &mut written, WRITTEN[0]).await;
    for (key, range_end, first) in WATCHES {
        client.watch(watch_range_from(key, range_end, first));
    }
    write(&client, &mut written, WRITTEN[1]).await;

    let expected = WATCHES.map(expected);
    let mut seen = [const { Vec::new() }; WATCHES.len()];
    while seen != expected {
        let response = client.next_response().await;
        let watch = usize::try_from(response.watch_id).unwrap();
        for event in &response.events {
            let key = event.kv.as_ref().expect("an event has a key");
            seen[watch].push(key.fields().mod_revision);
        }
        let (seen, expected) = (&seen[watch], &expected[watch]);
        assert!(expected.starts_with(seen), "watch {watch} saw {seen:?}");
        let until = WRITTEN[2].min(written + 1);
        write(&client, &mut written, until).await;
    }
}

#[actix::test]
async fn a_slow_watch_sees_both_sides_of_the_end_of_every_chunk() {
    let limits = || Limits { watch_capacity: 4, ..Limits::default() };
    run(Client::new(&Member::start(limits()).await)).await;
    run(Client::new_grpc(&Member::start(limits()).await)).await;
}

/// When the channel overflows, its revisions are also read from the history. Each value fills a
/// chunk, so every queued revision is the one that the watch has just read.
#[actix::test]
async fn a_queued_revision_that_was_read_from_the_history_is_not_repeated() {
    let member = Member::start(Limits { watch_capacity: 2, ..Limits::default() }).await;
    let mut client = Client::new(&member);
    client.watch(watch_range_from("k", "", 0));
    assert!(client.next_response().await.created);
    client.request_progress();
    client.next_response().await; // the watch is live
    let value = "v".repeat(3 * VALUE_BYTES);
    let (mut written, mut seen) = (Vec::new(), Vec::new());
    for _ in 0..12 {
        written.push(client.put("k", &value).await);
    }
    while seen.len() < written.len() {
        for event in &client.next_response().await.events {
            seen.push(event.kv.as_ref().unwrap().to_message().mod_revision);
        }
    }
    assert_eq!(seen, written);
}
