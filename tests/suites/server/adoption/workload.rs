//! Random v3 requests of every kind, and everything that a client can observe of their result.

use std::{io, net::SocketAddr};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::{
    http::{Client, Request},
    random::Random,
};

const USERS: [&str; 3] = ["ann", "bob", "eve"];
const ROLES: [&str; 3] = ["one", "two", "three"];
const PASSWORDS: [&str; 2] = ["first", "second"];

/// A client of the JSON gateway, which etcd and Callboard share.
pub struct Gateway {
    client: Client,
    token: Option<String>,
}

impl Gateway {
    pub fn new(addr: SocketAddr) -> Gateway {
        Gateway { client: Client::new(addr), token: None }
    }

    /// Returns the response, which may be an error.
    pub fn try_call(&mut self, path: &str, body: &Value) -> io::Result<Value> {
        let mut request = Request::new("POST", &format!("/v3/{path}")).body(body.to_string());
        if let Some(token) = &self.token {
            request = request.header("Authorization", token);
        }
        Ok(serde_json::from_str(&self.client.send(&request)?.text())?)
    }

    /// Returns the response, which must not be an error.
    pub fn call(&mut self, path: &str, body: Value) -> Value {
        let response = self.try_call(path, &body).unwrap();
        assert!(response.get("code").is_none(), "{path} {body}: {response}");
        response
    }

    /// Logs in. Returns false if the password is wrong or authentication is disabled.
    pub fn log_in(&mut self, name: &str, password: &str) -> bool {
        self.token = None;
        let response =
            self.try_call("auth/authenticate", &json!({"name": name, "password": password}));
        self.token = response.ok().and_then(|it| Some(it["token"].as_str()?.to_owned()));
        self.token.is_some()
    }

    /// Returns the current revision.
    pub fn revision(&mut self) -> i64 {
        number(&self.call("kv/range", json!({"key": b64("a")}))["header"]["revision"])
    }
}

pub fn b64(text: &str) -> String {
    STANDARD.encode(text)
}

pub fn number(value: &Value) -> i64 {
    value.as_str().map_or(0, |text| text.parse().unwrap())
}

/// Generates requests. Many of them fail, and those are in etcd's log too.
pub struct Workload {
    pub random: Random,
    /// Whether the requests are those of `root`. Other users only access keys and leases.
    pub is_root: bool,
    pub has_alarms: bool,
    /// Whether to make the requests after which etcd writes its database immediately.
    pub has_flushes: bool,
    /// The latest revision in a response.
    pub revision: i64,
}

/// The writes that a transaction and its nested transactions have so far.
#[derive(Default)]
struct TxnWrites {
    /// Each put needs a different key.
    puts: u64,
    /// etcd accepts a put of a key that such a delete has removed, and panics if that put has
    /// `ignore_value` or `ignore_lease`.
    has_unbounded_delete: bool,
}

impl Workload {
    pub fn next(&mut self) -> (&'static str, Value) {
        match self.random.below(100) {
            0..30 => ("kv/put", self.put(None)),
            30..38 => ("kv/deleterange", self.range()),
            38..62 => ("kv/txn", self.txn(&mut TxnWrites::default(), 0)),
            62..70 => {
                ("lease/grant", json!({"ID": self.lease(), "TTL": 600 + self.random.below(9)}))
            }
            70..74 => ("lease/revoke", json!({"ID": self.lease()})),
            _ if !self.is_root => ("kv/put", self.put(None)),
            74..76 if self.has_flushes => ("kv/compaction", json!({"revision": self.past()})),
            76..80 if self.has_alarms => {
                let action = self.random.pick(&["ACTIVATE", "DEACTIVATE", "DEACTIVATE", "GET"]);
                ("maintenance/alarm", json!({"action": action, "memberID": 7, "alarm": "NOSPACE"}))
            }
            _ => self.auth_change(),
        }
    }

    fn key(&mut self) -> String {
        b64(&format!("{}{}", self.random.pick(&["a", "b", "c"]), self.random.below(4)))
    }

    fn lease(&mut self) -> u64 {
        1 + self.random.below(5)
    }

    fn past(&mut self) -> i64 {
        (self.revision + 2 - self.random.below(40) as i64).max(1)
    }

    fn range(&mut self) -> Value {
        let end = self.random.pick(&["", "", "", "b", "c2", "\0"]);
        json!({"key": self.key(), "range_end": b64(end), "prev_kv": self.random.percent(30)})
    }

    fn put(&mut self, key: Option<String>) -> Value {
        let mut put = json!({"key": key.unwrap_or_else(|| self.key())});
        match self.random.below(10) {
            0 => put["ignore_value"] = true.into(),
            value => put["value"] = b64(&value.to_string()).into(),
        }
        match self.random.below(10) {
            0 => put["ignore_lease"] = true.into(),
            1..4 => put["lease"] = self.lease().into(),
            _ => put["prev_kv"] = self.random.percent(30).into(),
        }
        put
    }

