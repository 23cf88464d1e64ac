//! The server under test, with helpers that change keys without going through the dashboard.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    http::{Client, Request, Response},
    server::Server,
};

use super::{
    access::{self, Access},
    page::Page,
};

/// The maximum number of writes per transaction.
const WRITES_MAX: usize = 10_000;

/// A running server.
#[derive(Debug)]
pub struct Dashboard {
    pub server: Server,
    /// The root user's token, once authentication is enabled.
    token: Option<String>,
}

impl Dashboard {
    /// Starts a single member.
    pub fn start() -> Dashboard {
        let flags = ["--bcrypt-cost=4", &format!("--max-txn-ops={WRITES_MAX}")];
        Dashboard::of(Server::start(&flags))
    }

    /// Starts a single member for each variant of [`Access::each`].
    pub fn each() -> impl Iterator<Item = Dashboard> {
        Access::each().map(|access| Dashboard::start().with(access))
    }

    /// Enables authentication if `access` needs it.
    pub fn with(self, access: Access) -> Dashboard {
        Dashboard { token: access.enable(self.server.client_addr()), ..self }
    }

    /// Returns how a page reaches this member.
    pub fn access(&self) -> Access {
        if self.token.is_some() { Access::SignedIn } else { Access::Anonymous }
    }

    /// Wraps a running member.
    pub fn of(server: Server) -> Dashboard {
        Dashboard { server, token: None }
    }

    /// Returns the URL of a dashboard route such as `#/keys/app/`.
    pub fn url(&self, view: &str) -> String {
        format!("http://{}/ui/{view}", self.server.client_addr())
    }

    /// Opens a route, and signs in as root if authentication is enabled.
    pub fn open(&self, view: &str) -> Page<'static> {
        self.access().open(&self.url(view))
    }

    /// Sends a request, as root if authentication is enabled. It must not fail.
    pub fn send(&self, mut request: Request) -> Response {
        if let Some(token) = &self.token {
            request = request.header("Authorization", token);
        }
        let response = Client::new(self.server.client_addr()).send(&request).unwrap();
        assert!(response.status() < 300, "{} {}", response.status(), response.text());
        response
    }

    /// Calls an RPC through the JSON gateway.
    pub fn call(&self, rpc: &str, message: &Value) -> Value {
        access::call(self.server.client_addr(), self.token.as_deref(), rpc, message)
    }

    /// Polls a folder for up to a second, as a watcher with these parameters.
    pub fn poll_once(&self, folder: &str, since: u64, parameters: &str) {
        let target = format!("/kv{folder}?prefix&wait&timeout=1&since={since}&{parameters}");
        self.send(Request::new("GET", &target));
    }

    /// Writes a key.
    pub fn put(&self, key: &str, value: &str) {
        self.put_all([(key, value)]);
    }

    /// Writes many keys, in as few revisions as possible.
    pub fn put_all<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, keys: impl IntoIterator<Item = (K, V)>) {
        let puts = keys.into_iter().map(|(key, value)| {
            let (key, value) = (STANDARD.encode(key), STANDARD.encode(value));
            json!({ "requestPut": { "key": key, "value": value } })
        });
        let puts: Vec<Value> = puts.collect();
        for puts in puts.chunks(WRITES_MAX) {
            let response = self.call("kv/txn", &json!({ "success": puts }));
            assert_eq!(response["succeeded"], true);
        }
    }

    pub fn delete(&self, key: &str) {
        self.call("kv/deleterange", &json!({ "key": STANDARD.encode(key) }));
    }

    pub fn get(&self, key: &str) -> Option<String> {
        let response = self.call("kv/range", &json!({ "key": STANDARD.encode(key) }));
        let value = response["kvs"].get(0)?["value"].as_str().unwrap_or_default();
        Some(String::from_utf8(STANDARD.decode(value).unwrap()).unwrap())
    }

    /// Calls [`access::enable_authentication`], and makes later requests as root.
    pub fn enable_authentication(&mut self, grants: &[(&str, &str)]) {
        self.token = Some(access::enable_authentication(self.server.client_addr(), grants));
    }
}
