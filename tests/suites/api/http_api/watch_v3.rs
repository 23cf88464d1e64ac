//! The v3 watch service, without a transport: its responses, and the order and completeness of
//! events.

use std::{collections::BTreeMap, fmt::Write as _, time::Duration};

use bytes::BytesMut;
use callboard::{
    http::{
        grpc::codec::Proto,
        v3::{
            RequestStream, ResponseStream, RpcHandlers,
            codec::Codec as _,
            error::RpcError,
            pb::etcdserverpb::{
                CompactionRequest, DeleteRangeRequest, PutRequest, WatchCancelRequest,
                WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
                watch_create_request::FilterType, watch_request::RequestUnion,
            },
        },
    },
    service::caller::RequestContext,
};
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::sync::mpsc;

use super::{
    client::TIMEOUT,
    member::{Limits, Member},
};

/// A client with one watch stream. At most one response waits in the channel until the client reads
/// it.
pub struct Client {
    pub rpcs: RpcHandlers,
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
    pub responses: mpsc::Receiver<Result<WatchResponse, RpcError>>,
}

impl Client {
    /// Creates a client that gets each response separately, as at the JSON gateway.
    pub fn new(member: &Member) -> Client {
        Client::with(member, |rpcs, requests| {
            let encode = |response: &WatchResponse, _: Option<&RpcError>| {
                Ok(response.encode_to_vec().into())
            };
            let responses = rpcs.watch(&RequestContext::default(), requests, encode, None).unwrap();
            Box::pin(responses.map(|item| Ok(WatchResponse::decode(item?.bytes).unwrap())))
        })
    }

    /// Creates a client that receives Protobuf, as over gRPC.
    pub fn new_grpc(member: &Member) -> Client {
        Client::with(member, |rpcs, requests| {
            let codec = Proto::Streamed;
            let encode =
                move |response: &WatchResponse, _: Option<&RpcError>| Ok(codec.encode(response));
            let chunks = rpcs
                .watch(&RequestContext::default(), requests, encode, Some(&Proto::Streamed))
                .unwrap();
            let messages = chunks.scan(BytesMut::new(), |rest, chunk| {
                rest.extend_from_slice(&chunk.unwrap().bytes);
                let messages = std::iter::from_fn(|| message(rest)).map(Ok).collect::<Vec<_>>();
                std::future::ready(Some(stream::iter(messages)))
            });
            Box::pin(messages.flatten())
        })
    }

    fn with(
        member: &Member,
        watch: impl FnOnce(&RpcHandlers, RequestStream<WatchRequest>) -> ResponseStream<WatchResponse>,
    ) -> Client {
        let rpcs = member.rpcs();
        let (requests, receiver) = mpsc::unbounded_channel();
        let receiver = futures_util::stream::unfold(receiver, async |mut receiver| {
            let request: WatchRequest = receiver.recv().await?;
            Some((Ok::<_, RpcError>(request), receiver))
        });
        let mut stream = watch(&rpcs, Box::pin(receiver));
        let (connection, responses) = mpsc::channel(1);
        actix::spawn(async move {
            while let Some(response) = stream.next().await {
                if connection.send(response).await.is_err() {
                    break; // the client is gone
                }
            }
        });
        Client { rpcs, requests: Some(requests), responses }
    }

    fn send(&self, request: RequestUnion) {
        let request = WatchRequest { request_union: Some(request) };
        self.requests.as_ref().unwrap().send(request).unwrap();
    }

    pub fn watch(&self, request: WatchCreateRequest) {
        self.send(RequestUnion::CreateRequest(request));
    }