    fn txn(&mut self, writes: &mut TxnWrites, depth: u32) -> Value {
        let compare: Vec<Value> = (0..self.random.below(3)).map(|_| self.compare()).collect();
        let mut branch = || -> Vec<Value> {
            let op = |_| match self.random.below(10) {
                0 => json!({"request_range": {"key": self.key(), "revision": self.past()}}),
                1 => {
                    let range = self.range();
                    writes.has_unbounded_delete |= range["range_end"] == b64("\0");
                    json!({"request_delete_range": range})
                }
                2 if depth < 2 && self.is_root && !self.has_alarms => {
                    json!({"request_txn": self.txn(writes, depth + 1)})
                }
                _ => {
                    writes.puts += 1;
                    let key = b64(&format!("{}{}", self.random.pick(&["a", "b"]), writes.puts));
                    let has_options = self.is_root && !writes.has_unbounded_delete;
                    let put = if has_options { self.put(Some(key)) } else { json!({"key": key}) };
                    json!({"request_put": put})
                }
            };
            (0..2).map(op).collect()
        };
        json!({"compare": compare, "success": branch(), "failure": branch()})
    }

    fn compare(&mut self) -> Value {
        let (target, field, operand) = match self.random.below(5) {
            0 => ("VERSION", "version", json!(self.random.below(3))),
            1 => ("CREATE", "create_revision", json!(self.past())),
            2 => ("MOD", "mod_revision", json!(self.past())),
            3 => ("LEASE", "lease", json!(self.random.below(3))),
            _ => ("VALUE", "value", json!(b64(&self.random.below(10).to_string()))),
        };
        let result = self.random.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]);
        let (key, end) = (self.key(), b64(self.random.pick(&["", "", "c"])));
        json!({"key": key, "range_end": end, "target": target, "result": result, field: operand})
    }

    fn auth_change(&mut self) -> (&'static str, Value) {
        let (user, role) = (self.random.pick(&USERS), self.random.pick(&ROLES));
        let password = self.random.pick(&PASSWORDS);
        let (key, end) = self.random.pick(&[("a", "b"), ("b", "d"), ("c1", ""), ("a1", "b2")]);
        let (key, end) = (b64(key), b64(end));
        match self.random.below(14) {
            0 => (
                "auth/user/add",
                json!({"name": user, "options": {"no_password": user == "eve"}, "password": password}),
            ),
            1 => ("auth/user/add", json!({"name": user, "password": password})),
            2 if user != "ann" => ("auth/user/delete", json!({"name": user})),
            3 if user != "ann" => {
                ("auth/user/changepw", json!({"name": user, "password": password}))
            }
            4 | 5 => ("auth/user/grant", json!({"user": user, "role": role})),
            6 => ("auth/user/revoke", json!({"name": user, "role": role})),
            7 | 8 => ("auth/role/add", json!({"name": role})),
            9 if self.random.percent(30) => ("auth/role/delete", json!({"role": role})),
            10 => ("auth/role/revoke", json!({"role": role, "key": key, "range_end": end})),
            11 => ("auth/user/get", json!({"name": user})),
            _ => {
                let kind = self.random.pick(&["READ", "WRITE", "READWRITE", "READWRITE"]);
                let permission = json!({"permType": kind, "key": key, "range_end": end});
                ("auth/role/grant", json!({"name": role, "perm": permission}))
            }
        }
    }
}

/// Returns a member's IDs, every key at every revision, and its leases, alarms, users and roles.
pub fn observe(addr: SocketAddr) -> Vec<String> {
    let mut root = Gateway::new(addr);
    let mut seen = vec![format!("authentication: {}", root.log_in("root", "secret"))];
    let revision = root.revision();
    let mut see = |path: &str, body: Value| {
        let mut response = root.try_call(path, &body).unwrap();
        let header = response.as_object_mut().unwrap().remove("header").unwrap_or_default();
        for list in ["leases", "keys"] {
            if let Some(Value::Array(items)) = response.get_mut(list) {
                items.sort_by_key(ToString::to_string);
            }
        }
        response.as_object_mut().unwrap().remove("TTL"); // the time that is left
        let result = response.get("message").unwrap_or(&response);
        seen.push(format!("{path} {body}: {result}"));
        if path == "kv/range" {
            seen.push(
                ["cluster_id", "member_id", "revision"].map(|it| header[it].to_string()).concat(),
            );
        }
    };
    for revision in 1..=revision + 1 {
        see("kv/range", json!({"key": b64("\0"), "range_end": b64("\0"), "revision": revision}));
    }
    for path in ["lease/leases", "maintenance/alarm", "cluster/member/list"] {
        see(path, json!({}));
    }
    for id in 1..=5 {
        see("lease/timetolive", json!({"ID": id, "keys": true}));
    }
    for (user, role) in USERS.into_iter().zip(ROLES) {
        see("auth/user/get", json!({"name": user}));
        see("auth/role/get", json!({"role": role}));
    }
    for user in USERS {
        let logins = PASSWORDS.map(|password| Gateway::new(addr).log_in(user, password));
        seen.push(format!("{user} logs in: {logins:?}"));
    }
    seen
}
