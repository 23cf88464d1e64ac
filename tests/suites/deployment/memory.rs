//! Runs three members in cgroups that are no larger than the manual asks for, with a store that is
//! 70% full. Clients mix small writes, values of 1 MB, lists and slow watchers, while a follower
//! catches up.

use std::{fs, thread, time::Duration};

use test_support::{
    clock::now,
    http::{Client, Request, StreamingResponse},
};

use crate::{
    members::{self, ALL, address, get_json, send},
    sandbox::{self, Daemon, HOSTS, ip, read, try_sh},
    timeline::{ensure, expect, expect_progress, fail, note, observe, repeat, sleep},
};

const MIB: u64 = 1 << 20;
const VALUE_BYTES: u64 = 24_000;
const TIMEOUT: Duration = Duration::from_secs(30);
const CLIENTS: [&str; 3] = ["small writes", "large writes", "lists"];

/// The members' limits.
pub struct Limits {
    /// The size of each cgroup.
    pub memory: u64,
    /// The quota that fits in it.
    pub store: u64,
    pub flags: String,
}

impl Limits {
    /// A member with continuous backup, whose store takes less than a fifth of its memory.
    pub fn with_backup() -> Limits {
        let store = 128 * MIB;
        let flags = format!("--quota-backend-bytes={store} --backup-to=$PWD/backup");
        Limits { memory: 3 * store + 320 * MIB, store, flags }
    }

    /// A small container, and a store that takes a third of it.
    pub fn by_default() -> Limits {
        Limits { memory: 256 * MIB, store: 85 * MIB, flags: String::new() }
    }
}

pub fn run(limits: &Limits) {
    sandbox::create_hosts(limits.memory, 4 << 30);
    fs::create_dir("backup").unwrap();
    let mut daemons = ALL.map(|member| start(member, &limits.flags));
    ALL.into_iter().for_each(members::wait_ready);
    fill(limits.store * 7 / 10);
    let is_leader = |member: &usize| {
        members::probe(*member, "/metrics").unwrap().contains("\netcd_server_is_leader 1")
    };
    let follower = ALL.into_iter().find(|member| !is_leader(member)).unwrap();
    let others = [(follower + 1) % 3, (follower + 2) % 3];

    note(format!("{} is down", HOSTS[follower]));
    daemons[follower].process.kill();
    others.into_iter().for_each(start_clients);
    apply_load(Duration::from_secs(5));
    note(format!("{} catches up", HOSTS[follower]));
    daemons[follower].restart();
    if limits.flags.contains("backup") {
        let endpoint = address(others[0], 2379);
        let backup =
            format!("env -i bin/callboard --endpoints {endpoint} backup now --command-timeout 5m");
        expect("a full backup is verified", || try_sh(&backup));
    }
    members::wait_ready(follower);
    apply_load(Duration::from_secs(10));

    // Each member has to load what it could hold.
    for daemon in &mut daemons {
        check(daemon, limits);
    }
    for daemon in &mut daemons {
        daemon.process.kill();
    }
    daemons.iter_mut().for_each(Daemon::restart);
    ALL.into_iter().for_each(members::wait_ready);
    expect_progress(&CLIENTS);
    for daemon in &mut daemons {
        check(daemon, limits);
    }
}

fn start(member: usize, flags: &str) -> Daemon {
    let (name, ip) = (HOSTS[member], ip(member));
    let command = format!(
        "env -i bin/callboard serve --name={name} --data-dir=data/{name} {flags} \
         --listen-client-urls=http://{ip}:2379 --advertise-client-urls=http://{ip}:2379 \
         --listen-peer-urls=http://{ip}:2380 --initial-advertise-peer-urls=http://{ip}:2380 \
         --listen-metrics-urls=http://{ip}:2381 \
         --initial-cluster=n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380"
    );
    Daemon::start(name, &sandbox::on_host(member, &command))
}

fn client(member: usize) -> Client {
    Client::new(address(member, 2379)).timeout(TIMEOUT)
}

fn put(key: &str, len: u64) -> Request {
    Request::new("PUT", &format!("/kv/{key}")).body(vec![b'v'; len as usize])
}

fn fill(bytes: u64) {
    const WRITERS: usize = 8;
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                let mut client = client(0);
                for key in (0..bytes / VALUE_BYTES).skip(writer).step_by(WRITERS) {
                    let put = put(&format!("data/{key:05}"), VALUE_BYTES);
                    expect("the store is filled", || send(&mut client, &put, &[]));
                }
            });
        }
    });
}

fn start_clients(member: usize) {
    let repeat_request = |name: &'static str, pause, request: Request| {
        let mut client = client(member);
        repeat(Duration::from_millis(pause), move || {
            let (sent, result) = (now(), send(&mut client, &request, &[]));
            if result.as_ref().is_err_and(|error| error.contains("space exceeded")) {
                fail("the default history does not fill the quota", name);
            }
            observe(name, sent, &result);
        });
    };
    repeat_request(CLIENTS[0], 10, put("small", 100));
    for writer in 0..30 {
        repeat_request(CLIENTS[1], 6000, put(&format!("large/{}", writer % 4), 1_000_000));
    }
    for _ in 0..2 {
        let list = Request::new("GET", "/kv/data/?prefix");
        repeat_request(CLIENTS[2], 1000, list);
        let watch = Request::new("GET", "/kv/large/?prefix").header("Accept", "text/event-stream");
        repeat(Duration::from_millis(100), move || {
            let opened = StreamingResponse::open(address(member, 2379), &watch, TIMEOUT);
            let Ok(mut events) = opened else { return };
            while let Ok(Some(_)) = events.next_line(TIMEOUT) {
                sleep(Duration::from_millis(500));
            }
        });
    }
}

fn apply_load(length: Duration) {
    sleep(length);
    expect_progress(&CLIENTS);
}

/// Checks that a member runs, and that the process alone has kept to the bound without a backup.
fn check(daemon: &mut Daemon, limits: &Limits) {
    if let Some(status) = daemon.process.exited() {
        return fail("no member is killed", format!("{}: {status}", daemon.name));
    }
    let status = read(&format!("/proc/{}/status", daemon.process.pid()));
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak = peak.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10;
    note(format!("  {}: peak {} MiB", daemon.name, peak / MIB));
    if peak > limits.store * 3 / 2 + 256 * MIB {
        fail("memory stays under the bound", format!("{} has used {peak} bytes", daemon.name));
    }
    let member = HOSTS.iter().position(|name| *name == daemon.name).unwrap();
    expect("a member has the data", || {
        let page = get_json(&mut client(member), "/kv/data/?prefix&limit=1")?;
        ensure(page["keys"][0].is_object(), page)
    });
}
