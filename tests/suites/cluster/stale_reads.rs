//! A member without a leader serves its own copy to clients that accept that, and tells them its age.

use std::{fs, process::Stdio, thread, time::Duration};

use test_support::{
    clock::poll,
    cluster::{Cluster, SETTLE, has_started},
    grpc::Grpc,
    http::{Request, Response, StreamingResponse},
    process::Process,
    programs,
    server::Server,
};
use tokio::time::Instant;

/// The Basic credentials `web:pw`.
const WEB: &str = "Basic d2ViOnB3";

/// Starts a cluster in which the user `web` may use `/app/` and `/services/`.
fn start() -> Cluster {
    let cluster = Cluster::start(3, &["--bcrypt-cost=4"]);
    for line in [
        "put /app/a old",
        "put /app/b old",
        "put /services/db/1 10.0.0.1:80",
        "user add root:pw",
        "user grant-role root root",
        "user add web:pw",
        "role add web",
        "role grant-permission web readwrite /app/ --prefix",
        "role grant-permission web readwrite /services/ --prefix",
        "user grant-role web web",
        "auth enable",
    ] {
        let output = cluster.command(&[0], &line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
    }
    (0..3).for_each(|n| assert_eq!(get(&cluster[n], "/kv/app/a").text(), "old"));
    cluster
}

fn request(target: &str) -> Request {
    Request::new("GET", target).header("Authorization", WEB)
}

fn get(member: &Server, target: &str) -> Response {
    member.client().timeout(SETTLE).send(&request(target)).unwrap()
}

fn get_if_changed(member: &Server, target: &str, tag: &str) -> Response {
    member.client().send(&request(target).header("If-None-Match", tag)).unwrap()
}

#[track_caller]
fn age_of(response: &Response) -> Duration {
    let seconds = response.header("Callboard-Stale").unwrap_or_else(|| panic!("{response:?}"));
    Duration::from_secs(seconds.parse().unwrap())
}

fn events(member: &Server, query: &str) -> StreamingResponse {
    let request = request(&format!("/kv/app/?prefix{query}")).header("Accept", "text/event-stream");
    let stream = StreamingResponse::open(member.client_addr(), &request, SETTLE).unwrap();
    assert_eq!(stream.head.status, 200);
    stream
}

/// Returns the name of the next event, or `end`.
fn next_event(stream: &mut StreamingResponse) -> String {
    let lines = std::iter::from_fn(|| stream.next_line(SETTLE).unwrap());
    let name = lines.take(30).find_map(|line| Some(line.strip_prefix(b"event: ")?.to_vec()));
    name.map_or("end".to_owned(), |name| String::from_utf8(name).unwrap())
}

fn spawn(member: &Server, line: &str) -> Process {
    let mut command = programs::callboard_command();
    command.args(["--user=web:pw", "--endpoints", &member.endpoint()]).args(line.split(' '));
    Process::spawn_piped(command.current_dir(member.dir()).stderr(Stdio::piped()))
}

#[test]
fn a_member_that_is_cut_off_serves_its_copy_within_the_bound() {
    let cluster = start();
    let (l, f) = (cluster.leader(), (cluster.leader() + 1) % 3);
    let (leader, lone) = (&cluster[l], &cluster[f]);
    assert_eq!(get(lone, "/kv/app/a?max_stale=1h").header("Callboard-Stale"), None);
    let (mut unbounded, mut bounded) = (events(lone, ""), events(lone, "&max_stale=7s"));
    let cut_at = Instant::now();
    cluster.isolate(f);
    let write = Request::new("PUT", "/kv/app/a").header("Authorization", WEB).body("new");
    assert_eq!(leader.client().send(&write).unwrap().status(), 200);
    let deregister = Request::new("DELETE", "/kv/services/db/1").header("Authorization", WEB);
    assert_eq!(leader.client().send(&deregister).unwrap().status(), 204);
    let outdated_at = Instant::now();

    // A waiting poll learns of it before its timeout.
    let woken = get(lone, "/kv/app/?prefix&wait&timeout=20s&max_stale=1h");
    assert_eq!((woken.status(), woken.header("Connection")), (204, Some("close")));
    assert!(age_of(&woken) < Duration::from_secs(20));
    assert_eq!([&mut unbounded, &mut bounded].map(next_event), ["stale", "stale"]);
    for target in [
        "/kv/app/a?ttl",
        "/kv/app/a?serializable",
        "/kv/app/?prefix&limit=1",
        "/kv/app/?folders",
        "/kv/app/?prefix&keys_only&contains=a",
        "/kv/app/?prefix&wait&since=1&limit=9",
        "/services/db?",
        "/services?serializable",
    ] {
        let age_min = outdated_at.elapsed();
        let served = get(lone, &format!("{target}&max_stale=1h"));
        assert_eq!(served.status(), 200, "{target}");
        let age_max = cut_at.elapsed() + Duration::from_secs(10);
        assert!((age_min..age_max).contains(&age_of(&served)), "{target}: {served:?}");
        let rejected = get(lone, &format!("{target}&max_stale=1s"));
        assert_eq!((rejected.status(), rejected.header("Connection")), (503, Some("close")));
    }
    assert!(get(lone, "/kv/app/?prefix&limit=1&max_stale=1h").text().contains("&max_stale=3600"));
    assert_eq!(get(lone, "/kv/app/?prefix&rev=5&max_stale=1h").status(), 503);
    check_permissions(lone);
    check_that_polls_wait(leader, lone);
    check_http2(lone);

    assert_eq!(next_event(&mut bounded), "end");
    for (query, second) in [("&list", "put"), ("&list&max_stale=1s", "end")] {
        let mut stream = events(lone, query);
        assert_eq!([(); 2].map(|()| next_event(&mut stream)), ["stale", second]);
    }

    let run = |members: &[usize], bound| {
        let line = ["--user=web:pw", "run", "/app/", bound, "--", "/usr/bin/printenv", "A"];
        String::from_utf8(cluster.command(members, &line).stdout).unwrap()
    };
    assert_eq!(run(&[f], "--max-stale=1h"), "old\n");
    assert_eq!(run(&[f, l], "--max-stale=1h"), "new\n", "a current member is preferred");
    let cache = lone.dir().join("cache");
    let cached = |member, user| {
        let cache = format!("--cache={}", cache.display());
        let line = [user, "run", "/app/", "--max-stale=1h", &cache, "--", "/bin/true"];
        cluster.command(&[member], &line).status.success()
    };
    assert!(!cached(l, "--user=web:wrong"));
    assert!(!cached(f, "--user=web:pw"), "after a denial, a stale member grants no access");
    assert!(cached(l, "--user=web:pw") && cached(f, "--user=web:pw"));
    fs::write(lone.dir().join("in"), "{{ key('/app/a') }}").unwrap();
    let rendered = || fs::read_to_string(lone.dir().join("out")).unwrap();
    spawn(lone, "render in - --max-stale=1s").wait_for_line("no data within --max-stale");
    let render = spawn(lone, "render in out --max-stale=1h");
    let watch = spawn(lone, "watch /app/a --rev=1 --max-stale=1h");
    render.wait_for_line("the data is stale");
    render.wait_for_line("wrote out");
    assert_eq!(rendered(), "old");
    watch.wait_for_line("old");

    cluster.links.heal();
    assert_eq!([(); 2].map(|()| next_event(&mut unbounded)), ["put", "current"]);
    let current = get(lone, "/kv/app/a?serializable&max_stale=1s");
    assert_eq!((current.text().as_str(), current.header("Callboard-Stale")), ("new", None));
    render.wait_for_line("the data is current again");
    render.wait_for_line("wrote out");
    assert_eq!(rendered(), "new");
    watch.wait_for_line("new");
}

fn check_permissions(lone: &Server) {
    for query in ["max_stale=1h", "wait&max_stale=1h"] {
        assert_eq!(get(lone, &format!("/kv/other?{query}")).status(), 403);
        let anonymous = Request::new("GET", &format!("/kv/app/a?{query}"));
        assert_eq!(lone.client().send(&anonymous).unwrap().status(), 401);
        let wrong = anonymous.header("Authorization", "Basic d2ViOnh4");
        assert_eq!(lone.client().send(&wrong).unwrap().status(), 401);
    }
}

/// A poll waits if the client has the member's copy, or a newer one.
fn check_that_polls_wait(leader: &Server, lone: &Server) {
    thread::scope(|scope| {
        for (source, target) in [leader, lone].into_iter().flat_map(|source| {
            ["/kv/services/?prefix", "/kv/app/a?", "/services/db?"].map(|target| (source, target))
        }) {
            scope.spawn(move || {
                let target = format!("{target}&wait&timeout=1&max_stale=1h");
                let known = get_if_changed(source, &target, "\"0\"");
                let started = Instant::now();
                let by_tag = get_if_changed(lone, &target, known.header("ETag").unwrap());
                assert_eq!((by_tag.status(), by_tag.header("ETag")), (304, known.header("ETag")));
                let since = known.header("Callboard-Revision");
                let by_revision = get(lone, &format!("{target}&since={}", since.unwrap()));
                assert_eq!(by_revision.status(), 204, "{target}");
                assert_eq!(by_revision.header("Callboard-Revision"), since);
                assert!(started.elapsed() >= Duration::from_secs(2));
                assert!(age_of(&by_revision) > age_of(&by_tag));
            });
        }
    });
}

/// `no leader` ends an HTTP/2 connection, but only after its other streams.
fn check_http2(lone: &Server) {
    let mut connection = Grpc::connect(lone.client_addr());
    let headers = [("authorization", WEB), ("content-type", "text/plain")];
    let calls = ["/kv/app/a?wait&timeout=1&max_stale=1h", "/kv/app/a"]
        .map(|target| connection.request(http::Method::GET, &headers, target, true).unwrap());
    assert_eq!(calls.map(|call| call.http_response().0), [204, 503]);
    assert!(connection.wait_closed().is_none());
}

#[test]
fn the_age_includes_the_time_before_a_restart() {
    // Two of four members are no quorum.
    let mut cluster = Cluster::start(4, &[]);
    let records = [0, 1].map(|n| cluster[n].data_dir().join("member/peers/freshness"));
    let is_recorded = || records.iter().all(|path| fs::metadata(path).is_ok_and(|it| it.len() > 0));
    poll(SETTLE, || is_recorded().then_some(())).unwrap();
    cluster.put(0, "/app/a", "old");
    cluster.member(0).terminate();
    let stopped_at = Instant::now();
    cluster.put(1, "/app/a", "new");
    cluster.member(1).terminate();
    (2..4).for_each(|n| cluster.member(n).kill());
    (0..2).for_each(|n| cluster.member(n).spawn());
    for n in 0..2 {
        cluster.eventually(n, |client| client.get("/kv/a?serializable").ok().filter(has_started));
    }
    let age_min = stopped_at.elapsed();
    let served = cluster.client(0).get("/kv/app/a?max_stale=1h").unwrap();
    assert_eq!(served.text(), "old");
    assert!(age_of(&served) >= age_min);
    assert_eq!(cluster.client(0).get("/kv/app/a?max_stale=2s").unwrap().status(), 503);
    for endpoints in [[0, 1, 2], [1, 0, 2]] {
        let line = ["run", "/app/", "--max-stale=1h", "--", "/usr/bin/printenv", "A"];
        assert_eq!(cluster.command(&endpoints, &line).stdout, b"new\n", "the newest copy is used");
    }
}
