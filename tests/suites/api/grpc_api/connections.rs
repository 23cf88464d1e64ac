//! gRPC connections: shutdown, plain HTTP over HTTP/2, health checks, reflection, separate
//! listeners, metrics.

use callboard::http::v3::pb::{
    etcdserverpb::{PutResponse, RangeResponse},
    grpc::{
        health::v1::{HealthCheckRequest, HealthCheckResponse},
        reflection::v1::{
            ServerReflectionRequest, ServerReflectionResponse,
            server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
        },
    },
};
use http::Method;
use test_support::{
    grpc::{Grpc, framed},
    http::{Client, Request, exchange_raw},
    process::WAIT,
    server::{Server, free_addrs},
};

use crate::grpc_api::calls::{PUT, RANGE, get, put};

const CHECK: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];

/// On SIGTERM streams end with an error, connections are closed without one, and the process exits.
#[test]
fn shutdown_ends_streams_and_connections() {
    for workers in ["1", "2"] {
        let mut server = Server::start(&[&format!("--http-workers={workers}")]);
        let mut grpc = Grpc::connect(server.client_addr());
        let idle = Grpc::connect(server.client_addr());
        idle.unary::<_, PutResponse>(PUT, &put("a", b"1")).unwrap();
        let mut watch = grpc.stream(HEALTH_WATCH);
        watch.send_bytes(framed(&HealthCheckRequest::default()), true);
        let first: HealthCheckResponse = watch.recv().unwrap().unwrap();
        assert_eq!(first.status, 1, "serving");
        assert_eq!(server.terminate().code(), Some(0));
        let status = watch.end();
        assert!(status.is(14, "etcdserver: server stopped"), "{status:?}");
        assert!(grpc.wait_closed().is_none(), "closed without an error");
    }
}

#[test]
fn an_http_1_0_client_does_not_end_the_http2_connections_of_others() {
    let server = Server::start(&["--http-workers=1"]);
    let grpc = Grpc::connect(server.client_addr());
    for _ in 0..20 {
        exchange_raw(server.client_addr(), b"GET /health HTTP/1.0\r\n\r\n", false, WAIT).unwrap();
        let request = grpc.request(Method::GET, &[("content-type", "text/plain")], "/health", true);
        assert_eq!(request.unwrap().http_response().0, 200);
    }
}

/// HTTP/2 requests that are not gRPC reach the same routes as HTTP/1.1: probes, keys, long polls.
#[test]
fn http_routes_also_work_over_http2() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let plain = [("content-type", "text/plain")];
    let request = |method: Method, path: &str| {
        grpc.request(method, &plain, path, true).unwrap().http_response()
    };
    let mut http1 = Client::new(server.client_addr());
    for path in ["/health", "/version", "/v2/keys/", "/v2/members", "/nothing", "/v2/keys/a b"] {
        let path = path.replace(' ', "%20");
        let (status, headers, body) = request(Method::GET, &path);
        let http1_response = http1.get(&path).unwrap();
        assert_eq!((status, &body), (http1_response.status(), &http1_response.body), "{path}");
        assert_eq!(
            headers["content-type"],
            *http1_response.header("Content-Type").unwrap(),
            "{path}"
        );
        assert_eq!(headers["content-length"], body.len().to_string(), "{path}");
        assert!(headers.contains_key("date") && !headers.contains_key("connection"), "{path}");
    }
    let (status, headers, body) = request(Method::HEAD, "/v2/machines");
    assert_eq!((status, body.len()), (200, 0));
    assert_ne!(headers["content-length"], "0");

    let form = [("content-type", "application/x-www-form-urlencoded")];
    let poll = grpc.request(Method::GET, &plain, "/v2/keys/k?wait=true", true).unwrap();
    let mut put = grpc.request(Method::PUT, &form, "/v2/keys/k", false).unwrap();
    put.send_bytes("value=".into(), false);
    put.send_bytes(vec![b'x'; 300_000].into(), true);
    let (status, _, body) = put.http_response();
    assert_eq!(status, 201, "{}", String::from_utf8_lossy(&body));
    let (status, _, event) = poll.http_response();
    assert_eq!(status, 200);
    assert_eq!(
        event.trim_ascii_end(),
        body.trim_ascii_end(),
        "the poll returns the put: {}",
        String::from_utf8_lossy(&event)
    );
    let unfinished = grpc.request(Method::PUT, &form, "/v2/keys/k", false).unwrap();
    drop(unfinished); // cancelled in the middle of the body
    assert_eq!(request(Method::GET, "/health").0, 200);
}

