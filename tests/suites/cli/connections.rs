//! Connection failures: frozen endpoints, broken connections, TLS errors and endpoint syntax.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    process::Stdio,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use test_support::{
    certs::{CertificateSpec, TestCa, VALID},
    process::{Process, free_addr},
    server::Server,
};

use crate::harness::{check_session, command, eventually, run, run_as_etcdctl};

/// HTTP/2 frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;

/// What a relay does with a frame from the server.
enum Action {
    Forward,
    Discard,
    Disconnect,
    ForwardAndDisconnect,
}

/// Starts a relay to `server`, and returns its endpoint. `decide` gets each frame's type and
/// payload.
fn relay(server: &Server, decide: impl Fn(u8, &[u8]) -> Action + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind(free_addr()).unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let (target, decide) = (server.endpoint(), Arc::new(decide));
    thread::spawn(move || {
        for mut near in listener.incoming().map_while(Result::ok) {
            let Ok(mut far) = TcpStream::connect(&target) else { return };
            let (mut from, mut to) = (near.try_clone().unwrap(), far.try_clone().unwrap());
            thread::spawn(move || std::io::copy(&mut from, &mut to));
            let decide = Arc::clone(&decide);
            thread::spawn(move || {
                while let Some(frame) = read_frame(&mut far) {
                    let action = decide(frame[3], &frame[9..]);
                    if matches!(action, Action::Forward | Action::ForwardAndDisconnect) {
                        _ = near.write_all(&frame);
                    }
                    if matches!(action, Action::Disconnect | Action::ForwardAndDisconnect) {
                        break;
                    }
                }
                _ = near.shutdown(Shutdown::Write);
            });
        }
    });
    endpoint
}

fn read_frame(stream: &mut TcpStream) -> Option<Vec<u8>> {
    let mut frame = vec![0; 9];
    stream.read_exact(&mut frame).ok()?;
    frame.resize(9 + u32::from_be_bytes([0, frame[0], frame[1], frame[2]]) as usize, 0);
    stream.read_exact(&mut frame[9..]).ok()?;
    Some(frame)
}

/// Returns the revision of the last write.
fn revision(server: &Server) -> i64 {
    let json = run(server, &["get", "k", "-w", "json"]).stdout;
    serde_json::from_str::<serde_json::Value>(&json).unwrap()["header"]["revision"]
        .as_i64()
        .unwrap()
}

#[test]
fn a_frozen_endpoint_is_skipped() {
    let server = Server::start(&[]);
    // As with a paused process, the kernel accepts connections and nothing responds.
    let frozen = TcpListener::bind(free_addr()).unwrap();
    let endpoints = format!("--endpoints={},{}", frozen.local_addr().unwrap(), server.endpoint());
    let granted = run(&server, &["lease", "grant", "600"]).stdout;
    let lease = granted.split(' ').nth(1).unwrap();
    for args in [
        &["put", "k", "v"][..],
        &["get", "k"],
        &["member", "list"],
        &["lease", "keep-alive", "--once", lease],
        &["lock", "job", "true"],
    ] {
        // Waiting for the frozen endpoint to time out would fail the command.
        let output = run(&server, &[&[&endpoints, "--dial-timeout=1h"], args].concat());
        assert_eq!((output.status, output.stderr.as_str()), (0, ""), "{args:?}");
    }
    let output =
        run(&server, &[&endpoints, "--dial-timeout=1h", "watch", "k", "--rev=1", "--", "false"]);
    assert_eq!(output.stdout, "PUT\nk\nv\n");
}

#[test]
fn a_read_moves_on_from_an_endpoint_that_freezes_after_connecting() {
    let server = Server::start(&[]);
    run(&server, &["put", "k", "v"]);
    let silent = relay(&server, |kind, _| match kind {
        DATA | HEADERS => Action::Discard,
        _ => Action::Forward,
    });
    let endpoints = format!("--endpoints={silent},{}", server.endpoint());
    assert_eq!(run(&server, &[&endpoints, "--command-timeout=30s", "get", "k"]).stdout, "k\nv\n");
}

