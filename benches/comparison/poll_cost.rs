//! The CPU time of each kind of poll, next to a poll on actix-web alone. All pollers follow one key,
//! and the servers take turns with one change each.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt as _, future::join_all, stream};
use tokio::time::sleep;

use super::{
    Bench,
    floor::{self, Floor},
    long_polls::{self, PATH},
    results::number,
    side_by_side::rounds,
    tls::{Certificates, Endpoint},
    users, v2,
};
use crate::support::{
    http::Connection,
    process,
    server::{Program, Server},
};

const TABLE: &str = "CPU per poll and change (µs)";
const POLLERS_MAX: u64 = 4000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum PollKind {
    V2,
    Since,
    Tag,
    Named,
    Stream,
    Floor,
}

/// A stream does not end, so it must be the last use of its connection.
const KINDS: [(&str, PollKind); 5] = [
    ("v2 polls", PollKind::V2),
    ("`/kv` polls", PollKind::Since),
    ("polls with a tag", PollKind::Tag),
    ("named polls", PollKind::Named),
    ("event streams", PollKind::Stream),
];

/// One server and its clients.
struct Herd<'a> {
    program: &'a Program,
    pid: u32,
    /// The header line with the credentials, if there are any.
    login: String,
    writer: Connection,
    pollers: Vec<Connection>,
    revision: u64,
}

pub async fn run(bench: &mut Bench, programs: &[Program]) {
    let most = POLLERS_MAX.min(long_polls::connections_max() / (programs.len() as u64 + 1));
    let (certificates, floor) = (Certificates::new(&bench.parent), Program::floor());
    for (count, is_secure) in [(most / 10, false), (most, false), (most, true)] {
        let (process, address) = Floor::Web.start(&bench.parent);
        let floor =
            Herd::connect(&floor, process.pid(), &Endpoint::plain(address), "", count).await;
        let (mut herds, mut servers) = (vec![floor], Vec::new());
        // etcd checks the password of each v2 request with bcrypt, which would take minutes.
        for program in programs.iter().filter(|program| !(is_secure && program.is_etcd())) {
            let (server, endpoint, login) =
                start(bench, program, is_secure.then_some(&certificates)).await;
            herds.push(Herd::connect(program, server.pid(), &endpoint, &login, count).await);
            servers.push(server);
        }
        for (name, kind) in KINDS {
            let security = if is_secure { " with TLS and a password" } else { "" };
            let name = format!("{} {name}{security}", number(count as f64));
            take_turns(bench, &name, kind, &mut herds).await;
        }
    }
}

/// Starts a member, with TLS and a user if there are certificates.
async fn start(
    bench: &Bench,
    program: &Program,
    certificates: Option<&Certificates>,
) -> (Server, Endpoint, String) {
    let Some(certificates) = certificates else {
        let server = bench.start(program, &[]);
        let endpoint = Endpoint::plain(server.address());
        return (server, endpoint, String::new());
    };
    let server = certificates.start(bench, program, 1);
    users::create(&server, program, certificates, 1).await;
    let endpoint = certificates.endpoint(&server, None);
    (server, endpoint, users::password_header(&users::name(0)))
}

