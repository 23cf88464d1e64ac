//! All APIs share one keyspace: a key written through one API can be read and watched through every
//! other.

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use callboard::http::v3::pb::etcdserverpb as pb;
use test_support::{
    grpc::{Call, Grpc},
    http::{Client, Request, StreamingResponse},
    server::Server,
};

const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Api {
    V2,
    Grpc,
    Gateway,
    Rest,
}

const APIS: [Api; 4] = [Api::V2, Api::Grpc, Api::Gateway, Api::Rest];

/// A watch of one key, over HTTP or gRPC.
enum Watch {
    Http(Box<StreamingResponse>),
    Grpc(Call),
}

struct Clients {
    server: Server,
    grpc: Grpc,
    http: Client,
}

impl Clients {
    fn open() -> Clients {
        let server = Server::start(&[]);
        let grpc = Grpc::connect(server.client_addr());
        let http = Client::new(server.client_addr());
        Clients { server, grpc, http }
    }

    fn send(&mut self, request: &Request) -> String {
        let response = self.http.send(request).expect("a response");
        assert!(response.status() < 300, "{request:?}: {}", response.text());
        response.text()
    }

    fn write(&mut self, api: Api, key: &str, value: &str) {
        match api {
            Api::V2 => {
                let request = Request::new("PUT", &format!("/v2/keys{key}"));
                self.send(&request.form(&[("value", value)]));
            }
            Api::Grpc => {
                let (key, value) = (key.to_owned().into(), value.to_owned().into());
                let request = pb::PutRequest { key, value, ..pb::PutRequest::default() };
                let put = self.grpc.unary::<_, pb::PutResponse>("/etcdserverpb.KV/Put", &request);
                put.expect("the put succeeds");
            }
            Api::Gateway => {
                let (key, value) = (STANDARD.encode(key), STANDARD.encode(value));
                let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
                self.send(&Request::new("POST", "/v3/kv/put").body(body));
            }
            Api::Rest => {
                self.send(&Request::new("PUT", &format!("/kv{key}")).body(value));
            }
        }
    }

