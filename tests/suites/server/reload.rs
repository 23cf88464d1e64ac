//! Reloading the configuration file on SIGHUP, `--check-config`, and reports of rejected load.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::Output,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::Duration,
};

use rustix::process::Signal;
use test_support::{
    clock::poll,
    http::{Client, Request, StreamingResponse},
    programs::callboard_command,
    server::{Server, free_addrs},
};

const WAIT: Duration = Duration::from_secs(30);

/// A member that reads its options from a file.
struct Member {
    server: Server,
    file: PathBuf,
    /// The options that every version of the file has.
    base: String,
}

impl Member {
    fn start(options: &str) -> Member {
        let [client, peer] = free_addrs();
        let (mut file, mut base) = (PathBuf::new(), String::new());
        let mut server = Server::of_flags(client, peer, |data_dir| {
            file = data_dir.with_file_name("callboard.toml");
            base = format!(
                "data-dir = '{}'\nlisten-client-urls = 'http://{client}'\n\
                 advertise-client-urls = 'http://{client}'\nlisten-peer-urls = 'http://{peer}'\n\
                 initial-advertise-peer-urls = 'http://{peer}'\n",
                data_dir.display()
            );
            fs::write(&file, format!("{base}{options}")).unwrap();
            vec![format!("--config-file={}", file.display())]
        });
        server.spawn();
        server.wait_ready();
        Member { server, file, base }
    }

    fn write(&self, options: &str) {
        fs::write(&self.file, format!("{}{options}", self.base)).unwrap();
    }

    #[track_caller]
    fn wait_for_metric(&self, line: &str) {
        let is_found = || self.get("/metrics").lines().any(|it| it == line).then_some(());
        assert!(poll(WAIT, is_found).is_some(), "{line}");
    }

    /// Rewrites the file, sends SIGHUP, and returns what was logged up to the outcome.
    fn reload(&self, options: &str) -> String {
        let start = self.server.log().len();
        self.write(options);
        self.server.signal(Signal::HUP);
        let outcome = || {
            let log = self.server.log().split_off(start);
            (log.contains("reloaded configuration") || log.contains("reload failed")).then_some(log)
        };
        poll(WAIT, outcome).expect("the reload is logged")
    }

    fn get(&self, path: &str) -> String {
        Client::new(self.server.client_addr()).get(path).unwrap().text()
    }

    fn run(&self, args: &[&str]) -> (Option<i32>, String) {
        let endpoints = format!("--endpoints=http://{}", self.server.client_addr());
        let output = callboard(&[args, &[&endpoints, "--command-timeout=20s"]].concat());
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.server.client_addr()).unwrap();
        stream.set_read_timeout(Some(WAIT)).unwrap();
        stream
    }

    /// Runs `check` while bursts of concurrent writes, each to a new key, arrive. Returns the number
    /// of acknowledged writes.
    fn under_load(&self, check: impl FnOnce()) -> u64 {
        struct StopOnDrop<'a>(&'a AtomicBool);
        impl Drop for StopOnDrop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (is_done, acknowledged) = (AtomicBool::new(false), AtomicU64::new(0));
        let mut streams: Vec<TcpStream> = (0..64).map(|_| self.connect()).collect();
        thread::scope(|scope| {
            scope.spawn(|| {
                for round in (0..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                    for (n, stream) in streams.iter_mut().enumerate() {
                        let head = format!("PUT /kv/{round}-{n} HTTP/1.1\r\nHost: localhost\r\n");
                        stream
                            .write_all(format!("{head}Content-Length: 1\r\n\r\nx").as_bytes())
                            .unwrap();
                    }
                    for stream in &mut streams {
                        let status = read_status(stream).expect("every write gets a response");
                        assert!(matches!(status, 201 | 429), "{status}");
                        acknowledged.fetch_add(u64::from(status == 201), Ordering::Relaxed);
                    }
                }
            });
            let _stop = StopOnDrop(&is_done);
            check();
        });
        acknowledged.into_inner()
    }
}

/// Reads one response and returns its status, or `None` if the connection was closed.
fn read_status(stream: &mut TcpStream) -> Option<u16> {
    let (mut received, mut chunk) = (String::new(), [0; 4096]);
    loop {
        let len = stream.read(&mut chunk).ok().filter(|len| *len > 0)?;
        received += &String::from_utf8_lossy(&chunk[..len]).to_lowercase();
        let Some((head, body)) = received.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        if body.len() >= length.map_or(0, |length| length.parse().unwrap()) {
            return head[9..12].parse().ok();
        }
    }
}

fn is_served(stream: &mut TcpStream) -> bool {
    _ = stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n");
    read_status(stream) == Some(200)
}

fn callboard(args: &[&str]) -> Output {
    callboard_command().args(args).output().unwrap()
}