    fn cancel(&self, watch_id: i64) {
        self.send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    pub fn request_progress(&self) {
        self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    pub async fn next_response(&mut self) -> WatchResponse {
        let response = tokio::time::timeout(TIMEOUT, self.responses.recv()).await;
        response.expect("a response in time").expect("the stream continues").unwrap()
    }

    pub async fn put(&self, key: &str, value: &str) -> i64 {
        let (key, value) = (key.to_owned().into(), value.to_owned().into());
        let request = PutRequest { key, value, ..PutRequest::default() };
        self.rpcs.put(&RequestContext::default(), request).await.unwrap().header.unwrap().revision
    }

    pub async fn delete(&self, key: &str, range_end: &str) -> i64 {
        let request = deletion(key, range_end);
        let response = self.rpcs.delete_range(&RequestContext::default(), request).await.unwrap();
        response.header.unwrap().revision
    }

    pub async fn compact(&self, revision: i64) {
        let request = CompactionRequest { revision, ..CompactionRequest::default() };
        self.rpcs.compact(&RequestContext::default(), request).await.unwrap();
    }
}

/// Decodes the next message when all its bytes have arrived.
fn message(bytes: &mut BytesMut) -> Option<WatchResponse> {
    const HEAD: usize = 5; // compression flag and length
    let len = u32::from_be_bytes(bytes.get(1..HEAD)?.try_into().unwrap()) as usize;
    (bytes.len() >= HEAD + len).then(|| {
        assert_eq!(bytes[0], 0);
        WatchResponse::decode(&bytes.split_to(HEAD + len)[HEAD..]).unwrap()
    })
}

pub fn deletion(key: &str, range_end: &str) -> DeleteRangeRequest {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() }
}

pub fn watch_range(key: &str, range_end: &str) -> WatchCreateRequest {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() }
}

pub fn watch_range_from(key: &str, range_end: &str, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { start_revision, ..watch_range(key, range_end) }
}

/// Formats a response briefly: watch ID, header revision, flags and events.
fn format_response(response: &WatchResponse) -> String {
    let header = response.header.as_ref().expect("each response has a header");
    assert_eq!((header.cluster_id, header.member_id, header.raft_term), (0x00c0_ffee, 0xa, 2));
    let mut text = format!("{} @{}", response.watch_id, header.revision);
    for (is_set, name) in [
        (response.created, "created"),
        (response.canceled, "canceled"),
        (response.fragment, "fragment"),
        (response.initial_done, "initial-done"),
    ] {
        if is_set {
            text.push(' ');
            text.push_str(name);
        }
    }
    if response.compact_revision != 0 {
        write!(text, " compacted {}", response.compact_revision).expect("into memory");
    }
    if !response.cancel_reason.is_empty() {
        write!(text, " ({})", response.cancel_reason).expect("into memory");
    }
    for event in &response.events {
        let text_of = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let kv = event.kv.as_ref().expect("each event has a key").to_message();
        let name = if event.r#type == 0 { "+" } else { "-" };
        write!(text, " {name}{}", text_of(&kv.key)).expect("into memory");
        if event.r#type == 0 {
            write!(text, "={}", text_of(&kv.value)).expect("into memory");
        } else {
            let rest = (kv.create_revision, kv.version, kv.lease, kv.value.len());
            assert_eq!(rest, (0, 0, 0, 0), "a deletion has only key and revision");
        }
        write!(text, "@{}", kv.mod_revision).expect("into memory");
        if let Some(prev) = &event.prev_kv {
            write!(text, "<{}", text_of(prev.value())).expect("into memory");
        }
    }
    text
}

macro_rules! assert_responses {
    ($client:expr, [$($expected:expr),* $(,)?]) => {
        $( assert_eq!(format_response(&$client.next_response().await), $expected); )*
    };
}

