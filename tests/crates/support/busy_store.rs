//! Slows down the Store of a member, and renews leases in every way that clients can.
#![allow(clippy::disallowed_methods, reason = "the clients renew at an interval")]

use std::{
    fs,
    net::SocketAddr,
    path::Path,
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};

use crate::{
    clock::poll,
    cluster::SETTLE,
    grpc::{Call, Grpc},
    http::{Client, Request},
    process::Process,
    programs::require,
    server::Server,
};

/// The path of the RPC that renews leases.
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Delays each wake-up of the Store's thread, and of no other, until the result is dropped.
fn slow_store(member: &Server, delay: Duration) -> Process {
    let read = |thread: &Path, file| fs::read_to_string(thread.join(file)).unwrap_or_default();
    let threads = fs::read_dir(format!("/proc/{}/task", member.pid())).unwrap();
    let mut threads = threads.flatten().map(|thread| thread.path());
    let thread = threads.find(|it| read(it, "comm").trim() == "store").expect("its thread");
    let mut command = Command::new(require("strace"));
    let injection = format!("inject=/epoll_p?wait:delay_enter={}ms", delay.as_millis());
    command.args(["-e", "trace=/epoll_p?wait", "-e", &injection]);
    command.arg("-p").args(thread.file_name()).stderr(Stdio::null());
    let mut tracer = Process::spawn(&mut command);
    tracer.wait_until("attached", SETTLE, || read(&thread, "status").contains("tracing stop"));
    tracer
}

/// Stops the Store's thread, and no other, until the result is dropped.
pub fn freeze_store(member: &Server) -> Process {
    slow_store(member, Duration::from_mins(10))
}

/// Sets a flag when it is dropped, so that a failure ends the clients.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepAliveRequest {
    #[prost(int64, tag = "1")]
    pub id: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub struct KeepAliveResponse {
    #[prost(int64, tag = "3")]
    pub ttl: i64,
}

/// A way to renew a key.
#[derive(Clone, Copy, Debug)]
enum Renewal {
    Grpc,
    Gateway,
    Heartbeat,
    V2Refresh,
}

/// A key that expires unless it is renewed through one member.
#[derive(Debug)]
pub struct ExpiringKey {
    renewal: Renewal,
    member: SocketAddr,
    key: String,
    lease: i64,
    ttl: i64,
}

