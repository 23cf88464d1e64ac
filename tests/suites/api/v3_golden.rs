//! Replays the conversations in `tests/golden/v3` through the JSON gateway of a real server.
//!
//! - `GOLDEN_ETCD=/path/to/etcd` replays them with that etcd and writes its responses into the
//!   files.
//! - `GOLDEN_FILES=txn,lease` replays only these files.
//!
//! `tests/golden/README.md` describes the format.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::{env, fs};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value};
use test_support::{
    etcd,
    golden::conversations,
    http::{Client, Request, StreamingResponse, TIMEOUT},
    script::replay,
    server::Server,
};

#[test]
fn v3_responses_match_the_golden_files() {
    let etcd = env::var_os("GOLDEN_ETCD");
    let (mut failures, mut file_count) = (Vec::new(), 0);
    for path in conversations("v3") {
        let expected = fs::read_to_string(&path).unwrap();
        let (actual, difference) = if let Some(etcd) = &etcd {
            let etcd = etcd::start_binary(Path::new(etcd), &[]);
            replay_file(etcd.client_addr(), &expected, true)
        } else {
            let server = Server::start(&[]);
            replay_file(server.client_addr(), &expected, false)
        };
        file_count += 1;
        if etcd.is_some() {
            fs::write(&path, actual).unwrap();
        } else if !difference.is_empty() {
            failures.push(format!("{}\n{difference}", path.display()));
        }
    }
    assert!(file_count > 0, "no golden files");
    let (count, text) = (failures.len(), failures.join("\n"));
    assert!(count == 0, "{count} of {file_count} files differ (- golden, + actual):\n\n{text}");
}

/// Replays every case of a file. Returns the file with the actual responses, and the differences.
/// If `record` is set, the expected responses of newer versions are kept.
fn replay_file(addr: SocketAddr, file: &str, record: bool) -> (String, String) {
    let mut conversation = Conversation {
        addr,
        client: Client::new(addr),
        tokens: BTreeMap::new(),
        watches: BTreeMap::new(),
    };
    replay(file, |case| {
        let mut recorded = case.responses.lines();
        let (mut responses, mut is_newer_version) = (Vec::new(), false);
        for line in case.script.lines() {
            if line.starts_with('#') {
                is_newer_version = line.starts_with("#!");
                continue;
            }
            let response = conversation.step(line).unwrap_or_else(|error| format!("({error})"));
            let recorded = recorded.next().unwrap_or_default();
            let keeps_recorded = record && is_newer_version && !recorded.is_empty();
            responses.push(if keeps_recorded { recorded.to_owned() } else { response });
            is_newer_version = false;
        }
        responses.join("\n")
    })
}

/// The state of one conversation.
struct Conversation {
    addr: SocketAddr,
    client: Client,
    tokens: BTreeMap<String, String>,
    watches: BTreeMap<String, StreamingResponse>,
}