#[test]
fn health_and_reflection_services_respond() {
    let server = Server::start(&[]);
    let grpc = Grpc::connect(server.client_addr());
    let health: HealthCheckResponse = grpc.unary(CHECK, &HealthCheckRequest::default()).unwrap();
    assert_eq!(health.status, 1);
    let named = HealthCheckRequest { service: "etcdserverpb.KV".to_owned() };
    let status = grpc.unary::<_, HealthCheckResponse>(CHECK, &named).unwrap_err();
    assert!(status.is(5, "unknown service"), "{status:?}");
    let mut watch = grpc.stream(HEALTH_WATCH);
    watch.send_bytes(framed(&named), true);
    let first: HealthCheckResponse = watch.recv().unwrap().unwrap();
    assert_eq!(first.status, 3, "unknown service");

    for path in REFLECTION {
        let mut call = grpc.stream(path);
        for (request, expected) in [
            (MessageRequest::ListServices(String::new()), "etcdserverpb.KV"),
            (MessageRequest::FileContainingSymbol("etcdserverpb.KV".to_owned()), "RangeRequest"),
            (MessageRequest::FileByFilename("kv.proto".to_owned()), "KeyValue"),
        ] {
            let message_request = Some(request.clone());
            call.send(&ServerReflectionRequest { message_request, ..Default::default() });
            let response: ServerReflectionResponse = call.recv().unwrap().unwrap();
            let text = match response.message_response.unwrap() {
                MessageResponse::ListServicesResponse(list) => {
                    list.service.into_iter().map(|s| s.name).collect::<Vec<_>>().join(" ")
                }
                MessageResponse::FileDescriptorResponse(file) => {
                    String::from_utf8_lossy(&file.file_descriptor_proto[0]).into_owned()
                }
                other => panic!("{request:?}: {other:?}"),
            };
            assert!(text.contains(expected), "{request:?}: {text}");
        }
        call.half_close();
        assert!(call.end().is(0, ""));
    }
}

/// With a separate listener for HTTP, the client port accepts only gRPC.
#[test]
fn separate_listeners_serve_only_their_apis() {
    let [http, probes] = free_addrs();
    let mut server = Server::prepare(&[
        &format!("--listen-client-http-urls=http://{http}"),
        &format!("--listen-metrics-urls=http://{probes}"),
    ]);
    server.spawn();
    let grpc = loop {
        if std::net::TcpStream::connect(server.client_addr()).is_ok() {
            break Grpc::connect(server.client_addr());
        }
        std::thread::yield_now();
    };
    grpc.unary::<_, RangeResponse>(RANGE, &get("a")).unwrap();
    let plain = [("content-type", "text/plain")];
    let status = grpc.request(Method::POST, &plain, "/health", true).unwrap().end();
    assert_eq!(status.http, 415);
    let request = Request::new("GET", "/health").to_bytes("localhost");
    let raw = exchange_raw(server.client_addr(), &request, false, std::time::Duration::ZERO);
    assert!(raw.unwrap().bytes.is_empty(), "no HTTP/1.1 response");
    for addr in [http, probes] {
        assert_eq!(Client::new(addr).get("/health").unwrap().status(), 200);
        let other = Grpc::connect(addr);
        let call = other.stream(RANGE);
        assert_eq!(call.http_response().0, 404, "no gRPC at {addr}");
    }
    assert_eq!(Client::new(http).get("/v2/keys/").unwrap().status(), 200);
    assert_eq!(Client::new(probes).get("/v2/keys/").unwrap().status(), 404);
}

#[test]
fn calls_are_counted_in_the_metrics() {
    let server = Server::start(&["--metrics=extensive"]);
    let grpc = Grpc::connect(server.client_addr());
    let version = [("client-api-version", "3.6")];
    grpc.unary_with::<_, PutResponse>(&version, PUT, &put("a", b"1")).unwrap();
    grpc.unary_with::<_, PutResponse>(&version, PUT, &put("", b"1")).unwrap_err();
    grpc.unary::<_, RangeResponse>(RANGE, &get("a")).unwrap();
    let text = Client::new(server.client_addr()).get("/metrics").unwrap().text();
    let put = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    for line in [
        format!("grpc_server_started_total{{{put}}} 2"),
        format!("grpc_server_msg_received_total{{{put}}} 2"),
        format!("grpc_server_msg_sent_total{{{put}}} 1"),
        format!(r#"grpc_server_handled_total{{grpc_code="OK",{put}}} 1"#),
        format!(r#"grpc_server_handled_total{{grpc_code="InvalidArgument",{put}}} 1"#),
        format!("grpc_server_handling_seconds_count{{{put}}} 2"),
        r#"etcd_server_client_requests_total{client_api_version="3.6",type="unary"} 2"#.to_owned(),
        r#"etcd_server_client_requests_total{client_api_version="unknown",type="unary"} 1"#
            .to_owned(),
    ] {
        assert!(text.lines().any(|found| found == line), "{line} is missing from {text}");
    }
    assert!(!text.contains("etcd_network_client_grpc_received_bytes_total 0\n"));
}