#[actix::test]
async fn a_watch_is_created_gets_events_and_is_cancelled() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    client.request_progress(); // ignored, because there are no watches
    client.put("a", "1").await;
    client.watch(watch_range("a", ""));
    client.watch(WatchCreateRequest { prev_kv: true, ..watch_range_from("a", "c", 2) });
    assert_responses!(client, ["0 @2 created", "1 @2 created", "1 @2 +a=1@2"]);
    client.put("a", "2").await;
    let mut events = [
        format_response(&client.next_response().await),
        format_response(&client.next_response().await),
    ];
    events.sort();
    assert_eq!(events, ["0 @3 +a=2@3", "1 @3 +a=2@3<1"]);
    client.cancel(0);
    client.cancel(0);
    client.cancel(77);
    assert_responses!(client, ["0 @3 canceled"]);
    client.put("b", "1").await;
    client.delete("a", "z").await;
    client.request_progress();
    assert_responses!(client, ["1 @4 +b=1@4", "1 @5 -a@5<2 -b@5<1", "-1 @5"]);
    client.requests = None;
    client.put("a", "after the half-close").await;
    assert_responses!(client, ["1 @6 +a=after the half-close@6"]);
}

/// Watches of the same key share the encoding of events, but each still gets its own responses.
#[actix::test]
async fn watches_of_the_same_key_all_get_its_events() {
    const MANY: i64 = 200;
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new_grpc(&member);
    for _ in 0..MANY {
        client.watch(watch_range("k", ""));
        client.next_response().await;
    }
    // A response to the progress request shows that all watches are live.
    client.request_progress();
    assert_responses!(client, ["-1 @1"]);
    let expect_events =
        async |client: &mut Client, ids: &mut dyn Iterator<Item = i64>, value: &str| {
            let revision = client.put("k", value).await;
            for id in ids {
                let expected = format!("{id} @{revision} +k={value}@{revision}");
                assert_eq!(format_response(&client.next_response().await), expected);
            }
        };
    for value in ["1", "2", "3"] {
        expect_events(&mut client, &mut (0..MANY), value).await;
    }
    client.cancel(7);
    assert_responses!(client, ["7 @4 canceled"]);
    for value in ["4", "5"] {
        expect_events(&mut client, &mut (0..MANY).filter(|id| *id != 7), value).await;
    }
    let long = "x".repeat(10_000); // long values are encoded separately
    for value in [&long, "6", &long] {
        expect_events(&mut client, &mut (0..MANY).filter(|id| *id != 7), value).await;
    }
    client.watch(watch_range_from("k", "", 9));
    assert_responses!(client, ["200 @9 created"]);
    let expected = format!("200 @9 +k={long}@9");
    assert_eq!(format_response(&client.next_response().await), expected);
    client.request_progress();
    assert_responses!(client, ["-1 @9"]);
    expect_events(&mut client, &mut (0..=MANY).filter(|id| *id != 7), "7").await;
    assert_eq!(client.delete("k", "").await, 11);
    for id in (0..=MANY).filter(|id| *id != 7) {
        assert_eq!(format_response(&client.next_response().await), format!("{id} @11 -k@11"));
    }
}

#[actix::test]
async fn watches_of_the_same_key_all_filter_out_deletions() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new_grpc(&member);
    for _ in 0..2 {
        let filters = vec![FilterType::Nodelete.into()];
        client.watch(WatchCreateRequest { filters, ..watch_range("k", "") });
    }
    client.request_progress();
    assert_responses!(client, ["0 @1 created", "1 @1 created", "-1 @1"]);
    client.put("k", "1").await;
    client.delete("k", "").await;
    client.put("k", "2").await;
    assert_responses!(client, ["0 @2 +k=1@2", "1 @2 +k=1@2", "0 @4 +k=2@4", "1 @4 +k=2@4"]);
}