/// Measures one kind of poll. The first herd is the floor's, and the first round is a warm-up.
async fn take_turns(bench: &mut Bench, name: &str, kind: PollKind, herds: &mut [Herd<'_>]) {
    let kinds = [PollKind::Floor].into_iter().chain(std::iter::repeat(kind));
    let sides = herds.iter_mut().zip(kinds);
    let mut sides: Vec<_> =
        sides.filter(|(herd, kind)| *kind == PollKind::V2 || !herd.program.is_etcd()).collect();
    for (herd, kind) in &mut sides {
        herd.start(*kind).await;
    }
    for round in 0..=rounds() {
        for (herd, kind) in &mut sides {
            let before: BTreeMap<u32, f64> = process::thread_times(herd.pid).collect();
            herd.change(*kind, *kind != PollKind::Stream).await;
            let since = |(thread, seconds)| seconds - before.get(&thread).unwrap_or(&0.0);
            let seconds: f64 = process::thread_times(herd.pid).map(since).sum();
            if round > 0 {
                let micros = seconds * 1e6 / herd.pollers.len() as f64;
                bench.results.add_cell(TABLE, name, herd.program, micros);
            }
        }
        sides.reverse();
    }
    for (herd, kind) in &mut sides {
        herd.change(*kind, false).await;
    }
}

impl<'a> Herd<'a> {
    async fn connect(
        program: &'a Program,
        pid: u32,
        endpoint: &Endpoint,
        login: &str,
        count: u64,
    ) -> Herd<'a> {
        let connect = async |_| endpoint.http1().await.expect("a connection");
        let pollers = stream::iter(0..count).map(connect).buffered(32).collect().await;
        let writer = connect(0).await;
        Herd { program, pid, login: login.to_owned(), writer, pollers, revision: 0 }
    }

    /// Writes the key, and sends the first polls.
    async fn start(&mut self, kind: PollKind) {
        self.write(kind).await;
        for (number, poller) in self.pollers.iter_mut().enumerate() {
            let request = poll_request(kind, number, self.revision, &self.login);
            poller.send(request.as_bytes()).await.expect("an open connection");
        }
        self.wait_until_idle().await;
    }

    /// Writes the key, and receives the change on each connection, which may then poll again.
    async fn change(&mut self, kind: PollKind, is_repeated: bool) {
        self.write(kind).await;
        let (revision, login) = (self.revision, &self.login);
        let pollers = self.pollers.iter_mut().enumerate().map(async |(number, poller)| {
            receive(poller, kind, revision).await;
            if is_repeated {
                let request = poll_request(kind, number, revision, login);
                poller.send(request.as_bytes()).await.expect("an open connection");
            }
        });
        join_all(pollers).await;
        self.wait_until_idle().await;
    }

    async fn write(&mut self, kind: PollKind) {
        if kind == PollKind::Floor {
            let path = floor::POLL_PATH;
            let request =
                format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n");
            self.writer.call(request.as_bytes()).await.expect("a response");
            return;
        }
        let request = String::from_utf8(v2::set(PATH)).expect("text");
        let request = request.replacen("Host:", &format!("{}Host:", self.login), 1);
        self.revision = v2::call(&mut self.writer, request.as_bytes(), "set", PATH).await;
    }

    async fn wait_until_idle(&self) {
        const IDLE_CHECKS: usize = 5;
        let mut idle_checks = 0;
        while idle_checks < IDLE_CHECKS {
            sleep(Duration::from_millis(2)).await;
            idle_checks = if process::is_busy(self.pid) { 0 } else { idle_checks + 1 };
        }
    }
}

/// Returns the poll of the client `number`, which has the key as of `revision`.
fn poll_request(kind: PollKind, number: usize, revision: u64, login: &str) -> String {
    let kv = |query: &str| format!("/kv{PATH}?wait&timeout=10m&{query}");
    let (target, accept) = match kind {
        PollKind::V2 => (format!("/v2/keys{PATH}{}", v2::wait_query(revision)), ""),
        PollKind::Since => (kv(&format!("since={revision}")), ""),
        PollKind::Tag => (kv(&format!("tag={revision}")), ""),
        PollKind::Named => (kv(&format!("tag={revision}&watcher=web-{number}")), ""),
        PollKind::Stream => {
            (format!("/kv{PATH}?since={revision}"), "Accept: text/event-stream\r\n")
        }
        PollKind::Floor => (floor::POLL_PATH.to_owned(), ""),
    };
    format!("GET {target} HTTP/1.1\r\nHost: localhost\r\n{login}{accept}\r\n")
}

/// Waits for the change that has made `revision`, and checks it.
async fn receive(poller: &mut Connection, kind: PollKind, revision: u64) {
    match kind {
        PollKind::V2 => assert_eq!(v2::receive(poller, "set", PATH).await, revision),
        PollKind::Stream => {
            let field = format!("\"mod_revision\":{revision},");
            poller.skip_past(field.as_bytes()).await.expect("an event");
        }
        PollKind::Since | PollKind::Tag | PollKind::Named | PollKind::Floor => {
            let response = poller.read_response().await.expect("a response");
            assert_eq!(response.status, 200);
            let found = poller.header_of(&response, "callboard-revision");
            assert!(kind == PollKind::Floor || found == Some(&revision.to_string()), "{found:?}");
        }
    }
}
