//! The server under test, with helpers that change keys without going through the dashboard.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    http::{Client, Request},
    server::Server,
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

    /// Wraps a running member.
    pub fn of(server: Server) -> Dashboard {
        Dashboard { server, token: None }
    }

    /// Returns the URL of a dashboard route such as `#/keys/app/`.
    pub fn url(&self, view: &str) -> String {
        format!("http://{}/ui/{view}", self.server.client_addr())
    }

    /// Calls an RPC through the JSON gateway.
    pub fn call(&self, rpc: &str, message: &Value) -> Value {
        let mut request = Request::new("POST", &format!("/v3/{rpc}")).body(message.to_string());
        if let Some(token) = &self.token {
            request = request.header("Authorization", token);
        }
        let response = Client::new(self.server.client_addr()).send(&request).unwrap();
        assert_eq!(response.status(), 200, "{rpc}: {}", response.text());
        serde_json::from_str(&response.text()).unwrap()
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

    /// Enables authentication, with the users `root` (password `root`) and `ann` (password
    /// `secret`). `grants` lists ann's permissions, each as `READ`, `WRITE` or `READWRITE` and a
    /// key prefix.
    pub fn enable_authentication(&mut self, grants: &[(&str, &str)]) {
        for (name, password) in [("root", "root"), ("ann", "secret")] {
            self.call("auth/user/add", &json!({ "name": name, "password": password }));
            self.call("auth/role/add", &json!({ "name": name }));
            self.call("auth/user/grant", &json!({ "user": name, "role": name }));
        }
        for (permission, prefix) in grants {
            let mut range_end = prefix.as_bytes().to_vec();
            *range_end.last_mut().expect("a prefix") += 1;
            let (key, range_end) = (STANDARD.encode(prefix), STANDARD.encode(range_end));
            let permission = json!({ "permType": permission, "key": key, "range_end": range_end });
            self.call("auth/role/grant", &json!({ "name": "ann", "perm": permission }));
        }
        self.call("auth/enable", &json!({}));
        let root = json!({ "name": "root", "password": "root" });
        let response = self.call("auth/authenticate", &root);
        self.token = response["token"].as_str().map(str::to_owned);
    }
}