impl Conversation {
    /// Runs a step: `PATH JSON` sends a request, `@USER PATH JSON` sends it with the user's token,
    /// `@USER = PATH JSON` requests and stores that token, `W = PATH JSON` opens a stream and `next
    /// W` returns its next line.
    fn step(&mut self, line: &str) -> Result<String, String> {
        if let Some(name) = line.strip_prefix("next ") {
            let watch = self.watches.get_mut(name).ok_or("no such stream")?;
            let line = watch.next_line(TIMEOUT).map_err(|error| error.to_string())?;
            return Ok(line.map_or("(end)".to_owned(), |line| normalize_line(&line)));
        }
        let (name, call) = match line.find("/v3/") {
            None | Some(0) => ("", line),
            Some(at) => (line[..at].trim_end(), &line[at..]),
        };
        let (path, json) = call.split_once(' ').unwrap_or((call, ""));
        let mut request = Request::new("POST", path).body(encode_bytes(json));
        if let Some(user) = name.strip_prefix('@').filter(|name| !name.ends_with('=')) {
            request = request.header("Authorization", self.tokens.get(user).ok_or("no token")?);
        }
        if let Some(name) = name.strip_suffix('=').filter(|name| !name.starts_with('@')) {
            let incoming = StreamingResponse::open(self.addr, &request, TIMEOUT);
            let incoming = incoming.map_err(|error| error.to_string())?;
            let status = incoming.head.status;
            self.watches.insert(name.trim_end().to_owned(), incoming);
            return Ok(status.to_string());
        }
        let response = self.client.send(&request).map_err(|error| error.to_string())?;
        if let Some(user) = name.strip_prefix('@').and_then(|name| name.strip_suffix('=')) {
            let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
            let token = body.get("token").and_then(Value::as_str).unwrap_or_default();
            self.tokens.insert(user.trim_end().to_owned(), token.to_owned());
        }
        let lines: Vec<String> = response
            .body
            .split(|&byte| byte == b'\n')
            .filter(|l| !l.is_empty())
            .map(normalize_line)
            .collect();
        Ok(format!("{} {}", response.status(), lines.join(" ")))
    }
}

/// Encodes bytes in base64. Scripts write them as `b"text"`, and repetitions as `b"x*1000"`.
fn encode_bytes(json: &str) -> String {
    let mut out = String::new();
    let mut parts = json.split(":b\"");
    out.push_str(parts.next().unwrap_or_default());
    for part in parts {
        let (text, rest) = part.split_once('"').unwrap_or((part, ""));
        let bytes = match text.split_once('*') {
            Some((text, count)) => text.repeat(count.parse().expect("a count")).into_bytes(),
            None => text.replace("\\0", "\0").into_bytes(),
        };
        out.extend([":\"", &BASE64_STANDARD.encode(bytes), "\"", rest]);
    }
    out
}

/// Normalizes a line of JSON: sorts members, decodes bytes, and omits what differs from run to run.
fn normalize_line(line: &[u8]) -> String {
    match serde_json::from_slice(line) {
        Ok(mut value) => {
            normalize_value(&mut value);
            value.to_string().replace("\"b'", "b\"").replace("'b\"", "\"")
        }
        Err(_) => String::from_utf8_lossy(line).into_owned(),
    }
}

fn normalize_value(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(normalize_value),
        Value::Object(members) => {
            let old_members = std::mem::take(members);
            for (name, mut value) in old_members {
                normalize_value(&mut value);
                let value = normalize_member(&name, value);
                members.extend(value.map(|value| (name, value)));
            }
        }
        _ => {}
    }
}

/// Normalizes a member of an object. Returns `None` if it is not compared.
fn normalize_member(name: &str, value: Value) -> Option<Value> {
    const BYTES: [&str; 3] = ["key", "value", "range_end"];
    match (name, &value) {
        ("error", Value::String(_)) | ("details", _) => None, // only in some versions
        ("token", Value::String(_)) => Some(Value::from("*")),
        ("header", Value::Object(header)) => Some(Value::from(header_text(header))),
        (name, Value::String(text)) if BYTES.contains(&name) => {
            let bytes = BASE64_STANDARD.decode(text).ok()?;
            Some(Value::from(format!("b'{}'b", bytes.escape_ascii())))
        }
        _ => Some(value),
    }
}

/// Returns `2` for a header with revision 2 and all IDs, `bare 2` for one with only a revision.
fn header_text(header: &Map<String, Value>) -> String {
    let set = |name: &str| header.get(name).and_then(Value::as_str).is_some_and(|id| id != "0");
    let ids = ["cluster_id", "member_id", "raft_term"].map(set);
    let revision = header.get("revision").and_then(Value::as_str).unwrap_or("none");
    match ids {
        [true, true, true] => revision.to_owned(),
        [false, false, false] => format!("bare {revision}"),
        other => format!("{other:?} {revision}"),
    }
}