/// Watches that share an encoding fall behind, and each continues from its own position.
#[actix::test]
async fn watches_of_the_same_key_catch_up_separately() {
    const PUTS: usize = 20;
    let member = Member::start(Limits { watch_capacity: 2, ..Limits::default() }).await;
    let mut client = Client::new_grpc(&member);
    for _ in 0..3 {
        client.watch(watch_range("k", ""));
        client.next_response().await;
    }
    client.request_progress();
    assert_responses!(client, ["-1 @1"]);
    let (mut revisions, mut expect_events) = (Vec::new(), 0);
    let mut seen: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for puts in [1, 1, 1, 1, PUTS, 1, 1, 1, PUTS] {
        for _ in 0..puts {
            revisions.push(client.put("k", "v").await); // the client does not read meanwhile
        }
        while expect_events < 3 * revisions.len() {
            let response = client.next_response().await;
            let events =
                response.events.iter().map(|event| event.kv.as_ref().unwrap().to_message());
            let seen = seen.entry(response.watch_id).or_default();
            seen.extend(events.map(|kv| kv.mod_revision));
            expect_events += response.events.len();
        }
    }
    assert!(seen.values().all(|seen| *seen == revisions), "{seen:?}");
}

#[actix::test]
async fn watch_ids_and_errors_are_the_same_as_etcds() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    let id = |watch_id| WatchCreateRequest { watch_id, ..watch_range("k", "") };
    for (request, expected) in [
        (id(1), "1 @1 created"),
        (id(0), "0 @1 created"),
        (id(0), "2 @1 created"),
        (id(-7), "-7 @1 created"),
        (id(1), "-1 @1 created canceled (mvcc: duplicate watch ID provided on the WatchStream)"),
        (watch_range("b", "a"), "-1 @1 created canceled (mvcc: watcher range is empty)"),
        (watch_range("b", "b"), "-1 @1 created canceled (mvcc: watcher range is empty)"),
        (
            watch_range_from("b", "", -1),
            "-1 @1 created canceled (etcdserver: mvcc: required revision has been compacted)",
        ),
        (id(0), "3 @1 created"),
    ] {
        client.watch(request);
        assert_responses!(client, [expected]);
    }
    client.cancel(1);
    client.cancel(0);
    client.watch(id(1));
    client.watch(id(0));
    assert_responses!(client, ["1 @1 canceled", "0 @1 canceled", "1 @1 created", "4 @1 created"]);
    client.request_progress();
    client.requests.as_ref().unwrap().send(WatchRequest::default()).unwrap();
    assert_responses!(client, ["-1 @1"]);
}

#[actix::test]
async fn a_watch_starts_from_the_history_until_it_is_compacted() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    for value in ["1", "2", "3"] {
        client.put("a", value).await; // revisions 2, 3, 4
    }
    client.put("b", "1").await;
    client.delete("a", "").await;
    client.watch(watch_range_from("", "\0", 3));
    assert_responses!(client, ["0 @6 created", "0 @6 +a=2@3 +a=3@4 +b=1@5 -a@6"]);
    let filters = |filter: FilterType| WatchCreateRequest {
        filters: vec![filter.into()],
        prev_kv: true,
        ..watch_range_from("a", "", 4)
    };
    client.watch(filters(FilterType::Noput));
    assert_responses!(client, ["1 @6 created", "1 @6 -a@6<3"]);
    client.watch(filters(FilterType::Nodelete));
    assert_responses!(client, ["2 @6 created", "2 @6 +a=3@4<2"]);
    client.compact(5).await;
    client.watch(watch_range_from("a", "z", 4));
    assert_responses!(client, ["3 @6 created", "3 @0 canceled compacted 5"]);
    client.watch(watch_range_from("a", "z", 5));
    assert_responses!(client, ["4 @6 created", "4 @6 +b=1@5", "4 @6 -a@6"]);
    client.request_progress();
    assert_responses!(client, ["-1 @6"]);
    client.watch(watch_range_from("a", "z", 9)); // in the future
    assert_responses!(client, ["5 @6 created"]);
    for id in [0, 1, 2, 4] {
        client.cancel(id);
        client.next_response().await;
    }
    for value in ["7", "8", "9"] {
        client.put("b", value).await;
    }
    assert_responses!(client, ["5 @9 +b=9@9"]);
    member.shut_down().await;
    let end = client.responses.recv().await;
    assert_eq!(end.map(|response| response.map(drop)), Some(Err(RpcError::Stopped)));
    assert!(client.responses.recv().await.is_none());
}

