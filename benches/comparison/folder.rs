//! Writes to a folder and polls it, through each kind of long poll.
//!
//! The clients share their cores with the server, so they take revisions from the response headers
//! and parse no JSON.

use std::net::SocketAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use futures_util::future::join_all;
use memchr::{memchr_iter, memmem};

use super::{VALUE_BYTES, v2};
use crate::support::http::{Connection, Response};

/// The `limit` of [`PollKind::Limit`].
const EVENTS_MAX: u64 = 1000;
const FILL_CONNECTIONS: usize = 64;

/// A way to poll a folder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PollKind {
    /// `/kv` with `since`, which returns one revision.
    Plain,
    /// `/kv` with `since` and `limit`, which returns the waiting revisions.
    Limit,
    /// `/kv` with `If-None-Match`, which returns all keys.
    Folder,
    /// Consul's blocking query, which returns all keys.
    Consul,
    /// etcd's v2 poll, which returns one change.
    Etcd,
}

impl PollKind {
    /// Returns the name in `BENCH_ONLY` and the name in the tables.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            PollKind::Plain => ("plain", "plain poll"),
            PollKind::Limit => ("limit", "`limit` poll"),
            PollKind::Folder => ("folder", "folder poll"),
            PollKind::Consul => ("consul", "blocking query"),
            PollKind::Etcd => ("etcd", "v2 poll"),
        }
    }
}

/// A folder on a running server. Folders of different sizes have different paths.
#[derive(Clone, Copy)]
pub struct Folder {
    pub address: SocketAddr,
    pub kind: PollKind,
    pub keys: usize,
}

impl Folder {
    fn path(self) -> String {
        format!("folder-{}/", self.keys)
    }

    /// Opens a connection to the folder's server.
    pub async fn connect(self) -> Connection {
        Connection::open(self.address).await.expect("a connection")
    }

    /// Writes each key once, with the numbers from `first` on. Returns the last revision.
    pub async fn fill(self, first: usize) -> u64 {
        let writers = (0..FILL_CONNECTIONS.min(self.keys)).map(async |writer| {
            let (mut connection, mut revision) = (self.connect().await, 0);
            for key in (writer..self.keys).step_by(FILL_CONNECTIONS) {
                revision = self.write(&mut connection, first + key).await;
            }
            revision
        });
        join_all(writers).await.into_iter().max().expect("a key")
    }

    /// Writes `number` to the key that it selects, and returns the revision. A number must not be
    /// repeated, because Consul ignores a write that changes nothing.
    pub async fn write(self, connection: &mut Connection, number: usize) -> u64 {
        let key = format!("{}key-{:04}", self.path(), number % self.keys);
        let value = format!("{number:0VALUE_BYTES$}");
        let request = match self.kind {
            PollKind::Etcd => v2::set(&format!("/{key}")),
            // Only a transaction returns the index of the write.
            PollKind::Consul => {
                let value = STANDARD.encode(value);
                let body =
                    format!(r#"[{{"KV":{{"Verb":"set","Key":"{key}","Value":"{value}"}}}}]"#);
                put("/v1/txn", &body)
            }
            _ => put(&format!("/kv/{key}"), &value),
        };
        let response = connection.call(&request).await.expect("a response");
        self.revision_of(connection, &response)
    }

    /// Returns the revision in the response to a write or a poll, which must have succeeded.
    fn revision_of(self, connection: &Connection, response: &Response) -> u64 {
        let body = connection.body_of(response);
        let header = |name| connection.header_of(response, name)?.parse().ok();
        let revision = match self.kind {
            PollKind::Etcd => number_after(body, b"\"modifiedIndex\":"),
            PollKind::Consul => {
                header("x-consul-index").or_else(|| number_after(body, b"\"ModifyIndex\":"))
            }
            _ => header("callboard-revision"),
        };
        revision
            .filter(|_| response.status < 300)
            .unwrap_or_else(|| panic!("status {}: {}", response.status, body.escape_ascii()))
    }
}

/// A client that follows a folder on its own connection.
pub struct Poller {
    folder: Folder,
    connection: Connection,
    /// The revision up to which the client has the changes.
    pub revision: u64,
    etag: String,
    /// Whether the client counts the events or keys of each response.
    is_checking: bool,
}

impl Poller {
    /// Connects `count` clients to a folder whose last write has `revision`. The first client checks
    /// that its responses are complete.
    pub async fn connect_all(folder: Folder, revision: u64, count: usize) -> Vec<Poller> {
        let mut pollers = Vec::new();
        for index in 0..count {
            let (connection, etag) = (folder.connect().await, "\"0\"".to_owned());
            let mut poller = Poller { folder, connection, revision, etag, is_checking: index == 0 };
            if folder.kind == PollKind::Folder {
                poller.send().await; // returns the current tag immediately
                poller.receive().await;
            }
            pollers.push(poller);
        }
        pollers
    }

    /// Starts a poll for the changes that the client lacks.
    pub async fn send(&mut self) {
        let (path, revision) = (self.folder.path(), self.revision);
        let mut condition = String::new();
        let target = match self.folder.kind {
            PollKind::Plain => format!("/kv/{path}?prefix&wait&since={revision}"),
            PollKind::Limit => {
                format!("/kv/{path}?prefix&wait&since={revision}&limit={EVENTS_MAX}")
            }
            PollKind::Folder => {
                condition = format!("If-None-Match: {}\r\n", self.etag);
                format!("/kv/{path}?prefix&wait")
            }
            PollKind::Consul => format!("/v1/kv/{path}?recurse&index={revision}"),
            PollKind::Etcd => format!("/v2/keys/{path}{}&recursive=true", v2::wait_query(revision)),
        };
        let request = format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n{condition}\r\n");
        self.connection.send(request.as_bytes()).await.expect("an open connection");
    }

    /// Waits for the response to the poll, and returns the client's new revision.
    pub async fn receive(&mut self) -> u64 {
        let response = self.connection.read_response().await.expect("a response");
        let revision = self.folder.revision_of(&self.connection, &response);
        assert!(revision >= self.revision, "the revision has decreased");
        if self.folder.kind == PollKind::Folder {
            let etag = self.connection.header_of(&response, "etag").expect("a tag");
            assert_ne!(etag, self.etag, "the poll has returned without a change");
            etag.clone_into(&mut self.etag);
        }
        if self.is_checking {
            // No key or value contains a brace, so each one begins an object.
            let objects = memchr_iter(b'{', self.connection.body_of(&response)).count();
            let expected = match self.folder.kind {
                PollKind::Plain | PollKind::Limit => 1 + (revision - self.revision) as usize,
                PollKind::Folder => 1 + self.folder.keys,
                PollKind::Consul => self.folder.keys,
                PollKind::Etcd => 3, // the event, its node and the previous node
            };
            assert_eq!(objects, expected, "objects from revision {} to {revision}", self.revision);
        }
        self.revision = revision;
        revision
    }
}

fn put(target: &str, body: &str) -> Vec<u8> {
    let length = body.len();
    format!("PUT {target} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}")
        .into()
}

/// Returns the number that follows the first occurrence of `label`.
fn number_after(body: &[u8], label: &[u8]) -> Option<u64> {
    let rest = &body[memmem::find(body, label)? + label.len()..];
    str::from_utf8(rest.split(|byte| !byte.is_ascii_digit()).next()?).ok()?.parse().ok()
}
