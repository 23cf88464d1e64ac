//! The memory that many watchers take while they receive many events.

use super::*;

#[test]
fn watchers_of_a_large_deletion_hold_no_events_while_they_wait() {
    let server = start_with(&["--max-response-bytes=4194304"]);
    let grpc = Grpc::connect(server.client_addr());
    put_all(&grpc, (0..20_000).map(|key| format!("a/{key:05}")), 1);
    let create = pb::WatchCreateRequest { fragment: true, ..Default::default() };
    let clients = [(); 60].map(|()| Grpc::connect(server.client_addr()));
    let watches = clients.each_ref().map(|client| watch(client, create.clone()));
    let before = memory(&server, "VmHWM:");
    delete_all(&grpc, false);
    std::thread::scope(|scope| {
        for mut watch in watches {
            // A response without events, such as a cancellation, is shorter.
            scope.spawn(move || assert!(watch.recv_bytes().unwrap().unwrap().len() > 1000));
        }
    });
    let grown = memory(&server, "VmHWM:") - before;
    assert!(grown < 30 * MIB, "{} MiB more", grown / MIB);
}

/// An HTTP/1 connection holds each response whole, unless it is a large revision.
#[test]
fn http_watchers_catch_up_in_small_chunks() {
    let (server, grpc) = start(QUOTA);
    let filled = put_all(&grpc, (0..4000).map(|key| format!("a/{key:080}")), 1);
    let assert_small = |request: Request| {
        let mut connection = TcpStream::connect(server.client_addr()).unwrap();
        connection.set_read_timeout(Some(WAIT)).unwrap();
        connection.write_all(&request.to_bytes("localhost")).unwrap();
        let mut start = vec![0; 400_000];
        connection.read_exact(&mut start).unwrap();
        let longest = start.split(|&byte| byte == b'\r').map(<[u8]>::len).max().unwrap();
        assert!(longest < 64 << 10, "a chunk of {longest} bytes for {request:?}");
    };
    let events = |query: &str| {
        Request::new("GET", &format!("/kv?key=a/&prefix&{query}"))
            .header("Accept", "text/event-stream")
    };
    assert_small(events("list"));
    delete_all(&grpc, false);
    for since in [1, filled] {
        assert_small(events(&format!("since={since}")));
    }
    let create = r#"{"create_request": {"key": "YS8=", "range_end": "YTA=", "start_revision": 2}}"#;
    assert_small(Request::new("POST", "/v3/watch").body(create));
}