impl ExpiringKey {
    /// Creates a key for each way to renew it through each of `members`.
    pub fn create_all<'a>(members: impl IntoIterator<Item = &'a Server>, ttl: i64) -> Vec<Self> {
        let mut keys = Vec::new();
        for member in members.into_iter().map(Server::client_addr) {
            for renewal in [Renewal::Grpc, Renewal::Gateway, Renewal::Heartbeat, Renewal::V2Refresh]
            {
                let lease = keys.len() as i64 + 1;
                let key = format!("/services/web/{renewal:?}-{lease}");
                keys.push(ExpiringKey { renewal, member, key, lease, ttl });
            }
        }
        // Concurrently, so that the first does not expire before the last exists.
        thread::scope(|scope| keys.iter().for_each(|key| _ = scope.spawn(|| key.create())));
        keys
    }

    fn create(&self) {
        let ExpiringKey { key, lease, ttl, .. } = self;
        let requests = match self.renewal {
            Renewal::Grpc | Renewal::Gateway => {
                let key = BASE64_STANDARD.encode(key);
                vec![
                    post("lease/grant", format!(r#"{{"ID":{lease},"TTL":{ttl}}}"#)),
                    post("kv/put", format!(r#"{{"key":"{key}","lease":{lease}}}"#)),
                ]
            }
            Renewal::Heartbeat => vec![self.heartbeat()],
            Renewal::V2Refresh => vec![Request::new("PUT", &format!("/v2/keys{key}?ttl={ttl}"))],
        };
        for request in requests {
            let response = Client::new(self.member).send(&request).unwrap();
            assert!(response.status() < 300, "{self:?}: {}", response.text());
        }
    }

    fn heartbeat(&self) -> Request {
        Request::new("PUT", &format!("/kv{}?ttl={}", self.key, self.ttl)).body("10.0.0.1:80")
    }

    /// Returns the HTTP request that renews the key, or `None` for gRPC.
    fn request(&self) -> Option<Request> {
        let ExpiringKey { key, lease, ttl, .. } = self;
        Some(match self.renewal {
            Renewal::Grpc => return None,
            Renewal::Gateway => post("lease/keepalive", format!(r#"{{"ID":{lease}}}"#)),
            Renewal::Heartbeat => self.heartbeat(),
            Renewal::V2Refresh => {
                Request::new("PUT", &format!("/v2/keys{key}?refresh=true&prevExist=true&ttl={ttl}"))
            }
        })
    }

    fn keep_alive(&self, grpc: &Grpc) -> Call {
        let mut stream = grpc.stream(KEEP_ALIVE);
        stream.send(&KeepAliveRequest { id: self.lease });
        stream
    }

    /// Sends a renewal, and gives up on its response after `timeout`.
    fn send_renewal(&self, timeout: Duration) {
        match self.request() {
            Some(request) => _ = Client::new(self.member).timeout(timeout).send(&request),
            None => _ = self.keep_alive(&Grpc::connect(self.member)).is_silent_for(timeout),
        }
    }

    fn assert_renewed(&self) {
        if let Some(request) = self.request() {
            let response = Client::new(self.member).send(&request).unwrap();
            let has_ttl =
                !matches!(self.renewal, Renewal::Gateway) || response.text().contains("TTL");
            assert!(response.status() == 200 && has_ttl, "{self:?}: {}", response.text());
        } else {
            let grpc = Grpc::connect(self.member);
            let response = self.keep_alive(&grpc).recv::<KeepAliveResponse>();
            assert!(
                matches!(response, Ok(Some(KeepAliveResponse { ttl: 1.. }))),
                "{self:?}: {response:?}"
            );
        }
    }
}

fn post(route: &str, body: String) -> Request {
    Request::new("POST", &format!("/v3/{route}")).body(body)
}

/// Renews each key once while the Store of `leader` takes longer than the default election timeout
/// for each batch of a stream of writes. Checks that all renewals are confirmed.
pub fn assert_renewals_succeed(keys: &[ExpiringKey], leader: &Server) {
    let _tracer = slow_store(leader, Duration::from_millis(1100));
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        scope.spawn(|| {
            while !is_stopped.load(Ordering::Relaxed) {
                let mut client = leader.client().timeout(Duration::from_millis(50));
                _ = client.put("/load", &[("value", "x")]); // it is applied after the timeout
            }
        });
        let renewals: Vec<_> =
            keys.iter().map(|key| scope.spawn(|| key.assert_renewed())).collect();
        for renewal in renewals {
            renewal.join().unwrap();
        }
    });
}

/// Renews the keys while the Stores of `frozen` apply nothing, and checks that `healthy` has them
/// after a key with twice their TTL has expired.
pub fn assert_renewals_count(keys: &[ExpiringKey], frozen: &[&Server], healthy: &Server) {
    const INTERVAL: Duration = Duration::from_millis(500);
    let read = |key: &str| healthy.client().get(&format!("/kv{key}?serializable")).unwrap();
    let is_stopped = AtomicBool::new(false);
    thread::scope(|scope| {
        let _stop = Stop(&is_stopped);
        for key in keys {
            scope.spawn(|| {
                while !is_stopped.load(Ordering::Relaxed) {
                    key.send_renewal(INTERVAL);
                    thread::sleep(INTERVAL);
                }
            });
        }
        // A heartbeat would create a key again that has expired.
        let versions = || {
            keys.iter()
                .filter(|it| matches!(it.renewal, Renewal::Heartbeat))
                .map(|it| read(&it.key).header("ETag").map(str::to_owned))
                .collect::<Vec<_>>()
        };
        let ttl = (2 * keys[0].ttl).to_string();
        assert_eq!(healthy.client().put("/unrenewed", &[("ttl", &ttl)]).unwrap().status(), 201);
        let before = versions();
        let _tracers: Vec<_> = frozen.iter().map(|member| freeze_store(member)).collect();
        let has_expired = || (read("/unrenewed").status() == 404).then_some(());
        poll(2 * SETTLE, has_expired).expect("a key without renewals expires");
        let lost: Vec<_> = keys.iter().filter(|it| read(&it.key).status() != 200).collect();
        assert!(lost.is_empty(), "{lost:#?}");
        assert_eq!(versions(), before);
    });
}
