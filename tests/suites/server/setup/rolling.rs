//! Five slow-starting servers behind HAProxy take turns with `--rolling-lock`, on a cluster from `setup`.

use std::collections::{BTreeMap, BTreeSet};

use test_support::{
    clock::poll,
    process::{Process, WAIT},
    programs::require,
};

use super::site::Site;

const SERVERS: [u8; 5] = [84, 85, 86, 87, 88];

/// Starts the server of the host `$1`. A bad color first kills the job in `job.pid`, if there is one,
/// which therefore cannot see the rejection.
const START: &str = r#"echo "start $1 $COLOR" >> journal
if [ "$COLOR" = bad ] && [ -e job.pid ]; then kill -KILL "$(cat job.pid)"; rm job.pid; fi
sleep 1
[ "$COLOR" != bad ] || exit 9
exec python3 -I -S server.py "$1"
"#;

/// The journal has `up` only while the server listens. With the color `sick`, it responds with errors.
const SERVER: &str = r#"import os, signal, socket, sys
host, color = sys.argv[1], os.environ["COLOR"]
def record(event):
    with open("journal", "a") as journal:
        journal.write(f"{event} {host} {color}\n")
def stop(*_):
    record("down")
    os._exit(0)
signal.signal(signal.SIGTERM, stop)
listener = socket.create_server((os.environ["NET"] + "." + host, 8080))
record("up")
while True:
    with listener.accept()[0] as client:
        try:
            if client.recv(1000):
                client.sendall(f"HTTP/1.0 {500 if color == 'sick' else 200} X\r\nContent-Length: {len(color)}\r\n\r\n{color}".encode())
        except ConnectionError:
            pass
"#;

const HAPROXY: &str = r#"defaults
    mode http
    timeout connect 20s
    timeout client 20s
    timeout server 20s
    timeout check 20s
    retries 5
    retry-on all-retryable-errors
    option redispatch 1
    option httpchk
listen web
    bind "${NET}.89:8080"
    default-server check inter 500ms rise 1
"#;

/// Prints the body or the error of each request.
const CLIENT: &str = r#"import http.client, os, time
while True:
    try:
        connection = http.client.HTTPConnection(os.environ["NET"] + ".89", 8080)
        connection.request("GET", "/")
        response = connection.getresponse()
        print(response.read().decode() if response.status == 200 else response.status, flush=True)
    except Exception as error:
        print(repr(error), flush=True)
    time.sleep(0.05)
"#;

const DEPLOY: &str = "callboard apply app.yaml /app/ --applied-by all --revert-on-failure";

fn run_command(host: u8) -> String {
    format!(
        "callboard run /app/ --restart --watcher web-{host} --min-uptime 3s \
         --ready http://$NET.{host}:8080/ --ready-timeout 8s --rolling-lock /locks/web -- sh start.sh {host}"
    )
}

/// Starts the job, after `prelude`, and waits until the first server restarts for it.
fn deploy(site: &Site, color: &str, prelude: &str) -> Process {
    site.write("app.yaml", &format!("color: {color}"));
    let before = starts(site, color).len();
    site.station.ok("rm -f deploy.log");
    let job = site.spawn("deploy.log", &format!("{prelude}\n{}", site.as_user("deploy", DEPLOY)));
    poll(WAIT, || (starts(site, color).len() > before).then_some(())).expect("a restart");
    job
}

/// Returns the exit status and the output of a job.
fn verdict(mut job: Process) -> (Option<i32>, String) {
    (poll(5 * WAIT, || job.exited()).expect("a verdict").code(), job.log())
}

/// Returns the journal's lines as event, host and color.
fn journal(site: &Site) -> Vec<[String; 3]> {
    let words = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>().try_into();
    site.station.read("journal").lines().map(|line| words(line).unwrap()).collect()
}

/// Returns the host of each start with this color.
fn starts(site: &Site, color: &str) -> Vec<String> {
    let starts = journal(site).into_iter().filter(|line| line[0] == "start" && line[2] == color);
    starts.map(|[_, host, _]| host).collect()
}

