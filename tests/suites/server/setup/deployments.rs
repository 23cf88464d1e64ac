//! A user without `root` deploys to nginx, a program and a poller on a cluster from `setup`.

use test_support::{clock::poll, process::WAIT, programs::require};

use super::site::Site;

const NGINX_TEMPLATE: &str = r#"daemon off;
pid nginx.pid;
events {}
http {
    access_log off;
    {% for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] %}
    {{ kind }}_temp_path temp;
    {% endfor %}
    client_max_body_size {{ key("/app/limit") }};
    server {
        listen {{ env("NET") }}.54:{{ key("/app/port") }};
        return 200 {{ key("/app/color") }};
    }
}
"#;

const PROGRAM: &str = r#"import os, socket
listener = socket.create_server((os.environ["NET"] + ".55", int(os.environ["PORT"])))
while True:
    with listener.accept()[0] as client:
        client.recv(1000)
        client.sendall(b"HTTP/1.0 200 OK\r\n\r\n" + os.environb[b"COLOR"])
"#;

const DEPLOY: &str =
    "callboard apply app.yaml /app/ --applied-by all --revert-on-failure --timeout 2m";

impl Site {
    /// Waits until all three watchers have confirmed the keys, and checks what they serve.
    #[track_caller]
    fn expect_color(&self, color: &str) {
        let list = self.as_user("deploy", "callboard watchers /app/");
        self.station.eventually(&format!("{list} | grep 'Named: 3 applied'"));
        for host in [54, 55] {
            self.station.eventually(&format!("curl -sS -m 5 $NET.{host}:8080 | grep -x {color}"));
        }
        let last = self.station.ok("grep /app/color poller.log | tail -n 1");
        assert_eq!(last, format!("put /app/color \"{color}\"\n"));
        assert_eq!(self.station.ok("callboard get /app/color --print-value-only").trim(), color);
    }

    /// Deploys a file, and kills the leader while nginx's check delays the verdict. Returns the exit
    /// status and the output.
    fn deploy_across_failover(&mut self, file: &str) -> (Option<i32>, String) {
        self.write("app.yaml", file);
        self.station.ok("touch hold; rm -f deploy.log");
        let mut deploy = self.spawn("deploy.log", &self.as_user("deploy", DEPLOY));
        self.station.eventually("grep written: deploy.log");
        assert!(deploy.exited().is_none(), "{}", deploy.log());
        let leader = self.kill_leader();
        self.station.ok("rm hold");
        let status = poll(5 * WAIT, || deploy.exited()).expect("a verdict");
        self.restart(leader);
        (status.code(), deploy.log())
    }
}

#[test]
fn good_changes_are_confirmed_and_bad_ones_reverted_also_across_a_failover() {
    let nginx = format!("{} -p $PWD -e stderr", require("nginx").display());
    let poller = std::path::absolute("examples/watch.py").unwrap();
    let mut site = Site::start(51);
    site.station.ok("callboard put /billing/rate 1");
    site.write("nginx.j2", NGINX_TEMPLATE);
    site.write("program.py", PROGRAM);
    site.write("app.yaml", "{color: green, port: 8080, limit: 1m}");
    site.station.ok(&site.as_user("deploy", "callboard apply app.yaml /app/"));
    let render = "callboard render nginx.j2 $PWD/nginx.conf";
    site.station.ok(&site.as_user("web", &format!("{render} --once")));
    let _nginx = site.spawn("nginx.log", &format!("exec {nginx} -c nginx.conf"));
    let render = format!(
        "{render} --watcher nginx --reload '{nginx} -c nginx.conf -s reload' \
         --check 'while test -e hold; do sleep 0.1; done; {nginx} -t -q -c'"
    );
    let run = "callboard run /app/ --restart --watcher program -- python3 program.py";
    let poll = format!("env CALLBOARD_WATCHER=poller {} {} /app/", poller.display(), site.urls);
    let _watchers = [("render.log", &*render), ("run.log", run), ("poller.log", &poll)]
        .map(|(log, command)| site.spawn(log, &site.as_user("web", command)));
    let other =
        "exec callboard run /billing/ --restart --watcher other --min-uptime 0 -- sleep 600";
    let _other = site.spawn("other.log", other);
    site.expect_color("green");

    // The user sees only the watchers of the folder that it may write.
    site.station.eventually("callboard watchers / | grep 'Named: 4 applied'");
    assert!(
        !site.station.ok(&site.as_user("deploy", "callboard watchers /app/")).contains("other")
    );
    for (user, command) in [
        ("deploy", "callboard watchers /"),
        ("deploy", "callboard put /billing/rate 2 --applied-by 1"),
        ("web", "callboard watchers /app/"),
    ] {
        site.station.fails(&site.as_user(user, command), "lacks write permission");
    }

    let deploy = site.as_user("deploy", DEPLOY);
    site.write("app.yaml", "{color: blue, port: 8080, limit: 1m}");
    assert!(site.station.ok(&deploy).contains("applied by 3 watchers"));
    site.expect_color("blue");
    // All three reject this change.
    site.write("app.yaml", "{color: red, port: http, limit: 1m}");
    site.station.fails(&deploy, "reverted: revision");
    site.expect_color("blue");

    let (status, output) = site.deploy_across_failover("{color: cyan, port: 8080, limit: 1m}");
    assert!(status == Some(0) && output.contains("applied by 3 watchers"), "{output}");
    site.expect_color("cyan");
    // Only nginx rejects this one, so the others have to go back.
    let (status, output) = site.deploy_across_failover("{color: red, port: 8080, limit: lots}");
    let parts = ["nginx (web): ", "\"client_max_body_size\" directive", "  reverted: "];
    assert!(status == Some(1) && parts.iter().all(|it| output.contains(it)), "{output}");
    site.expect_color("cyan");
}
