//! 64 closed-loop clients whose connections stay open between short measurements. The speed of a
//! shared machine varies by more from one second to the next than the differences between servers.

use std::{cell::RefCell, rc::Rc, time::Duration};

use tokio::time::sleep;

use super::{
    VALUE_BYTES,
    grpc::Channel,
    load::{Load, Measurement},
    tls::Endpoint,
    v3::{self, Op, Target},
};
use crate::support::{Random, http::Connection, now, server::Server};

const CLIENTS: usize = 64;

/// Clients of one server that repeat one operation.
pub struct Clients<'a> {
    pub server: &'a Server,
    api: Api<'a>,
}

enum Api<'a> {
    Grpc { target: Target<'a>, channels: Vec<Channel>, clients: usize, op: Op },
    Kv(KvClients),
}

impl<'a> Clients<'a> {
    pub async fn grpc(target: Target<'a>, op: Op) -> Clients<'a> {
        Clients::connect_grpc(target, CLIENTS, op).await
    }

    /// Connects a single client instead of 64.
    pub async fn lone_grpc(target: Target<'a>, op: Op) -> Clients<'a> {
        Clients::connect_grpc(target, 1, op).await
    }

    async fn connect_grpc(target: Target<'a>, clients: usize, op: Op) -> Clients<'a> {
        let channels = target.connect(clients).await;
        Clients { server: target.server, api: Api::Grpc { target, channels, clients, op } }
    }

    /// Connects clients of `/kv` that put or get single keys. `headers` are complete lines.
    pub async fn kv(target: Target<'a>, op: Op, headers: &str) -> Clients<'a> {
        let clients = KvClients::connect(&target.endpoint(), target.keys, op, headers).await;
        Clients { server: target.server, api: Api::Kv(clients) }
    }

    /// Runs the clients for `time`.
    pub async fn measure(&self, time: Duration) -> Measurement {
        let load = match &self.api {
            Api::Grpc { target, channels, clients, op } => target.start_on(channels, *clients, *op),
            Api::Kv(clients) => clients.start(),
        };
        load.measure_during(self.server, sleep(time)).await.0
    }
}

/// The clients of `/kv`.
pub struct KvClients {
    idle: Rc<RefCell<Vec<Connection>>>,
    requests: Rc<[Vec<u8>]>,
    is_put: bool,
}

impl KvClients {
    pub async fn connect(endpoint: &Endpoint, keys: usize, op: Op, headers: &str) -> KvClients {
        let mut idle = Vec::new();
        for _ in 0..CLIENTS {
            idle.push(endpoint.http1().await.expect("a connection"));
        }
        let is_put = matches!(op, Op::Put);
        let (method, rest) = if is_put {
            ("PUT", format!("Content-Length: {VALUE_BYTES}\r\n\r\n{}", v3::VALUE.escape_ascii()))
        } else {
            ("GET", "\r\n".to_owned())
        };
        let request = |number| {
            let key = v3::key(number);
            format!(
                "{method} /kv{} HTTP/1.1\r\nHost: localhost\r\n{headers}{rest}",
                key.escape_ascii()
            )
        };
        let requests = (0..keys).map(|number| request(number).into()).collect();
        KvClients { idle: Rc::new(idle.into()), requests, is_put }
    }

    pub fn start(&self) -> Load {
        let (idle, requests, is_put) = (&self.idle, &self.requests, self.is_put);
        let mut load = Load::default();
        for (client, mut connection) in idle.take().into_iter().enumerate() {
            let (idle, requests) = (Rc::clone(idle), Rc::clone(requests));
            load.spawn(async move |recorder| {
                let mut random = Random::new(recorder.seed + client as u64);
                while !recorder.is_stopped() {
                    let (request, started) = (&requests[random.below(requests.len())], now());
                    let response = connection.call(request).await.expect("a response");
                    let body = connection.body_of(&response);
                    let is_correct = response.status == 200 && (is_put || v3::VALUE == body);
                    assert!(is_correct, "status {}: {}", response.status, body.escape_ascii());
                    recorder.record(started);
                }
                idle.borrow_mut().push(connection);
            });
        }
        load
    }
}
