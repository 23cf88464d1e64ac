//! Runs the server on data written by release 0.1.0.
//!
//! `tests/golden/README.md` describes how the files were created.

use std::{
    fmt::Write as _, fs, io::Read as _, net::SocketAddr, path::Path, sync::Arc, time::Duration,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use callboard::storage::{
    check::check_data_dir,
    data_dir::DataDir,
    disk::{Disk, RealDisk},
    sim_disk::SimDisk,
};
use callboard::types::Version;
use serde_json::{Value, json};
use test_support::{
    http::{Client, RawResponse, Request, StreamingResponse, TIMEOUT, exchange_until},
    process::free_addr,
    programs::callboard_command,
    released,
    server::Server,
};

/// Longer keys and values are truncated.
const TEXT_BYTES_MAX: usize = 300;

/// Prepares a server that has no data directory yet.
fn prepare() -> Server {
    let [client, peer] = [free_addr(), free_addr()];
    Server::of_flags(client, peer, |data_dir| {
        let flags = [
            "--name=n1 --wal-segment-bytes=1048576 --quota-auto-disarm=false".to_owned(),
            format!("--data-dir={}", data_dir.display()),
            format!("--listen-client-urls=http://{client} --listen-peer-urls=http://{peer}"),
            // The URL that is already stored, so that startup changes nothing.
            "--advertise-client-urls=http://127.0.0.1:24790".to_owned(),
        ];
        flags.iter().flat_map(|flags| flags.split(' ')).map(str::to_owned).collect()
    })
}

/// Starts a server on a copy of a data directory.
fn start(archive: &str) -> Server {
    let mut server = prepare();
    released::unpack(archive, server.data_dir().parent().unwrap());
    server.spawn();
    server.wait_ready();
    server
}

/// Sends requests as the user `root`.
struct Root {
    client: Client,
    token: String,
}

impl Root {
    fn new(addr: SocketAddr) -> Root {
        let mut root = Root { client: Client::new(addr), token: String::new() };
        let login = root.send(r#"POST /v3/auth/authenticate {"name":"root","password":"root"}"#);
        login["token"].as_str().expect("a token").clone_into(&mut root.token);
        root
    }

    /// Parses a line with a method, a path and an optional body.
    fn request(&self, line: &str) -> Request {
        let mut words = line.splitn(3, ' ');
        let request = Request::new(words.next().unwrap(), words.next().unwrap());
        let request = words.next().into_iter().fold(request, Request::body);
        if self.token.is_empty() {
            request
        } else if line.contains(" /v3/") {
            request.header("Authorization", &self.token)
        } else {
            let password = BASE64_STANDARD.encode("root:root");
            request.header("Authorization", &format!("Basic {password}"))
        }
    }

    /// Sends a request and returns the JSON response.
    fn send(&mut self, line: &str) -> Value {
        let response = self.client.send(&self.request(line)).unwrap();
        serde_json::from_slice(&response.body).unwrap()
    }

    /// Returns the events of a v3 watch up to the current revision.
    fn watch(&self, line: &str) -> Value {
        let mut stream =
            StreamingResponse::open(self.client.addr(), &self.request(line), TIMEOUT).unwrap();
        let mut events = Vec::new();
        loop {
            let line = stream.next_line(TIMEOUT).unwrap().unwrap();
            let mut result = serde_json::from_slice::<Value>(&line).unwrap()["result"].take();
            let current = result["header"]["revision"].take();
            if let Value::Array(more) = result["events"].take() {
                events.extend(more);
            }
            if events.last().is_some_and(|event| event["kv"]["mod_revision"] == current) {
                return json!({ "events": events });
            }
        }
    }

    /// Sends the requests in `listing`, which are its unindented lines, and returns each one
    /// followed by its response.
    fn listing(&mut self, listing: &str) -> String {
        let mut text = String::new();
        for line in listing.lines().filter(|line| !line.starts_with(' ')) {
            let response =
                if line.contains("/v3/watch") { self.watch(line) } else { self.send(line) };
            writeln!(text, "{line}").unwrap();
            push_value(&mut text, 2, "response", &response, line.contains(" /v3/"));
        }
        text
    }
}

/// Writes a JSON object as one line of scalar fields, followed by its nested fields. Decodes the
/// base64 keys and values of the v3 API, and omits headers and time-dependent fields.
fn push_value(out: &mut String, depth: usize, name: &str, value: &Value, is_v3: bool) {
    let Value::Object(members) = value else {
        match value {
            Value::Array(items) => {
                for item in items {
                    push_value(out, depth, name, item, is_v3);
                }
            }
            plain => writeln!(out, "{:depth$}{name} {plain}", "").unwrap(),
        }
        return;
    };
    write!(out, "{:depth$}{name}", "").unwrap();
    let is_nested = |value: &Value| value.is_object() || value.is_array();
    for (name, value) in members.iter().filter(|(_, value)| !is_nested(value)) {
        match (name.as_str(), value.as_str()) {
            ("ttl" | "TTL" | "raft_term" | "raft_index", _) => {}
            ("key" | "value" | "range_end", Some(text)) if is_v3 => {
                let bytes = BASE64_STANDARD.decode(text).unwrap();
                let start = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
                write!(out, " {name}=\"{}\"", start.escape_ascii()).unwrap();
                if start.len() < bytes.len() {
                    write!(out, "… {} bytes", bytes.len()).unwrap();
                }
            }
            _ => write!(out, " {name}={value}").unwrap(),
        }
    }
    out.push('\n');
    let nested = members.iter().filter(|(name, value)| is_nested(value) && *name != "header");
    for (name, value) in nested {
        push_value(out, depth + 2, name, value, is_v3);
    }
}

/// All data is readable and writable, and survives a restart. The directory has an active NOSPACE
/// alarm, which must be disarmed before writing.
#[test]
fn a_data_directory_of_the_release_is_served() {
    for archive in ["data-dir.tar.gz", "data-dir-stopped.tar.gz"] {
        let mut server = start(archive);
        let mut root = Root::new(server.client_addr());
        released::assert_same_text("data-dir.txt", &root.listing(&released::text("data-dir.txt")));
        let disarm = r#"POST /v3/maintenance/alarm {"action":"DEACTIVATE","alarm":"NOSPACE","memberID":"15610025924230508707"}"#;
        assert!(root.send(disarm)["alarms"].is_array());
        let put = r#"POST /v3/kv/put {"key":"bmV3","value":"bmV3"}"#;
        assert_eq!(root.send(put)["header"]["revision"], "74");
        assert!(server.terminate().success());
        server.restart();
        let get = r#"POST /v3/kv/range {"key":"bmV3"}"#;
        assert_eq!(Root::new(server.client_addr()).send(get)["kvs"][0]["mod_revision"], "74");
    }
}

/// etcd runbooks move `member/` alone into an empty data directory.
#[test]
fn a_released_member_directory_is_served_on_its_own() {
    let mut server = prepare();
    let scratch = tempfile::tempdir().unwrap();
    released::unpack("data-dir.tar.gz", scratch.path());
    fs::create_dir(server.data_dir()).unwrap();
    fs::rename(scratch.path().join("data/member"), server.data_dir().join("member")).unwrap();
    server.spawn();
    server.wait_ready();
    let expected = released::text("data-dir.txt");
    assert_eq!(Root::new(server.client_addr()).listing(&expected), expected);
}

/// The file is the output of `etcdctl snapshot save` for the same data.
#[test]
fn a_saved_snapshot_of_the_release_is_restored() {
    let mut server = prepare();
    let directory = server.data_dir().parent().unwrap().to_owned();
    let file = directory.join("saved-snapshot.db");
    let packed = fs::read(released::path("saved-snapshot.db.gz")).unwrap();
    let mut database = Vec::new();
    flate2::read::GzDecoder::new(&packed[..]).read_to_end(&mut database).unwrap();
    fs::write(&file, database).unwrap();
    let mut restore = callboard_command();
    restore.args(["restore", "--bump-revision=0"]).args([&file, &server.data_dir()]);
    let restore = restore.output().unwrap();
    assert!(restore.status.success(), "{}", String::from_utf8_lossy(&restore.stderr));
    server.spawn();
    server.wait_ready();
    // The members and their alarms, which are listed last, belong to the old cluster.
    let expected = released::text("data-dir.txt");
    let (expected, _) = expected.split_once("POST /v3/cluster/member/list").unwrap();
    assert_eq!(Root::new(server.client_addr()).listing(expected), expected);
}

/// Version 1 of the peer protocol has not changed. There may be additional headers, and `/version`
/// reports this version.
#[test]
fn the_peer_port_responds_as_recorded() {
    let server = start("data-dir.tar.gz");
    let text = released::text("peer-http.txt");
    for case in text.trim_end().split("\n\n") {
        let (request, expected) = case.split_once("\n----\n").unwrap();
        // A supported peer also introduces itself, and so learns that it has another history.
        let version = format!("{}\nx-callboard-store: 0,0", Version::OLDEST_PEER);
        let request = request.replace("0.1.0", &version);
        let is_stranger = expected.starts_with("HTTP/1.1 403");
        let expected = if is_stranger { "HTTP/1.1 412 Precondition Failed" } else { expected };
        let request = request.replace('\n', "\r\n") + "\r\n\r\n";
        let missing_line = |response: &RawResponse| {
            let response = response.text().replace(env!("CARGO_PKG_VERSION"), "0.1.0");
            let mut expected = expected.lines().filter(|line| !line.starts_with("content-length"));
            expected.find(|expected| match expected.split_once(r#""Now":"#) {
                Some((start, _)) => !response.contains(start),
                None => !response.lines().any(|line| line == *expected),
            })
        };
        let is_complete = |response: &RawResponse| missing_line(response).is_none();
        let response =
            exchange_until(server.peer_addr(), request.as_bytes(), Duration::ZERO, is_complete)
                .unwrap();
        assert_eq!(missing_line(&response), None, "{request}{}", response.text());
    }
}

#[test]
fn data_directories_are_recovered_to_the_same_state() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    for (name, term, index) in [("data-dir", 2, 103), ("data-dir-stopped", 3, 105)] {
        let temporary = tempfile::tempdir().unwrap();
        released::unpack(&format!("{name}.tar.gz"), temporary.path());
        let data_dir = temporary.path().join("data");
        let mut found = Vec::new();
        check_data_dir(&disk, &data_dir, None, &mut found).expect(name);
        // The recording has only the lines that its release printed.
        let lines = std::str::from_utf8(&found).unwrap().split_inclusive('\n');
        let (added, recorded): (String, String) = lines.partition(|it| it.contains("last entry"));
        released::assert_same_text(&format!("{name}-check.txt"), &recorded);
        assert_eq!(added, format!("log       last entry: term {term}, index {index}\n"));

        let new = SimDisk::new();
        DataDir::open(&new, Path::new("/data"), None).unwrap();
        let format = new.contents(Path::new("/data/format")).unwrap();
        assert_eq!(fs::read(data_dir.join("format")).unwrap(), format, "{name}");
    }
}