#[test]
fn a_reload_applies_some_options_and_names_those_that_need_a_restart() {
    let member = Member::start("log-level = 'warn'\n");
    let log = member.reload("max-txn-ops = 5\n[mailbox]\nstore = 77\npeer-inbox = 5\n");
    for expected in [
        r#""option":"log-level","from":"warn","to":"info""#,
        r#""option":"mailbox-store","from":"4096","to":"77""#,
        r#"require a restart","options":"max-txn-ops""#,
    ] {
        assert!(log.contains(expected), "{expected} is missing in {log}");
    }
    let has_new_sizes = || {
        let metrics = member.get("/metrics");
        metrics.contains("callboard_mailbox_capacity{mailbox=\"store\"} 77\n")
            && metrics.contains("callboard_mailbox_capacity{mailbox=\"peer-inbox\"} 5\n")
    };
    assert!(has_new_sizes());

    let log = member.reload("[mailbox]\nstore = 99\npeer-inbox = 0\n");
    assert!(log.contains("nothing was changed") && log.contains("peer-inbox"), "{log}");
    assert!(has_new_sizes());
}

#[test]
fn an_invalid_file_is_reported_until_it_is_corrected() {
    const PROBLEM: &str = "the configuration file of default is invalid";
    let member = Member::start("");
    member.reload("[mailbox]\nstores = 7\n");
    member.wait_for_metric("callboard_config_file_invalid 1");
    let (status, report) = member.run(&["doctor"]);
    assert!(status == Some(1) && report.contains(PROBLEM), "{report}");
    assert!(member.get("/cluster").contains(PROBLEM), "the dashboard shows it");

    // Without a signal, the file is checked but not applied.
    member.write("[mailbox]\nstore = 7\n");
    member.wait_for_metric("callboard_config_file_invalid 0");
    member.wait_for_metric(r#"callboard_mailbox_capacity{mailbox="store"} 4096"#);
    member.write("[mailbox]\nstore = many\n");
    member.wait_for_metric("callboard_config_file_invalid 1");
}

#[test]
fn a_file_that_names_a_missing_one_is_reported_until_that_exists() {
    let (member, dir) = (Member::start(""), tempfile::tempdir().unwrap());
    let (to, key) = (dir.path().display(), dir.path().join("key"));
    member.reload(&format!("backup-to = '{to}'\nbackup-key-file = '{}'\n", key.display()));
    member.wait_for_metric("callboard_config_file_invalid 1");
    fs::write(key, "5a".repeat(32)).unwrap();
    member.wait_for_metric("callboard_config_file_invalid 0");
}

#[test]
fn a_watched_file_counts_if_an_edit_is_undone_after_a_signal() {
    let options = |size: u32| format!("watch-config-file = true\nmailbox-store = {size}\n");
    let metric = |size: u32| format!(r#"callboard_mailbox_capacity{{mailbox="store"}} {size}"#);
    let member = Member::start(&options(4000));
    member.write(&options(5000));
    member.wait_for_metric(&metric(5000));
    member.server.wait_for_log("reloaded configuration");
    member.reload(&options(7));
    member.write(&options(5000));
    member.wait_for_metric(&metric(5000));
}

#[test]
fn connection_limits_change_without_closing_connections() {
    for workers in [1, 2] {
        let limit = |max| format!("http-workers = {workers}\nmax-connections = {max}\n");
        let member = Member::start(&limit(2));
        member.reload(&limit(200));
        let mut streams: Vec<TcpStream> = (0..150).map(|_| member.connect()).collect();
        assert!(streams.iter_mut().all(is_served));
        member.reload(&limit(100));
        assert!(!is_served(&mut member.connect()));
        assert!(streams.iter_mut().all(is_served));
        member.server.wait_for_log("raise max-connections or");
    }
}

#[test]
fn resizing_under_load_loses_no_accepted_write() {
    let member = Member::start("");
    let acknowledged = member.under_load(|| {
        for size in [1, 4096, 2, 100].repeat(5) {
            member.reload(&format!(
                "max-requests-writes = {}\n[mailbox]\nraft-node = {size}\nwal-writer = {size}\n",
                size * 8
            ));
        }
    });
    let (_, count) = member.run(&["get", "", "--prefix", "--count-only", "--write-out=fields"]);
    assert!(
        acknowledged > 0 && count.contains(&format!("\"Count\" : {acknowledged}\n")),
        "{count}"
    );
}

#[test]
fn rejections_are_reported_everywhere_until_the_mailbox_is_raised() {
    const PROBLEM: &str = "the raft-node mailbox is full on default; ";
    let member = Member::start("unsafe-no-fsync = true\n[mailbox]\nraft-node = 1\n");
    member.under_load(|| {
        member.server.wait_for_log("rejecting load; raise mailbox-raft-node");
        for (args, code) in [(&["status"][..], 1), (&["doctor"], 1), (&["top", "--once"], 0)] {
            let reported = poll(WAIT, || {
                let (status, text) = member.run(args);
                text.contains(&format!("{PROBLEM}raise mailbox-raft-node"))
                    .then_some((status, text))
            });
            let (status, text) = reported.unwrap_or_else(|| panic!("{args:?} does not report it"));
            assert_eq!(status, Some(code), "{text}");
            assert!(
                args[0] != "top" || text.contains("/kv refused") && !text.contains("v2 "),
                "{text}"
            );
        }
        assert!(poll(WAIT, || member.get("/cluster").contains(PROBLEM).then_some(())).is_some());

        member.reload("unsafe-no-fsync = true\n");
        let (status, text) = member.run(&["status"]);
        assert_eq!(status, Some(0), "{text}");
    });
}

#[test]
fn check_config_validates_without_starting() {
    let dir = tempfile::tempdir().unwrap();
    let (file, data_dir) = (dir.path().join("callboard.toml"), dir.path().join("data"));
    let https = "listen-client-urls = 'https://127.0.0.1:1'\nadvertise-client-urls = 'https://127.0.0.1:1'\n";
    for (options, code, expected) in [
        ("[mailbox]\nstore = 7\n", 0, "The configuration is valid."),
        (&format!("{https}auto-tls = true\n"), 0, "The configuration is valid."),
        ("[mailbox]\nstoer = 7\n", 1, "did you mean"),
        ("initial-cluster = 'other=http://127.0.0.1:1'\n", 1, "initial-cluster"),
        (&format!("{https}cert-file = 'none.crt'\nkey-file = 'none.key'\n"), 1, "none."),
    ] {
        fs::write(&file, format!("data-dir = '{}'\n{options}", data_dir.display())).unwrap();
        let output =
            callboard(&["serve", "--config-file", file.to_str().unwrap(), "--check-config"]);
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(text.contains(expected), "{text}");
        assert!(!Path::exists(&data_dir), "{options}");
    }
}

#[test]
fn error_401_and_doctor_name_the_option_that_a_reload_sets() {
    const OPTION: &str = "v2-poll-first-event-only";
    let member = Member::start("");
    let next_event = || member.get("/v2/keys/db?wait=true&recursive=true&waitIndex=2");
    crate::v2_watchers::put_together(member.server.client_addr(), &["/db/a", "/db/b"]);
    assert!(!member.run(&["doctor"]).1.contains(OPTION));
    assert!(next_event().contains(OPTION));
    assert!(member.run(&["doctor"]).1.contains(OPTION));
    member.reload(&format!("{OPTION} = true\n"));
    assert!(next_event().contains(r#""modifiedIndex":2"#));
    assert!(!member.run(&["doctor"]).1.contains(OPTION));
}

#[test]
fn mailboxes_that_only_delay_report_their_peak_and_overflows() {
    let member = Member::start("");
    let metric = |name: &str, mailbox: &str| -> u64 {
        let series = format!("callboard_mailbox_{name}{{mailbox=\"{mailbox}\"}} ");
        let page = member.get("/metrics");
        page.lines().find_map(|line| line.strip_prefix(&series)).expect(&series).parse().unwrap()
    };
    let mut watch = member.connect();
    let request = "GET /v2/keys/?wait=true&recursive=true&stream=true HTTP/1.1\r\nHost: localhost";
    write!(watch, "{request}\r\n\r\n").unwrap();
    watch.read_exact(&mut [0]).unwrap();
    // The new size applies to the open watch.
    member.reload("[mailbox]\nwatch = 1\nwal-writer = 1\n");
    member.under_load(|| {
        let overflows = || ["watch", "wal-writer"].map(|name| metric("overflows_total", name));
        // Writes that arrive one by one find the WAL writer busy.
        let check = || {
            member.server.client().put("/k", &[("value", "v")]).unwrap();
            (!overflows().contains(&0)).then_some(())
        };
        poll(WAIT, check).unwrap_or_else(|| panic!("{:?}", overflows()));
    });
    assert_eq!(["capacity", "peak", "rejected_total"].map(|name| metric(name, "watch")), [1, 1, 0]);
    assert_eq!(metric("rejected_total", "wal-writer"), 0);
    assert!(metric("peak", "raft-node") > 0);
    assert!(!member.server.log().contains("rejecting load"));
}

#[test]
fn a_stalled_watcher_has_its_own_depth_metric() {
    let member = Member::start("");
    let depth = || -> u64 {
        let (page, series) =
            (member.get("/metrics"), r#"callboard_mailbox_watch_depth{mailbox="watch"} "#);
        // Alerts on the depth of all mailboxes would take a slow watcher for overload.
        assert!(!page.contains(r#"callboard_mailbox_depth{mailbox="watch"}"#));
        page.lines().find_map(|line| line.strip_prefix(series)).unwrap().parse().unwrap()
    };
    let request = Request::new("GET", "/v2/keys/k?wait=true&stream=true");
    let watch = StreamingResponse::open(member.server.client_addr(), &request, WAIT).unwrap();
    assert_eq!(depth(), 0);
    let put = Request::new("PUT", "/kv/k").body(vec![b'v'; 50_000]);
    let write = || {
        member.server.client().send(&put).unwrap();
        (depth() > 1).then_some(())
    };
    poll(WAIT, write).expect("events wait once the socket is full");
    watch.hangup();
    poll(WAIT, || (depth() == 0).then_some(())).expect("the events are dropped with the watch");
}
