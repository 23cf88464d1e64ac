//! A fleet of pollers with TLS and 100 users returns to a member that has restarted.
//!
//! The polled key changes while the member is down, so each poller counts as served when it has that
//! change. Like Go's HTTP client, a poller gives a handshake 10 s, and then tries again.

use std::{
    cell::{Cell, RefCell},
    io,
    rc::Rc,
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    task::{JoinSet, spawn_blocking},
    time::{sleep, timeout},
};

use super::{
    Bench,
    load::block_on,
    long_polls::{self, PATH},
    probe::{Probe, try_put},
    tls::{Certificates, Endpoint},
    users, v2,
};
use crate::support::{
    Random,
    http::Connection,
    is_wanted, now, pause, process,
    server::{Program, Server},
    setting,
    stats::percentile,
};

const USERS: usize = 100;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A poller waits for a random time up to this long before it tries again.
const RETRY_MILLIS_MAX: usize = 1000;
/// The workload gives up after this long.
const TIME_MAX: Duration = Duration::from_secs(240);
/// When another client connects, after the member has begun to serve.
const NEWCOMER_DELAY: Duration = Duration::from_secs(3);
/// The period of a CPU quota, as in a cgroup.
const QUOTA_PERIOD: Duration = Duration::from_millis(100);

/// The table and group of each variant, whether it uses passwords, and the percentage of the time
/// for which the member may run.
const VARIANTS: [(&str, &str, bool, u32); 3] = [
    ("A fleet with certificates reconnects", "reconnect-certificates", false, 100),
    ("A fleet with passwords reconnects", "reconnect-passwords", true, 100),
    ("A fleet with certificates reconnects at 10% of the CPU time", "reconnect-quota", false, 10),
];

pub fn is_selected() -> bool {
    VARIANTS.iter().any(|(_, group, ..)| is_wanted(group))
}

/// Measures each selected variant. The one with a quota takes minutes, and has only the first round.
pub async fn run(bench: &mut Bench, program: &Program, round: usize) {
    let is_due = |it: &&(_, &str, _, u32)| is_wanted(it.1) && (round == 0 || it.3 == 100);
    let variants: Vec<_> = VARIANTS.iter().filter(is_due).collect();
    if variants.is_empty() {
        return;
    }
    let count = setting("BENCH_POLLERS", long_polls::connections_max().min(15_000)) as usize;
    let certificates = Certificates::new(&bench.parent);
    let mut cluster = certificates.start(bench, program, 3);
    users::create(&cluster, program, &certificates, USERS).await;
    for &(table, _, has_passwords, percent) in variants {
        let member = &cluster.followers()[0];
        let credentials = |user: String| {
            if has_passwords {
                (certificates.endpoint(member, None), users::password_header(&user))
            } else {
                (certificates.endpoint(member, Some(&user)), String::new())
            }
        };
        let users = (0..USERS).map(users::name).map(credentials).collect();
        let figures = measure(&mut cluster, &certificates, users, count, percent).await;
        for (name, value) in figures {
            bench.results.add_cell(table, name, program, value);
        }
    }
}

/// What the pollers share.
#[derive(Default)]
struct Fleet {
    /// The endpoint and the headers of each user.
    users: Vec<(Endpoint, String)>,
    /// When each poller got the change, in ascending order.
    served: RefCell<Vec<Instant>>,
    /// The connections that were not refused, but never brought a response.
    wasted: Cell<usize>,
    rejected: Cell<usize>,
}

impl Fleet {
    /// Opens a connection, and sends a poll for the first change after `revision`.
    async fn poll(&self, poller: usize, revision: u64) -> io::Result<Connection> {
        let (endpoint, headers) = &self.users[poller % USERS];
        let mut connection = timeout(HANDSHAKE_TIMEOUT, endpoint.http1()).await??;
        let request = format!(
            "GET /kv{PATH}?wait&since={revision} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"
        );
        connection.send(request.as_bytes()).await?;
        Ok(connection)
    }