#[test]
fn a_write_whose_response_is_lost_is_not_repeated() {
    let server = Server::start(&[]);
    let broken = || {
        relay(&server, |kind, _| if kind == HEADERS { Action::Disconnect } else { Action::Forward })
    };
    let before = revision(&server);
    let output =
        run(&server, &[&format!("--endpoints={},{}", broken(), broken()), "put", "k", "v"]);
    assert_eq!(output.status, 1);
    assert!(output.stderr.contains("may have been applied"), "{}", output.stderr);
    assert_eq!(revision(&server), before + 1);
}

#[test]
#[allow(clippy::disallowed_methods, reason = "the output of a test's own process")]
fn an_idle_watch_resumes_after_a_compaction() {
    /// The encoded watch ID -1, which marks the response to a progress request.
    const PROGRESS: &[u8] = b"\x10\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";
    let server = Server::start(&[]);
    for key in ["k", "other", "other", "other"] {
        run(&server, &["put", key, "1"]);
    }
    let ((arrived, arrivals), (release, released)) = (mpsc::channel(), mpsc::channel::<()>());
    let released = std::sync::Mutex::new(released);
    let endpoint = relay(&server, move |kind, payload| {
        if kind != DATA || !payload.ends_with(PROGRESS) {
            return Action::Forward;
        }
        _ = arrived.send(());
        _ = released.lock().unwrap().recv();
        Action::ForwardAndDisconnect
    });
    let path = server.dir().join("events");
    let mut watch = command(&server, &["--endpoints", &endpoint, "watch", "k", "--rev=1"]);
    watch.stdout(File::create(&path).unwrap()).stderr(Stdio::inherit());
    let _watch = Process::spawn(&mut watch);
    arrivals.recv_timeout(Duration::from_secs(60)).unwrap();
    assert_eq!(run(&server, &["compaction", "5"]).status, 0);
    drop(release);
    run(&server, &["put", "k", "2"]);
    eventually(|| match fs::read_to_string(&path).unwrap() {
        events if events == "PUT\nk\n1\nPUT\nk\n2\n" => Ok(()),
        events => Err(events),
    });
}

#[test]
fn endpoints_are_accepted_as_people_write_them() {
    let server = Server::start(&[]);
    let endpoint = server.endpoint();
    let port = endpoint.rsplit(':').next().unwrap();
    for written in [
        format!(":{port}"),
        format!("http://:{port}/"),
        format!("\"{endpoint}\""),
        format!("'127.0.0.1:1, http://{endpoint}'\r\n"),
        format!("[\"127.0.0.1:1\",\"{endpoint}\"]"),
    ] {
        for run in [run, run_as_etcdctl] {
            let output = run(&server, &["--endpoints", &written, "put", "k", "v"]);
            assert_eq!(output.stdout, "OK\n", "{written}: {}", output.stderr);
        }
    }
}