#[actix::test]
async fn a_large_revision_is_fragmented_on_request() {
    let member = Member::start(Limits { request_bytes: 1000, ..Limits::default() }).await;
    let mut client = Client::new(&member);
    for number in 0..1000 {
        client.put(&format!("{number:0600}"), "").await;
    }
    client.watch(WatchCreateRequest { fragment: true, ..watch_range("0", "\0") });
    client.watch(watch_range("0", "\0"));
    assert_responses!(client, ["0 @1001 created", "1 @1001 created"]);
    client.delete("0", "\0").await;
    let mut parts = BTreeMap::from([(0, Vec::new()), (1, Vec::new())]);
    while parts.values().any(|parts| parts.last().is_none_or(|(more, _)| *more)) {
        let response = client.next_response().await;
        assert_eq!(response.header.as_ref().map(|header| header.revision), Some(1002));
        let part = (response.fragment, response.events.len());
        parts.get_mut(&response.watch_id).unwrap().push(part);
    }
    assert_eq!(parts[&1], [(false, 1000)]);
    assert_eq!(parts[&0].len(), 2, "{parts:?}");
    assert_eq!(parts[&0].iter().map(|(_, events)| events).sum::<usize>(), 1000);
}

#[actix::test]
async fn send_initial_returns_existing_keys_first() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    client.put("a", "1").await;
    client.put("b", "1").await;
    client.put("a", "2").await;
    client.delete("b", "").await;
    let first =
        |start| WatchCreateRequest { send_initial: true, ..watch_range_from("a", "z", start) };
    client.watch(first(0));
    assert_responses!(client, ["0 @5 created"]);
    client.put("c", "1").await;
    assert_responses!(client, ["0 @5 +a=2@4", "0 @5 initial-done", "0 @6 +c=1@6"]);
    client.cancel(0);
    client.watch(first(3));
    assert_responses!(
        client,
        [
            "0 @6 canceled",
            "1 @6 created",
            "1 @3 +a=1@2 +b=1@3",
            "1 @3 initial-done",
            "1 @6 +a=2@4 -b@5 +c=1@6",
        ]
    );
    client.compact(4).await;
    client.watch(first(3));
    assert_responses!(client, ["2 @6 created", "2 @0 canceled compacted 4"]);
    for number in 0..2500 {
        client.put(&format!("many/{number}"), "").await;
        client.next_response().await; // the event of watch 1
    }
    client.cancel(1);
    client.next_response().await;
    client.watch(WatchCreateRequest { send_initial: true, ..watch_range("many/", "many0") });
    assert_responses!(client, ["3 @2506 created"]);
    let mut seen = 0;
    loop {
        let response = client.next_response().await;
        assert!(response.events.len() <= 1024);
        seen += response.events.len();
        if response.initial_done {
            break;
        }
    }
    assert_eq!(seen, 2500);
    // The initial keys are sent as puts, so the filter applies to them.
    client.watch(WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..first(0) });
    assert_responses!(client, ["4 @2506 created", "4 @2506 initial-done"]);
}

#[actix::test]
async fn an_idle_watch_gets_progress_notifications() {
    let interval = Duration::from_millis(50);
    let limits = Limits { watch_progress_interval: interval, ..Limits::default() };
    let member = Member::start(limits).await;
    let mut client = Client::new(&member);
    client.watch(watch_range("a", ""));
    client.watch(WatchCreateRequest { progress_notify: true, ..watch_range("b", "") });
    assert_responses!(client, ["0 @1 created", "1 @1 created", "1 @1"]);
    client.put("elsewhere", "").await;
    // More notifications may have been sent before the write was applied.
    let changed = tokio::time::timeout(TIMEOUT, async {
        loop {
            let response = format_response(&client.next_response().await);
            if response != "1 @1" {
                break response;
            }
        }
    });
    assert_eq!(changed.await.expect("progress in time"), "1 @2");
}

