//! Long polls and streams of the v2 API.

use callboard::{command::Command, types::Revision};

use super::{
    client::Client,
    member::{Limits, Member},
};

const EVENT_2: &str =
    r#"{"action":"set","node":{"key":"/a","value":"1","modifiedIndex":2,"createdIndex":2}}"#;

#[actix::test]
async fn a_long_poll_sends_its_head_at_once_and_ends_after_one_event() {
    let member = Member::start(Limits::default()).await;
    let mut watcher = Client::connect(member.clients).await;
    watcher.send_request("GET", "/v2/keys/a?wait=true", "").await;
    let head = watcher.read_head().await;
    assert_eq!((head.status, head.header("X-Etcd-Index")), (200, Some("1")));
    assert_eq!(head.header("X-Raft-Term"), Some("2"));
    member.wait_for_watchers(1).await;
    let mut writer = Client::connect(member.clients).await;
    writer.request("PUT", "/v2/keys/b", "value=0").await;
    writer.request("PUT", "/v2/keys/a", "value=1").await;
    let expected = EVENT_2.replace(":2", ":3") + "\n";
    assert_eq!(watcher.read_chunk().await, Some(expected));
    assert_eq!(watcher.read_chunk().await, None);
    member.wait_for_watchers(0).await;
    // The connection can be reused.
    assert_eq!(watcher.request("GET", "/v2/keys/a", "").await.status, 200);
}

#[actix::test]
async fn a_past_event_is_returned_at_once_until_it_is_compacted() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::connect(member.clients).await;
    for value in ["1", "2", "3"] {
        client.request("PUT", "/v2/keys/a", &format!("value={value}")).await;
    }
    let response = client.request("GET", "/v2/keys/a?wait=true&waitIndex=1", "").await;
    assert_eq!(response.body.trim(), EVENT_2);
    assert_eq!(response.header("X-Etcd-Index"), Some("4"), "the current index, not the event's");
    member.propose(Command::Compact { revision: Revision(2) }).await;
    let response = client.request("GET", "/v2/keys/a?wait=true&waitIndex=2", "").await;
    let cleared = r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"the requested history has been cleared [3/2]","index":4}"#;
    assert_eq!((response.status, response.body.trim()), (400, cleared));
    let response = client.request("GET", "/v2/keys/a?wait=true&waitIndex=2&stream=true", "").await;
    assert_eq!(response.body.trim(), cleared);
    assert!(
        client.request("GET", "/v2/keys/a?wait=true&waitIndex=3", "").await.body.contains(":3,")
    );
}

#[actix::test]
async fn a_future_wait_index_skips_earlier_events() {
    let member = Member::start(Limits::default()).await;
    let mut watcher = Client::connect(member.clients).await;
    watcher.send_request("GET", "/v2/keys/?wait=true&recursive=true&waitIndex=4", "").await;
    watcher.read_head().await;
    let mut writer = Client::connect(member.clients).await;
    for value in ["1", "2", "3"] {
        writer.request("PUT", "/v2/keys/a", &format!("value={value}")).await;
    }
    let event = watcher.read_chunk().await.expect("an event");
    assert!(event.contains(r#""value":"3","modifiedIndex":4"#), "{event}");
}

#[actix::test]
async fn watches_of_disconnected_clients_are_removed() {
    let member = Member::start(Limits::default()).await;
    let mut watchers = Vec::new();
    for path in ["/v2/keys/a?wait=true", "/v2/keys/a?wait=true&stream=true"] {
        let mut watcher = Client::connect(member.clients).await;
        watcher.send_request("GET", path, "").await;
        watcher.read_head().await;
        watchers.push(watcher);
    }
    member.wait_for_watchers(2).await;
    drop(watchers);
    member.wait_for_watchers(0).await;
}

/// The Store's reply and the disconnect of the client race. Whichever comes first, the watch must
/// be removed.
#[actix::test]
async fn a_client_that_disconnects_before_the_head_leaves_no_watch() {
    let member = Member::start(Limits::default()).await;
    for number in 0..200 {
        let path = ["/v2/keys/a?wait=true", "/v2/keys/a?wait=true&stream=true"][number % 2];
        let mut watcher = Client::connect(member.clients).await;
        watcher.send_request("GET", path, "").await;
    }
    // When this later request has been served, so have all before it.
    let mut last = Client::connect(member.clients).await;
    last.request("GET", "/v2/keys", "").await;
    member.wait_for_watchers(0).await;
}

#[actix::test]
async fn a_slow_stream_continues_from_the_history() {
    const WRITES: usize = 300;
    let limits = Limits { watch_capacity: 2, ..Limits::default() };
    let member = Member::start(limits).await;
    let mut writer = Client::connect(member.clients).await;
    writer.request("PUT", "/v2/keys/s", "value=0").await;
    let mut watcher = Client::connect(member.clients).await;
    watcher.send_request("GET", "/v2/keys/s?wait=true&stream=true&waitIndex=1", "").await;
    watcher.read_head().await;
    // More than the socket buffers and the channel can hold.
    let filler = "x".repeat(40_000);
    for number in 1..WRITES {
        let form = format!("value={number}.{filler}");
        assert_eq!(writer.request("PUT", "/v2/keys/s", &form).await.status, 200);
    }
    for number in 0..WRITES {
        let event = watcher.read_chunk().await.expect("an event");
        let expected = format!(r#"{{"action":"set","node":{{"key":"/s","value":"{number}"#);
        assert!(event.starts_with(&expected), "{number}: {}", &event[..60]);
        assert!(event.ends_with("}\n"));
    }
    writer.request("PUT", "/v2/keys/s", "value=last").await;
    assert!(watcher.read_chunk().await.expect("an event").contains(r#""value":"last""#));
}

#[actix::test]
async fn a_shutdown_breaks_the_connections_of_open_watches() {
    let member = Member::start(Limits::default()).await;
    let mut poll = Client::connect(member.clients).await;
    poll.send_request("GET", "/v2/keys/a?wait=true", "").await;
    poll.read_head().await;
    let mut stream = Client::connect(member.clients).await;
    stream.send_request("GET", "/v2/keys/a?wait=true&stream=true", "").await;
    stream.read_head().await;
    let mut idle = Client::connect(member.clients).await;
    idle.request("GET", "/v2/keys", "").await;
    member.wait_for_watchers(2).await;
    member.shut_down().await;
    assert!(poll.is_closed().await && stream.is_closed().await && idle.is_closed().await);
    member.wait_for_watchers(0).await;
}
