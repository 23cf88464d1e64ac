//! With TLS and authentication on, an operator can run the repair procedures in every degraded
//! state, with each kind of credentials.

use std::{fs, path::Path, process::Output, thread};

use serde_json::{Value, json};
use test_support::{
    certs::{self, CertificateSpec, TestCa, VALID},
    clock::poll,
    cluster::{Cluster, SETTLE},
    http::{Client, Request, Response},
    matrix::few_or_all,
    programs::callboard_command,
    server::{Server, initial_cluster},
};

/// `root:secret`
const BASIC: &str = "Basic cm9vdDpzZWNyZXQ=";

/// How the command-line client authenticates.
#[derive(Clone, Copy, Debug)]
enum Login {
    /// As `root` by password, with a certificate that names no user.
    Password,
    /// With the certificate of `root`.
    Certificate,
}

const LOGINS: [Login; 2] = [Login::Password, Login::Certificate];

/// A cluster that requires certificates on both ports, with the users `root` and `app`.
struct SecureCluster {
    /// Their clients have a certificate that names no user.
    members: Cluster,
    flags: Vec<String>,
    dir: tempfile::TempDir,
}

impl SecureCluster {
    fn start(size: usize, flags: &[&str]) -> SecureCluster {
        let dir = tempfile::Builder::new().prefix("callboard-test-").tempdir().unwrap();
        let authority = TestCa::new("ca");
        certs::write_file(dir.path(), "ca.crt", &authority.pem);
        for name in ["member", "root", "nobody"] {
            authority.sign(dir.path(), name, CertificateSpec { name, ..VALID });
        }
        fs::write(dir.path().join("jwt.key"), [b'k'; 32]).unwrap();
        let path = dir.path().display().to_string();
        let flags: Vec<_> = flags.iter().map(|flag| flag.replace("DIR", &path)).collect();
        let members = (0..size).map(|n| prepare_member(n, dir.path(), &flags));
        let cluster = SecureCluster { members: Cluster::founded_by(members).started(), flags, dir };
        for command in [
            "put /k v",
            "user add root:secret",
            "user add app:secret",
            "user grant-role root root",
            "auth enable",
        ] {
            cluster.run(0, Login::Certificate, command);
        }
        for n in 0..size {
            cluster.run(n, Login::Certificate, "get /k"); // waits until authentication is on there
        }
        cluster
    }

    /// Adds a member through the first of `existing`, starts it and returns its number.
    fn join(&mut self, existing: &[usize], options: &str) -> usize {
        let n = self.members.len();
        let member = prepare_member(n, self.dir.path(), &self.flags);
        let add = format!("member add n{n} --peer-urls={} {options}", member.peer_url());
        self.run(existing[0], Login::Password, &add);
        let initial = initial_cluster(existing.iter().map(|&n| &self.members[n]).chain([&member]));
        let flags = [&format!("--initial-cluster={initial}"), "--initial-cluster-state=existing"];
        self.members.spawn_added(member.with(flags))
    }

    fn try_run(&self, n: usize, login: Login, command: &str) -> Output {
        let (certificate, user) = match login {
            Login::Password => ("nobody", Some("--user=root:secret")),
            Login::Certificate => ("root", None),
        };
        callboard_command()
            .current_dir(self.dir.path())
            .env("XDG_CONFIG_HOME", self.dir.path())
            .arg(format!("--endpoints=https://{}", self.members.client(n).addr()))
            .args(["--cacert=ca.crt", "--command-timeout=20s"])
            .args([format!("--cert={certificate}.crt"), format!("--key={certificate}.key")])
            .args(user)
            .args(command.split_whitespace())
            .output()
            .unwrap()
    }

    /// Runs a client command at member `n` and returns its output. Panics if it fails.
    fn run(&self, n: usize, login: Login, command: &str) -> String {
        let output = self.try_run(n, login, command);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command} at n{n} by {login:?}: {error}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Reads the status of a member, and saves its snapshot with this consistency.
    fn inspect(&self, n: usize, consistency: &str) {
        for login in LOGINS {
            self.run(n, login, "endpoint status");
            self.run(n, login, &format!("snapshot save saved.db --consistency={consistency}"));
        }
    }

    fn call(&self, n: usize, token: &str, path: &str, body: &Value) -> Response {
        let request = Request::new("POST", path).header("Authorization", token);
        self.members.client(n).send(&request.body(body.to_string())).unwrap()
    }

    fn token(&self, n: usize, user: &str) -> Option<String> {
        let body = json!({"name": user, "password": "secret"});
        let response = self.call(n, "", "/v3/auth/authenticate", &body);
        let response: Value = serde_json::from_slice(&response.body).unwrap();
        response["token"].as_str().map(str::to_owned)
    }