/// Waits until all servers have confirmed the keys and left the queue, and checks what they serve.
#[track_caller]
fn expect_color(site: &Site, color: &str) {
    let list = site.as_user("deploy", "callboard watchers /app/");
    site.station.eventually(&format!("{list} | grep 'Named: 5 applied'"));
    site.station.eventually("callboard get /locks/ --prefix -w json | grep -v kvs");
    for host in SERVERS {
        site.station.eventually(&format!("curl -sS -m 5 $NET.{host}:8080 | grep -x {color}"));
    }
}

#[test]
fn four_of_five_servers_serve_through_good_and_bad_changes_and_failovers() {
    let mut site = Site::start(81);
    let backends = SERVERS.map(|host| format!("    server web-{host} \"${{NET}}.{host}:8080\"\n"));
    site.write("haproxy.cfg", &format!("{HAPROXY}{}", backends.concat()));
    site.write("start.sh", START);
    site.write("server.py", SERVER);
    site.write("client.py", CLIENT);
    site.write("app.yaml", "color: green");
    site.station.ok(&site.as_user("deploy", "callboard apply app.yaml /app/"));
    let run = |site: &Site, host: u8| site.as_user("web", &run_command(host));
    site.station.fails(&run(&site, SERVERS[0]), "read and write the prefix /locks/web/");
    site.station.ok("callboard setup client web --write /locks/web/");
    let _servers = SERVERS.map(|host| site.spawn(&format!("web-{host}.log"), &run(&site, host)));
    expect_color(&site, "green");
    let haproxy = format!("exec {} -db -f haproxy.cfg", require("haproxy").display());
    let _haproxy = site.spawn("haproxy.log", &haproxy);
    site.station.eventually("curl -sS -m 5 $NET.89:8080 | grep -x green");
    let mut client = site.spawn("client.log", "exec python3 -I -S client.py");
    site.station.eventually("grep -x green client.log");

    let job = deploy(&site, "blue", "");
    let leader = site.kill_leader();
    let (status, output) = verdict(job);
    assert!(status == Some(0) && output.contains("applied by 5 watchers"), "{output}");
    assert!(output.contains("has the rolling lock"), "{output}");
    site.restart(leader);
    expect_color(&site, "blue");
    assert_eq!(starts(&site, "blue").len(), 5);

    let job = deploy(&site, "bad", "");
    let leader = site.kill_leader();
    let (status, output) = verdict(job);
    assert!(status == Some(1) && output.contains("reverted: revision"), "{output}");
    site.restart(leader);
    expect_color(&site, "blue");
    assert_eq!((starts(&site, "bad").len(), starts(&site, "blue").len()), (1, 6));

    let (status, output) = verdict(deploy(&site, "sick", ""));
    assert!(status == Some(1) && output.contains("500") && output.contains("reverted"), "{output}");
    expect_color(&site, "blue");
    assert_eq!((starts(&site, "sick").len(), starts(&site, "blue").len()), (1, 7));

    // The members revert this change, although it outlasts the lock's TTL and the leader.
    assert_eq!(verdict(deploy(&site, "bad", "echo $$ > job.pid")).0, None);
    let leader = site.kill_leader();
    site.station.eventually("callboard put /timer 1 --ttl 12");
    site.restart(leader);
    site.station.eventually("callboard get /timer -w json | grep -v kvs");
    site.station.eventually("callboard get /app/color | grep -x blue");
    expect_color(&site, "blue");
    assert_eq!((starts(&site, "bad").len(), starts(&site, "blue").len()), (2, 8));

    client.kill();
    let (responses, expected) = (client.log(), BTreeSet::from(["blue", "green"]));
    assert_eq!(responses.lines().collect::<BTreeSet<_>>(), expected);
    let mut is_up = BTreeMap::new();
    let lines = journal(&site);
    for [event, host, _] in &lines {
        is_up.insert(host, event == "up");
        let serving = is_up.values().filter(|&&is_up| is_up).count();
        assert!(event != "down" || serving >= 4, "{lines:?}");
    }
}