    fn delete(&mut self, api: Api, key: &str) {
        match api {
            Api::V2 => _ = self.send(&Request::new("DELETE", &format!("/v2/keys{key}"))),
            Api::Grpc => {
                let key = key.to_owned().into();
                let request = pb::DeleteRangeRequest { key, ..pb::DeleteRangeRequest::default() };
                let path = "/etcdserverpb.KV/DeleteRange";
                let deleted = self.grpc.unary::<_, pb::DeleteRangeResponse>(path, &request);
                assert_eq!(deleted.expect("the delete succeeds").deleted, 1);
            }
            Api::Gateway => {
                let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode(key));
                self.send(&Request::new("POST", "/v3/kv/deleterange").body(body));
            }
            Api::Rest => _ = self.send(&Request::new("DELETE", &format!("/kv{key}"))),
        }
    }

    /// Returns the value and the revision that wrote it.
    fn read(&mut self, api: Api, key: &str) -> (String, i64) {
        match api {
            Api::V2 => {
                let text = self.send(&Request::new("GET", &format!("/v2/keys{key}?quorum=true")));
                let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
                let node = &json["node"];
                let modified = node["modifiedIndex"].as_i64().expect("a number");
                (node["value"].as_str().expect("a value").to_owned(), modified)
            }
            Api::Grpc => {
                let key = key.to_owned().into();
                let request = pb::RangeRequest { key, ..pb::RangeRequest::default() };
                let range =
                    self.grpc.unary::<_, pb::RangeResponse>("/etcdserverpb.KV/Range", &request);
                let kv = range.expect("the key exists").kvs.remove(0).to_message();
                (String::from_utf8(kv.value.to_vec()).expect("text"), kv.mod_revision)
            }
            Api::Gateway => {
                let body = format!(r#"{{"key":"{}"}}"#, STANDARD.encode(key));
                let text = self.send(&Request::new("POST", "/v3/kv/range").body(body));
                let json: serde_json::Value = serde_json::from_str(&text).expect("JSON");
                let kv = &json["kvs"][0];
                let value =
                    STANDARD.decode(kv["value"].as_str().expect("a value")).expect("base64");
                let modified = kv["mod_revision"].as_str().expect("a number").parse();
                (String::from_utf8(value).expect("text"), modified.expect("a number"))
            }
            Api::Rest => {
                let response = self.http.get(&format!("/kv{key}")).expect("a response");
                let tag = response.header("ETag").expect("a tag").trim_matches('"').parse();
                (response.text(), tag.expect("a revision"))
            }
        }
    }

    /// Starts a watch of all changes after `revision`.
    fn watch(&mut self, api: Api, key: &str, revision: i64) -> Watch {
        let from = revision + 1;
        let open = |request: &Request| {
            let opened = StreamingResponse::open(self.server.client_addr(), request, TIMEOUT);
            Watch::Http(Box::new(opened.expect("a response head")))
        };
        match api {
            Api::V2 => {
                let path = format!("/v2/keys{key}?wait=true&stream=true&waitIndex={from}");
                open(&Request::new("GET", &path))
            }
            Api::Grpc => {
                let mut call = self.grpc.stream("/etcdserverpb.Watch/Watch");
                let key = key.to_owned().into();
                let create = pb::WatchCreateRequest {
                    key,
                    start_revision: from,
                    ..pb::WatchCreateRequest::default()
                };
                let union = pb::watch_request::RequestUnion::CreateRequest(create);
                call.send(&pb::WatchRequest { request_union: Some(union) });
                let created = call.recv::<pb::WatchResponse>().expect("no error");
                assert!(created.expect("a response").created);
                Watch::Grpc(call)
            }
            Api::Gateway => {
                let key = STANDARD.encode(key);
                let body =
                    format!(r#"{{"create_request":{{"key":"{key}","start_revision":"{from}"}}}}"#);
                let mut watch = open(&Request::new("POST", "/v3/watch").body(body));
                let Watch::Http(incoming) = &mut watch else { unreachable!("it is HTTP") };
                let line =
                    incoming.next_line(TIMEOUT).expect("a line").expect("the stream continues");
                assert!(String::from_utf8_lossy(&line).contains(r#""created":true"#));
                watch
            }
            Api::Rest => {
                let path = format!("/kv{key}?since={revision}");
                open(&Request::new("GET", &path).header("Accept", "text/event-stream"))
            }
        }
    }
}

/// Returns the next event of a watch: `put VALUE` or `delete`.
fn next(api: Api, watch: &mut Watch) -> String {
    if let Watch::Grpc(call) = watch {
        let response: pb::WatchResponse =
            call.recv().expect("no error").expect("the stream continues");
        let event = &response.events[0];
        let value = event.kv.as_ref().expect("a key").to_message().value;
        let value = String::from_utf8(value.to_vec()).expect("text");
        return if event.is_delete() { "delete".to_owned() } else { format!("put {value}") };
    }
    let Watch::Http(incoming) = watch else { unreachable!("gRPC was handled above") };
    let mut line = || {
        let line = incoming.next_line(TIMEOUT).expect("a line").expect("the stream continues");
        String::from_utf8(line).expect("text").trim_end().to_owned()
    };
    match api {
        Api::V2 => {
            let json: serde_json::Value = serde_json::from_str(&line()).expect("JSON");
            match json["action"].as_str() {
                Some("delete") => "delete".to_owned(),
                Some("set") => format!("put {}", json["node"]["value"].as_str().expect("a value")),
                other => panic!("{other:?}"),
            }
        }
        Api::Gateway => {
            let json: serde_json::Value = serde_json::from_str(&line()).expect("JSON");
            let event = &json["result"]["events"][0];
            if event["type"] == "DELETE" {
                return "delete".to_owned();
            }
            let value = event["kv"]["value"].as_str().expect("a value");
            let value = STANDARD.decode(value).expect("base64");
            format!("put {}", String::from_utf8(value).expect("text"))
        }
        Api::Rest => loop {
            let text = line();
            if let Some(data) = text.strip_prefix("data: ") {
                let json: serde_json::Value = serde_json::from_str(data).expect("JSON");
                let Some(value) = json["value"].as_str() else { return "delete".to_owned() };
                let value = STANDARD.decode(value).expect("base64");
                return format!("put {}", String::from_utf8(value).expect("text"));
            }
        },
        Api::Grpc => unreachable!("handled above"),
    }
}

#[test]
fn every_api_reads_and_watches_what_any_other_api_writes() {
    let mut clients = Clients::open();
    for writer in APIS {
        let key = format!("/matrix/{writer:?}");
        clients.write(writer, &key, "first");
        let (_, revision) = clients.read(writer, &key);
        let mut watches: Vec<(Api, Watch)> =
            APIS.iter().map(|&api| (api, clients.watch(api, &key, revision))).collect();
        clients.write(writer, &key, "second");
        for reader in APIS {
            let value_and_revision = clients.read(reader, &key);
            assert_eq!(
                value_and_revision,
                ("second".to_owned(), revision + 1),
                "{writer:?} to {reader:?}"
            );
        }
        clients.delete(writer, &key);
        for (api, watch) in &mut watches {
            for expected in ["put second", "delete"] {
                assert_eq!(next(*api, watch), expected, "{writer:?} to {api:?}");
            }
        }
    }
}

#[test]
fn a_v3_key_does_not_hide_the_v2_root() {
    let mut clients = Clients::open();
    clients.write(Api::V2, "/listed", "1");
    clients.write(Api::Grpc, "/", "2");
    let root = clients.send(&Request::new("GET", "/v2/keys/"));
    assert!(root.contains("/listed"), "{root}");
}