/// A watch created after the last tick gets its progress at the next one.
#[actix::test]
async fn a_new_watch_gets_its_first_progress_at_the_next_tick() {
    let interval = Duration::from_secs(1);
    let limits = Limits { watch_progress_interval: interval, ..Limits::default() };
    let member = Member::start(limits).await;
    let mut client = Client::new(&member);
    client.watch(WatchCreateRequest { progress_notify: true, ..watch_range("a", "") });
    assert_responses!(client, ["0 @1 created", "0 @1"]);
    client.watch(WatchCreateRequest { progress_notify: true, ..watch_range("b", "") });
    assert_responses!(client, ["1 @1 created", "0 @1", "1 @1"]);
}

/// A client may continue from the revision in a progress response, so none may precede the watch's
/// start revision.
#[actix::test]
async fn a_watch_with_a_future_revision_gets_no_progress_before_it() {
    let interval = Duration::from_millis(50);
    let limits = Limits { watch_progress_interval: interval, ..Limits::default() };
    let member = Member::start(limits).await;
    let mut client = Client::new(&member);
    let notified = |request| WatchCreateRequest { progress_notify: true, ..request };
    client.watch(notified(watch_range_from("a", "", 4)));
    assert_responses!(client, ["0 @1 created"]);
    client.watch(notified(watch_range("b", "")));
    client.request_progress(); // not answered, because one of the watches has not started
    assert_responses!(client, ["1 @1 created", "1 @1", "1 @1"]);
    while client.put("elsewhere", "").await < 4 {}
    let until = async |client: &mut Client, last: &str| loop {
        let response = format_response(&client.next_response().await);
        if response == last {
            break;
        }
        assert!(response.starts_with("1 @") || response == "0 @4", "{response}");
    };
    until(&mut client, "0 @4").await;
    client.request_progress();
    until(&mut client, "-1 @4").await;
}

/// The previous value of an event at the compacted revision is no longer available.
#[actix::test]
async fn events_at_the_compacted_revision_have_no_previous_value() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    for value in ["1", "2", "3"] {
        client.put("a", value).await; // revisions 2, 3, 4
    }
    client.delete("a", "").await;
    let with_prev = |request| WatchCreateRequest { prev_kv: true, ..request };
    for (id, compacted, expect_events) in [(0, 4, "+a=3@4"), (1, 5, "-a@5")] {
        client.compact(compacted).await;
        client.watch(with_prev(watch_range_from("a", "", compacted)));
        assert_responses!(client, [format!("{id} @5 created"), format!("{id} @5 {expect_events}")]);
        if compacted == 4 {
            assert_responses!(client, ["0 @5 -a@5<3"]);
        }
    }
}

/// v2 and v3 watch the same keys.
#[actix::test]
async fn v2_and_v3_watches_see_writes_of_both_apis() {
    let member = Member::start(Limits::default()).await;
    let mut client = Client::new(&member);
    client.watch(watch_range("/", "0"));
    assert_responses!(client, ["0 @1 created"]);
    let mut v2 = super::client::Client::connect(member.clients).await;
    assert_eq!(v2.request("PUT", "/v2/keys/d/k", "value=1").await.status, 201);
    assert_responses!(client, ["0 @2 +/d/k=1@2"]);
    v2.send_request("GET", "/v2/keys/d?wait=true&recursive=true", "").await;
    member.wait_for_watchers(1).await;
    client.put("/d/k", "2").await;
    let response = v2.read_response("GET").await;
    assert!(response.body.contains(r#""value":"2""#), "{}", response.body);
    assert_responses!(client, ["0 @3 +/d/k=2@3"]);
    v2.request("DELETE", "/v2/keys/d?recursive=true", "").await;
    assert_responses!(client, ["0 @4 -/d/k@4"]);
}