    fn accepts(&self, n: usize, token: &str) -> bool {
        self.call(n, token, "/v3/maintenance/status", &json!({})).status() == 200
    }

    fn id(&self, n: usize) -> u64 {
        let status = self.run(n, Login::Certificate, "endpoint status -w json");
        let status: Value = serde_json::from_str(&status).unwrap();
        status[0]["Status"]["header"]["member_id"].as_u64().unwrap()
    }

    fn raise(&self, alarm: &str, member: u64) {
        let body = json!({"action": "ACTIVATE", "memberID": member.to_string(), "alarm": alarm});
        let response =
            self.call(0, &self.token(0, "root").unwrap(), "/v3/maintenance/alarm", &body);
        assert_eq!(response.status(), 200, "{}", response.text());
    }

    fn wait_for_probe(&self, n: usize, target: &str, status: u16) {
        let probe = || Client::new(self.members[n].client_addr()).get(target).ok();
        let reached = poll(SETTLE, || probe().filter(|response| response.status() == status));
        assert!(reached.is_some(), "{target} at n{n} never returned {status}");
    }
}

fn prepare_member(n: usize, dir: &Path, flags: &[String]) -> Server {
    let client = certs::client_tls_config(dir, "ca", Some("nobody"));
    let dir = dir.display();
    let tls_flags = ["", "peer-"].into_iter().flat_map(|port| {
        [
            format!("--{port}cert-file={dir}/member.crt"),
            format!("--{port}key-file={dir}/member.key"),
            format!("--{port}trusted-ca-file={dir}/ca.crt"),
            format!("--{port}client-cert-auth"),
        ]
    });
    let member = Server::named(&format!("n{n}")).with_https(client).with(tls_flags);
    member.with(["--bcrypt-cost=4", "--strict-reconfig-check=false"]).with(flags)
}

#[test]
fn root_can_disarm_every_alarm_even_after_a_restart() {
    for tokens in ["simple", "jwt,sign-method=HS256,priv-key=DIR/jwt.key"] {
        let mut cluster = SecureCluster::start(1, &[&format!("--auth-token={tokens}")]);
        let id = cluster.id(0);
        let rows = ["CORRUPT", "NOSPACE"].into_iter().flat_map(|a| LOGINS.map(|l| (a, l)));
        // The first and the last row have both alarms and both logins.
        for (alarm, login) in rows.step_by(few_or_all(3, 1)) {
            cluster.raise(alarm, id);
            cluster.members[0].kill();
            cluster.members[0].spawn();
            cluster.wait_for_probe(0, "/livez", 200);
            assert!(cluster.run(0, login, "alarm list").contains(alarm));
            assert!(!cluster.try_run(0, login, "put /k w").status.success(), "{alarm}");
            cluster.run(0, login, "member list");
            let saved = cluster.try_run(0, login, "snapshot save saved.db");
            assert_eq!(saved.status.success(), alarm != "CORRUPT", "{saved:?}");
            cluster.run(0, login, "snapshot save saved.db --allow-corrupt");
            cluster.run(0, login, "alarm disarm");
            cluster.run(0, login, "put /k w");
        }
    }
}

#[test]
fn root_can_replace_a_corrupt_member() {
    let mut cluster = SecureCluster::start(3, &[]);
    let id = cluster.id(2);
    cluster.raise("CORRUPT", id);
    for (n, status) in [(0, 200), (1, 200), (2, 503)] {
        // As in etcd, every member is unready, because all of them reject v3 writes.
        cluster.wait_for_probe(n, "/readyz/data_corruption", 503);
        // Without that check, a load balancer keeps exactly the members that serve reads.
        cluster.wait_for_probe(n, "/readyz?exclude=data_corruption", status);
        cluster.wait_for_probe(n, "/health?exclude=CORRUPT", status);
        cluster.wait_for_probe(n, "/health?exclude=CORRUPT&serializable=true", status);
        cluster.wait_for_probe(n, "/livez", 200);
    }
    cluster.inspect(0, "l");
    assert!(cluster.accepts(1, &cluster.token(0, "app").unwrap()), "every user can log in");
    let remove = Request::new("DELETE", &format!("/v2/members/{id:x}"));
    let removed = cluster.members.client(0).send(&remove.header("Authorization", BASIC));
    assert_eq!(removed.unwrap().status(), 204);
    cluster.wait_for_probe(0, "/readyz", 200); // the alarm is removed with its member

    let learner = cluster.join(&[0, 1], "--learner");
    cluster.wait_for_probe(learner, "/readyz?exclude=non_learner", 200);
    cluster.inspect(learner, "l");
    let promote = format!("member promote {:x}", cluster.id(learner));
    let promoted = || cluster.try_run(0, Login::Password, &promote).status.success().then_some(());
    poll(SETTLE, promoted).expect("the learner is promoted");
    cluster.wait_for_probe(learner, "/readyz", 200);
    cluster.run(learner, Login::Password, "put /k w");
}