#[test]
fn connection_failures_are_reported_without_waiting() {
    let certificates = tempfile::tempdir().unwrap();
    let path = |name: &str| certificates.path().join(name).display().to_string();
    let (ca, other_ca) = (TestCa::new("ca"), TestCa::new("other"));
    ca.write_ca_pair(certificates.path(), "ca");
    other_ca.write_ca_pair(certificates.path(), "other");
    ca.sign(certificates.path(), "member", CertificateSpec { hosts: &["127.0.0.1"], ..VALID });
    let (plain, secure) = (free_addr(), free_addr());
    let mut server = Server::start(&[]);
    let urls = format!("http://{},http://{plain},https://{secure}", server.endpoint());
    server = server.with([
        &format!("--listen-client-urls={urls}"),
        &format!("--cert-file={}", path("member.crt")),
        &format!("--key-file={}", path("member.key")),
        &format!("--trusted-ca-file={}", path("ca.crt")),
        "--client-cert-auth",
    ]);
    server.restart();
    let trusted = format!("--cacert={}", path("ca.crt"));
    let pair = |name: &str| {
        let [cert, key] = ["crt", "key"].map(|suffix| path(&format!("{name}.{suffix}")));
        format!("{trusted} --cert={cert} --key={key}")
    };
    let options = format!("--endpoints={secure} {} get k", pair("member"));
    assert_eq!(run(&server, &options.split(' ').collect::<Vec<_>>()).status, 0);

    let localhost = format!("localhost:{}", secure.port());
    for (options, cause, advice) in [
        (format!("{secure} --cacert={}", path("other.crt")), "not trusted", "with --cacert"),
        (format!("{localhost} {trusted}"), "not valid for \"localhost\"", "certificate lists"),
        (format!("{secure} {trusted}"), "certificate required", "--cert and --key"),
        (format!("{secure} {}", pair("other")), "remote error: tls", "--cert and --key"),
        (format!("{secure}"), "expects TLS", "https://"),
        (format!("{plain} {trusted}"), "does not use TLS", "http://"),
        (format!("{secure} --cert={}", path("member.crt")), "--cert and --key", "together"),
        ("127.0.0.1:1".to_owned(), "refused", "server is running"),
    ] {
        let is_refused = cause == "refused";
        for command in ["get k", "put k v", "lease keep-alive 1", "watch k"] {
            // A watch waits for a server that is not running yet.
            if is_refused && command == "watch k" {
                continue;
            }
            let line =
                format!("--command-timeout=1h --dial-timeout=1h --endpoints {options} {command}");
            let output = run(&server, &line.split(' ').collect::<Vec<_>>());
            let is_explained = output.stderr.contains(cause) && output.stderr.contains(advice);
            assert!(output.status != 0 && is_explained, "{line}: {output:?}");
        }
    }

    // The advice names the options of the cluster that failed.
    let (ca, url) = (path("ca.crt"), format!("https://{secure}"));
    for (command, advice) in [
        (format!("migrate --from={url}"), "with --from-cacert"),
        (format!("migrate --from={url} --from-cacert={ca}"), "--from-cert and --from-key"),
        (format!("migrate-v2 --from={url} --from-cert={ca}"), "--from-cert and --from-key"),
        (format!("make-mirror {url} --dest-cacert={ca}"), "--dest-cert and --dest-key"),
    ] {
        let line = format!("--endpoints={plain} {command}");
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert!(output.status != 0 && output.stderr.contains(advice), "{line}: {output:?}");
    }

    // Keys behind a certificate are not copied to an open cluster.
    assert_eq!(run(&server, &["put", "/secret", "1"]).status, 0);
    let (open, from) = (Server::start(&[]), pair("member").replace("--", "--from-"));
    for command in ["migrate", "migrate-v2"] {
        let line = format!("{command} --from={url} {from}");
        let output = run(&open, &line.split(' ').collect::<Vec<_>>());
        assert!(output.status == 1 && output.stderr.contains("a certificate"), "{output:?}");
    }

    let line = format!("--command-timeout=1h --endpoints={secure} {trusted} get k");
    let output = run_as_etcdctl(&server, &line.split(' ').collect::<Vec<_>>());
    assert!(output.stderr.contains("certificate required"), "{}", output.stderr);
    assert!(output.stderr.ends_with("\nError: context deadline exceeded\n"), "{}", output.stderr);
}

#[test]
fn a_renewed_certificate_replaces_the_targets_of_symlinks() {
    let session = "\
$ callboard cert ca --dir real >/dev/null 2>&1; cp -r real old; cp -rs \"$PWD/real\" links
$ callboard cert ca --dir links --force >/dev/null 2>&1
$ diff -q links real; diff -q old real | wc -l
2
";
    check_session(&Server::start(&[]), session);
}

#[test]
fn an_unreachable_cluster_is_status_1() {
    let mut server = Server::start(&[]);
    server.kill();
    let migrate = format!("migrate-v2 --from={}", free_addr());
    for line in [
        "get k",
        "clients",
        "usage",
        "watchers /",
        "top --once",
        "lease list",
        "lease timetolive 1f",
        "lease keep-alive --once 1f",
        &migrate,
    ] {
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 1, "{line}: {output:?}");
    }
    let output = run_as_etcdctl(&server, &["lease", "list", "--command-timeout=100ms"]);
    assert_eq!(output.status, 2, "{output:?}");
}