    /// Polls until the change after `revision` arrives. Returns the connection, to keep it open.
    async fn reconnect(self: Rc<Self>, poller: usize, revision: u64) -> Connection {
        let mut random = Random::new(poller as u64);
        loop {
            sleep(Duration::from_millis(random.below(RETRY_MILLIS_MAX) as u64)).await;
            let attempt = async {
                let mut connection = self.poll(poller, revision).await?;
                io::Result::Ok((connection.read_response().await?, connection))
            };
            match attempt.await {
                Ok((response, connection)) if response.status == 200 => {
                    let body = connection.body_of(&response).escape_ascii().to_string();
                    assert!(body.contains(PATH), "a poll has the wrong event: {body}");
                    self.served.borrow_mut().push(now());
                    return connection;
                }
                Ok(_) => self.rejected.update(|count| count + 1),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(_) => self.wasted.update(|count| count + 1),
            }
        }
    }
}

/// Restarts the first follower, and returns the rows of the table.
async fn measure(
    cluster: &mut Server,
    certificates: &Certificates,
    users: Vec<(Endpoint, String)>,
    count: usize,
    percent: u32,
) -> Vec<(&'static str, f64)> {
    let user = users::name(0);
    let other = certificates.endpoint(&cluster.followers()[0], Some(&user));
    let mut writer = certificates.endpoint(cluster, Some(&user)).http1().await.expect("a leader");
    let revision = v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    let member = &mut cluster.followers_mut()[0];
    member.kill();
    v2::call(&mut writer, &v2::set(PATH), "set", PATH).await;
    member.spawn();
    let probe = Probe::start(other.clone()).await;
    let (quota, started) = (Quota::start(member.pid(), percent), now());

    let fleet = Rc::new(Fleet { users, ..Fleet::default() });
    let mut pollers = JoinSet::new();
    for poller in 0..count {
        pollers.spawn_local(Rc::clone(&fleet).reconnect(poller, revision));
    }
    let newcomer = spawn_blocking(move || block_on(first_put(other)));
    let mut connections = Vec::new();
    let all_served = async {
        while let Some(connection) = pollers.join_next().await {
            connections.push(connection.expect("a correct response"));
        }
    };
    let is_complete = timeout(TIME_MAX, all_served).await.is_ok();
    let (ended, cpu) = (now(), process::cpu(member.pid()));
    drop(quota);
    // The probe must not measure the closing of the connections.
    let puts = probe.finish().await;
    pollers.shutdown().await;
    drop(connections);

    let served = fleet.served.take();
    let times = [&[started], &served[..], &[ended]].concat();
    let pause = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default();
    let seconds = if is_complete { (ended - started).as_secs_f64() } else { f64::NAN };
    let put_millis = |permille| f64::from(percentile(&puts.latencies_micros, permille)) / 1e3;
    vec![
        ("Pollers served", served.len() as f64),
        ("Time until all are served (s)", seconds),
        ("Longest time in which none is served (s)", pause.as_secs_f64()),
        ("Connections that timed out or failed", fleet.wasted.get() as f64),
        ("Polls that were rejected", fleet.rejected.get() as f64),
        ("The member's CPU time (s)", cpu),
        ("Put of a connected client, p50 (ms)", put_millis(500)),
        ("Put of a connected client, p99 (ms)", put_millis(990)),
        ("Its failed puts", puts.failures as f64),
        ("First put of a new client (ms)", newcomer.await.expect("no panic")),
    ]
}

/// Returns the milliseconds until a client that arrives during the herd has written a key, or NaN if
/// it gives up.
async fn first_put(endpoint: Endpoint) -> f64 {
    sleep(NEWCOMER_DELAY).await;
    let started = now();
    let put = async { try_put(&endpoint.try_channel().await.ok()?).await };
    match timeout(3 * HANDSHAKE_TIMEOUT, put).await {
        Ok(Some(_)) => started.elapsed().as_secs_f64() * 1e3,
        Ok(None) | Err(_) => f64::NAN,
    }
}

/// Lets a process run for only a part of each period, until this is dropped. Unlike a cgroup, it needs
/// no privileges.
struct Quota {
    _stop: mpsc::Sender<()>,
}

impl Quota {
    fn start(pid: u32, percent: u32) -> Quota {
        let (pid, (stop, stopped)) =
            (Pid::from_raw(pid as i32).expect("a process"), mpsc::channel());
        let running = QUOTA_PERIOD * percent / 100;
        thread::spawn(move || {
            while percent < 100 && stopped.recv_timeout(running) == Err(RecvTimeoutError::Timeout) {
                _ = kill_process(pid, Signal::STOP);
                pause(QUOTA_PERIOD.saturating_sub(running));
                _ = kill_process(pid, Signal::CONT);
            }
        });
        Quota { _stop: stop }
    }
}