#[test]
fn root_can_free_space_when_the_quota_is_exceeded() {
    let cluster = SecureCluster::start(1, &["--quota-backend-bytes=100000"]);
    let put = format!("put /large {}", "x".repeat(30_000));
    let accepted =
        (0..10).take_while(|_| cluster.try_run(0, Login::Password, &put).status.success());
    // The first revision is 1, and `/k` and the deletion make one each.
    let revision = accepted.count() + 3;
    assert!(cluster.run(0, Login::Password, "alarm list").contains("NOSPACE"));
    cluster.run(0, Login::Password, "del /large");
    cluster.run(0, Login::Password, &format!("compaction {revision}"));
    cluster.wait_for_probe(0, "/health", 200);
    cluster.run(0, Login::Password, &put);
}

#[test]
fn root_can_log_in_without_a_quorum() {
    let mut cluster = SecureCluster::start(3, &[]);
    cluster.members[1].kill();
    cluster.members[2].kill();
    cluster.inspect(0, "s");
    let read = cluster.run(0, Login::Password, "get /k --consistency=s --print-value-only");
    assert_eq!(read.trim(), "v");
    assert_eq!(cluster.token(0, "app"), None, "other users need the log");
    let wrong = json!({"name": "root", "password": "wrong"});
    let status = cluster.call(0, "", "/v3/auth/authenticate", &wrong).status();
    assert_eq!(status, 503, "the other members may have changed the password");

    // The token reaches the other members when the quorum returns.
    let token = cluster.token(0, "root").unwrap();
    cluster.members[1].spawn();
    cluster.wait_for_probe(1, "/readyz", 200);
    poll(SETTLE, || cluster.accepts(1, &token).then_some(())).expect("the token is replicated");
    let change = json!({"name": "root", "password": "another"});
    assert_eq!(cluster.call(0, &token, "/v3/auth/user/changepw", &change).status(), 200);
    assert!(!cluster.accepts(0, &token), "a change of the password revokes the token");
    let restore =
        Request::new("PUT", "/v2/auth/users/root").body(r#"{"user":"root","password":"secret"}"#);
    let restore = restore.header("Authorization", "Basic cm9vdDphbm90aGVy"); // root:another
    assert_eq!(cluster.members.client(0).send(&restore).unwrap().status(), 200);

    // The quorum is lost for good.
    cluster.members[1].kill();
    cluster.members[0].terminate();
    let own = format!("--initial-cluster=n0=https://{}", cluster.members[0].peer_addr());
    cluster.members[0].spawn_with(&[&own, "--force-new-cluster"]);
    cluster.wait_for_probe(0, "/readyz", 200);
    let added = cluster.join(&[0], "");
    cluster.wait_for_probe(added, "/readyz", 200);
    cluster.run(added, Login::Password, "put /k w");
}

#[test]
fn root_can_list_alarms_while_reads_are_at_their_limit() {
    let flags = ["--max-requests-reads=1", "--election-timeout=2000"];
    let mut cluster = SecureCluster::start(2, &flags);
    let token = cluster.token(0, "root").unwrap();
    // Without a quorum, a read keeps the only permit until it times out.
    cluster.members[1].kill();
    let metrics = cluster.members[0].client_addr();
    let metric = |line: &str| Client::new(metrics).get("/metrics").unwrap().text().contains(line);
    thread::scope(|scope| {
        scope.spawn(|| cluster.call(0, &token, "/v3/kv/range", &json!({"key": "L2s="})));
        let is_held = || metric("callboard_requests_under_way{class=\"reads\"} 1").then_some(());
        poll(SETTLE, is_held).expect("a read waits");
        for (path, body) in [
            ("/v3/maintenance/alarm", json!({})),
            ("/v3/cluster/member/list", json!({"linearizable": true})),
            ("/v3/auth/user/list", json!({})),
        ] {
            let (cluster, token) = (&cluster, &token);
            scope.spawn(move || {
                let response = cluster.call(0, token, path, &body);
                assert_eq!(
                    response.status(),
                    503,
                    "{path} waits for a quorum: {}",
                    response.text()
                );
            });
        }
    });
    assert!(metric("callboard_requests_refused_total{class=\"reads\"} 0"));
}
