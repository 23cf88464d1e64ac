//! Floods of requests: the excess is rejected, and requests of other classes are still served.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use test_support::http::Response;

use super::*;

fn assert_too_many(response: &Response) {
    assert_eq!(response.status(), 429, "{}", response.text());
    assert_eq!(response.header("Retry-After"), Some("1"));
    assert!(response.text().contains("etcdserver: too many requests"), "{}", response.text());
}

/// With a limit of one concurrent write, most of a flood is rejected, in the format of each API,
/// while leases and reads still work.
#[test]
fn a_flood_of_writes_is_rejected_while_leases_still_work() {
    let server = Server::start(&["--max-requests-writes=1"]);
    let addr = server.client_addr();
    let grpc = Grpc::connect(addr);
    let lease = pb::LeaseGrantRequest { ttl: 60, id: 7 };
    grpc.unary::<_, pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", &lease).unwrap();
    let rejections = std::thread::scope(|scope| {
        let flood = |request: &'static (dyn Fn() -> Request + Sync)| {
            let threads: Vec<_> = (0..4)
                .map(|_| {
                    scope.spawn(move || {
                        let mut client = Client::new(addr);
                        let responses = (0..100).map(|_| client.send(&request()).unwrap());
                        let rejected = responses.filter(|response| response.status() == 429);
                        let rejected: Vec<Response> = rejected.collect();
                        rejected.iter().for_each(assert_too_many);
                        rejected.len()
                    })
                })
                .collect();
            threads
        };
        let floods = [
            flood(&|| Request::new("PUT", "/v2/keys/flood").form(&[("value", "1")])),
            flood(&|| Request::new("PUT", "/kv/flood").body("1")),
            flood(&|| Request::new("POST", "/v3/kv/put").body(r#"{"key":"YQ==","value":"YQ=="}"#)),
        ];
        let grpc_flood = scope.spawn(|| {
            let grpc = Grpc::connect(addr);
            let put = put("flood", 1);
            let responses = (0..200).map(|_| grpc.unary::<_, pb::PutResponse>(PUT, &put));
            let rejected = responses.filter_map(Result::err);
            let rejected = rejected.inspect(|status| {
                assert!(status.is(8, "etcdserver: too many requests"), "{status:?}");
            });
            rejected.count()
        });
        for _ in 0..50 {
            assert_eq!(keep_alive(&grpc, 7), 60);
            grpc.unary::<_, pb::RangeResponse>(RANGE, &range("flood", "")).unwrap();
        }
        let mut counts: Vec<usize> = floods
            .into_iter()
            .map(|threads| threads.into_iter().map(|thread| thread.join().unwrap()).sum())
            .collect();
        counts.push(grpc_flood.join().unwrap());
        counts
    });
    assert!(rejections.iter().all(|count| *count > 0), "{rejections:?}");
    let counted = metric(addr, r#"callboard_requests_refused_total{class="writes"}"#);
    assert_eq!(counted, rejections.iter().sum::<usize>() as u64);
    assert_eq!(metric(addr, r#"callboard_requests_under_way{class="writes"}"#), 0);
    assert_healthy(addr);
}

/// Large ranges wait for each other, and are rejected only when their queue is full. Small reads,
/// writes and leases do not wait for them.
#[test]
fn a_flood_of_large_ranges_is_rejected_while_writes_still_work() {
    let server = Server::start(&["--max-requests-large=1", "--mailbox-large-reads=1"]);
    let addr = server.client_addr();
    let grpc = Grpc::connect(addr);
    for block in 0..20 {
        let puts = (0..100).map(|n| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put(
                &format!("/l/{block}-{n}"),
                200,
            ))),
        });
        let txn = pb::TxnRequest { success: puts.collect(), ..pb::TxnRequest::default() };
        grpc.unary::<_, pb::TxnResponse>("/etcdserverpb.KV/Txn", &txn).unwrap();
    }
    // All clients repeat their request until each API has rejected one.
    let rejected: [AtomicUsize; 3] = Default::default();
    let (started, is_over) = (now(), AtomicBool::new(false));
    let flood = |api: usize, request: Request| {
        let mut client = Client::new(addr);
        while !is_over.load(Ordering::Relaxed) && started.elapsed() < TIMEOUT {
            let response = client.send(&request).unwrap();
            if response.status() == 429 {
                assert_too_many(&response);
                rejected[api].fetch_add(1, Ordering::Relaxed);
            } else {
                assert_eq!(response.status(), 200, "{}", response.text());
            }
        }
    };
    let gateway =
        || Request::new("POST", "/v3/kv/range").body(r#"{"key":"L2wv","range_end":"L2ww"}"#);
    let all_rejected_once = || rejected.iter().all(|count| count.load(Ordering::Relaxed) > 0);
    std::thread::scope(|scope| {
        let flood = &flood;
        for _ in 0..3 {
            scope.spawn(move || flood(0, gateway()));
            scope.spawn(move || flood(1, Request::new("GET", "/v2/keys/l?recursive=true")));
            scope.spawn(move || flood(2, Request::new("GET", "/kv/l/?prefix=true&limit=2000")));
        }
        for _ in 0..10 {
            assert_healthy(addr);
        }
        poll(TIMEOUT, || all_rejected_once().then_some(()));
        is_over.store(true, Ordering::Relaxed);
    });
    assert!(all_rejected_once(), "nine concurrent requests with a limit of one: {rejected:?}");
    let response = Client::new(addr).send(&gateway()).unwrap();
    assert_eq!(response.status(), 200, "{}", response.text());
}

/// etcd's clients do not retry a rejected list.
#[test]
fn hundreds_of_simultaneous_lists_all_succeed() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    for key in 0..500 {
        grpc.unary::<_, pb::PutResponse>(PUT, &put(&format!("/l/{key}"), 10)).unwrap();
    }
    let mut lists: Vec<_> = (0..300).map(|_| grpc.stream(RANGE)).collect();
    for list in &mut lists {
        list.send_bytes(framed(&range("/l/", "/l0")), true);
    }
    for mut list in lists {
        assert_eq!(list.recv::<pb::RangeResponse>().unwrap().unwrap().kvs.len(), 500);
    }
}

/// Long polls and streams share a limit; streams that keep leases alive have a separate one.
#[test]
fn long_polls_and_streams_are_limited() {
    let server = Server::start(&["--max-requests-held=3", "--max-watches-per-connection=5"]);
    let addr = server.client_addr();
    let poll_key = Request::new("GET", "/v2/keys/held?wait=true");
    let open_requests: Vec<TcpStream> = (0..3)
        .map(|_| {
            let mut tcp = TcpStream::connect(addr).unwrap();
            tcp.write_all(&poll_key.to_bytes("localhost")).unwrap();
            tcp
        })
        .collect();
    let name = r#"callboard_requests_under_way{class="held"}"#;
    poll(TIMEOUT, || (metric(addr, name) == 3).then_some(())).expect("three open requests");
    let mut client = Client::new(addr);
    assert_too_many(&client.send(&poll_key).unwrap());
    assert_too_many(&client.get("/kv/held?wait=true").unwrap());
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    assert_too_many(&client.send(&Request::new("POST", "/v3/watch").body(body)).unwrap());
    let grpc = Grpc::connect(addr);
    let mut watch = grpc.stream("/etcdserverpb.Watch/Watch");
    assert!(watch.recv::<pb::WatchResponse>().unwrap_err().is(14, "etcdserver: too many requests"));
    assert_healthy(addr);
    drop(open_requests);
    poll(TIMEOUT, || (metric(addr, name) == 0).then_some(())).expect("no open requests");

    // The watch limit applies per connection, however many streams it has.
    let create = |grpc: &Grpc, count: usize| {
        let mut stream = grpc.stream("/etcdserverpb.Watch/Watch");
        let mut rejected = 0;
        for _ in 0..count {
            let keys = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
            let union = pb::watch_request::RequestUnion::CreateRequest(keys);
            stream.send(&pb::WatchRequest { request_union: Some(union) });
            let response = stream.recv::<pb::WatchResponse>().unwrap().unwrap();
            if response.canceled {
                assert_eq!(response.cancel_reason, "etcdserver: too many requests");
                rejected += 1;
            }
        }
        (stream, rejected)
    };
    let (first, rejected) = create(&grpc, 3);
    assert_eq!(rejected, 0);
    let (_second, rejected) = create(&grpc, 3);
    assert_eq!(rejected, 1);
    let (_other, rejected) = create(&Grpc::connect(addr), 2);
    assert_eq!(rejected, 0, "another connection has its own limit");
    drop(first);
}
