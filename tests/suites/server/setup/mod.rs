//! `callboard setup` on the workstation, with members that run in place. `packaging/test` covers
//! the hosts.

mod applications;
mod backups;
mod denials;
mod deployments;
mod early_responses;
mod released;
mod rolling;
mod site;
mod watchers;

use std::{env, fs, os::unix::fs::PermissionsExt as _, path::Path, process::Command};

use callboard_common::tls::{ca, summary::CertificateSummary};
use tempfile::TempDir;
use test_support::{
    clock::poll,
    process::{Process, WAIT, free_addr},
    programs,
};

/// A working directory that is also the home directory. `$NET.N` is an unused loopback address.
struct Workstation {
    dir: TempDir,
    net: String,
}

impl Workstation {
    fn new() -> Workstation {
        // No other running test has this number.
        let [high, low] = free_addr().port().to_be_bytes();
        Workstation { dir: tempfile::tempdir().unwrap(), net: format!("127.{high}.{low}") }
    }

    fn command(&self, script: &str) -> Command {
        let binary = programs::callboard();
        let path = format!("{}:{}", binary.parent().unwrap().display(), env::var("PATH").unwrap());
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.dir).env_clear();
        command.env("PATH", path).env("HOME", self.dir.path()).env("NET", &self.net);
        command
    }

    /// Returns whether a shell script has succeeded, and both of its outputs.
    fn run(&self, script: &str) -> (bool, String) {
        let output = self.command(&format!("exec 2>&1; {script}")).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }

    #[track_caller]
    fn ok(&self, script: &str) -> String {
        let (is_success, output) = self.run(script);
        assert!(is_success, "{script}: {output}");
        output
    }

    #[track_caller]
    fn fails(&self, script: &str, reason: &str) {
        let (is_success, output) = self.run(script);
        assert!(!is_success && output.contains(reason), "{script}: {output}");
    }

    #[track_caller]
    fn eventually(&self, script: &str) {
        if poll(WAIT, || self.run(script).0.then_some(())).is_none() {
            self.ok(script);
        }
    }

    fn serve(&self, name: &str) -> Process {
        let script = format!("exec callboard serve --config-file prod/{name}/callboard.toml");
        Process::spawn_logged(
            &mut self.command(&script),
            self.dir.path().join(format!("{name}.log")),
        )
    }

    /// Returns the names and addresses in a member's certificate for the client port.
    fn hosts(&self, member: &str) -> Vec<String> {
        self.certificate(&format!("{member}/server.crt")).hosts
    }

    fn certificate(&self, file: &str) -> CertificateSummary {
        CertificateSummary::parse(&self.read(&format!("prod/{file}"))).unwrap()
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.path().join(path)).unwrap()
    }
}

/// Returns a command that succeeds if a request to a host gets this status.
fn status_is(status: u16, host: u8, path: &str, flags: &str) -> String {
    format!(
        "curl -sS -m 5 -o /dev/null -w '%{{http_code}}' --cacert prod/client-ca/ca.crt {flags} \
         https://$NET.{host}:2379{path} | grep -x {status}"
    )
}

#[test]
fn a_cluster_is_founded_used_extended_and_renewed() {
    let station = Workstation::new();
    let report = station.ok("callboard setup cluster n1=$NET.1 n2=$NET.2 --dir prod");
    assert!(!report.contains(station.read("prod/admin/password").trim()), "{report}");
    let mut members = vec![station.serve("n1"), station.serve("n2")];

    // The printed poll works, and a variable does not divert the command.
    let report =
        station.ok("ETCDCTL_ENDPOINTS=127.0.0.1:1 callboard setup client web --read \"/it's/\"");
    let poll = &report[report.find("curl").unwrap()..];
    assert!(station.ok(poll).contains(r#""keys":[]"#));
    station.ok("callboard put \"/it's/color\" green");
    assert!(station.ok(poll).contains(r#""value":"green""#));

    let password = "-u web:$(cat prod/users/web/password)";
    let certificate = "--cert prod/users/web/client.crt --key prod/users/web/client.key";
    let member = "--cert prod/n1/server.crt --key prod/n1/server.key";
    for (status, path, flags) in [
        (401, "/kv/it%27s/color", ""),
        (401, "/v2/keys/", ""),
        (200, "/ui/", ""),
        (200, "/kv/it%27s/color", password),
        (403, "/kv/other", password),
        (403, "/kv/it%27s/color", &format!("{certificate} -X PUT")),
        (403, "/kv/it%27s/color", member),
        (404, "/kv/other", "-u root:$(cat prod/admin/password)"),
    ] {
        station.ok(&status_is(status, 2, path, flags));
    }
    let peer =
        format!("curl -sS --cacert prod/peer-ca/ca.crt {certificate} https://$NET.1:2380/members");
    station.fails(&peer, "curl: (");

    let earlier = station.read("prod/users/web/password");
    station.ok("callboard setup client web --write /app/");
    station.ok("callboard setup client web --read /app/ | grep \"may read the keys that start with /it's/\"");
    assert_eq!(station.read("prod/users/web/password"), earlier);
    station.ok(&status_is(201, 1, "/kv/app/a", &format!("{certificate} -X PUT")));
    station.ok("callboard user add taken:pw");
    station.fails("callboard setup client taken --read /", "the user taken already exists");

    // A mistyped address does not stay in the context.
    let added = station.ok("callboard setup member n3=$NET.8");
    station.ok(&format!("callboard member remove {}", added.split(['(', ')']).nth(1).unwrap()));
    for _ in 0..2 {
        station.ok("callboard setup member n3=$NET.3");
        station.ok("callboard setup member r1=$NET.4 --replica");
    }
    station.ok("! callboard context show | grep -F $NET.8:");
    station.fails("callboard setup member n3=$NET.9", "has this name and another address");
    station.fails("callboard setup member n9=$NET.1", "has this address and another name");
    members.extend(["n3", "r1"].map(|name| station.serve(name)));
    station.eventually("callboard member list | grep ' n3, .*false$'");
    for host in [3, 4] {
        station.eventually(&status_is(200, host, "/kv/it%27s/color", password));
        station.ok(&status_is(401, host, "/kv/it%27s/color", ""));
    }
    assert_eq!(station.ok("callboard member list").lines().count(), 4);

    let files = ["n1/server.crt", "r1/peer.crt", "users/web/client.crt", "admin/client.crt"];
    let certificates = || files.map(|file| station.read(&format!("prod/{file}")));
    let earlier = certificates();
    station.ok("callboard setup renew");
    assert!(earlier.iter().zip(certificates()).all(|(earlier, new)| *earlier != new));
    members[0].terminate();
    members[0] = station.serve("n1");
    station.eventually(&status_is(200, 1, "/kv/it%27s/color", certificate));

    // As after the restore of a backup without users.
    station.ok("callboard auth disable");
    station.eventually(&status_is(403, 1, "/kv/it%27s/color", ""));
    for (status, path, flags) in [
        (403, "/v2/keys/", "--http1.1"),
        (200, "/livez", ""),
        (200, "/kv/it%27s/color", certificate),
    ] {
        station.ok(&status_is(status, 1, path, flags));
    }
    let anonymous =
        "HOME=/ callboard --endpoints https://$NET.1:2379 --cacert prod/client-ca/ca.crt get a";
    station.fails(anonymous, "a client certificate is required");
}

#[test]
fn the_files_are_valid_private_and_never_overwritten() {
    let station = Workstation::new();
    station.ok("umask 0; callboard setup cluster a=DB.example.com,b=[fd00::2] --dir 'my prod/'");
    for name in ["a", "b"] {
        let check =
            format!("callboard serve --check-config --config-file 'my prod/{name}/callboard.toml'");
        assert_eq!(station.ok(&check), "The configuration is valid.\n");
    }
    let secrets = ["", "peer-ca/ca.key", "admin/password", "a/root-password-hash", "a/peer.key"];
    for file in secrets {
        let path = station.dir.path().join(Path::new("my prod").join(file));
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{file}");
    }
    assert_eq!(station.ok("ls 'my prod/a' | grep key"), "peer.key\nserver.key\n");

    station.fails("callboard setup cluster a=a --dir 'my prod'", "is not empty");
    station.fails("callboard setup cluster a=a --dir 'x/my prod'", "belongs to another cluster");
    // A second cluster has another token, and does not become the target of commands.
    station.ok("callboard setup cluster a=db.example.com --dir test");
    assert!(station.ok("callboard context show").starts_with("# my prod\n"));
    let tokens = station.ok("grep -h token */a/callboard.toml | sort -u");
    assert_eq!(tokens.lines().count(), 2);
    for (flags, reason) in [
        ("guest --read /", "special meaning"),
        ("web --read ''", "the prefix is empty"),
        ("web --read '/app/*'", "not a wildcard"),
        ("web --read / --dir test/a", "--dir must name"),
        ("web", "--read"),
    ] {
        station.fails(&format!("callboard setup client {flags}"), reason);
    }
    station.fails("callboard setup host test", "name one member's directory");
}

#[test]
fn a_directory_of_the_previous_release_keeps_its_edits() {
    let station = Workstation::new();
    let previous = programs::previous_release().display().to_string();
    station.ok(&format!(
        "set -e; '{previous}' setup cluster n1=$NET.11 n2=$NET.12 --dir prod
        for n in 1 2; do
            printf '[mailbox]\\r\\nraft-node = 9000 # why\\r\\n' >> prod/n$n/callboard.toml
            callboard cert member --dir prod/client-ca --name n$n --host $NET.1$n,kv.example
            for e in crt key; do cp prod/client-ca/member-n$n.$e prod/n$n/server.$e; done
        done
        sed -i 's/^cors.*/max-connections = 900/' prod/n1/callboard.toml; cp -r prod/n1 prod/n1.old"
    ));
    // Hosts of that release must still accept the files.
    let config = station.read("prod/n1/callboard.toml");
    station.ok("callboard setup renew");
    assert_eq!(station.read("prod/n1/callboard.toml"), config);
    let tracked = station.ok("git init --quiet && git add prod && git ls-files");
    assert_eq!(tracked, "prod/.gitignore\nprod/cluster.toml\n");

    let _members = ["n1", "n2"].map(|name| station.serve(name));
    let report = station.ok("callboard setup member n3=$NET.13");
    assert!(report.contains("only for other members: cors, max-connections"), "{report}");
    station.ok("callboard setup client web --read /");
    assert!(station.read("prod/n3/callboard.toml").contains("raft-node = 9000"));
    assert!(["n1", "n3"].iter().all(|name| station.hosts(name).contains(&"kv.example".into())));

    station.ok("sed -i 's/9000/9001/; s/kv.example/lb.example/' prod/cluster.toml");
    station.ok("sed -i s/9000/9002/ prod/n2/callboard.toml");
    station.fails("callboard setup apply --no-ssh", "mailbox-raft-node has been changed both in");
    station.ok("sed -i s/9002/9001/ prod/n2/callboard.toml; callboard setup apply --no-ssh");
    assert!(station.read("prod/n1/callboard.toml").contains("raft-node = 9001 # why"));
    assert_eq!(station.hosts("n1")[..2], ["lb.example", "localhost"]);
    station.ok(&format!("'{previous}' serve --check-config --config-file prod/n1/callboard.toml"));
}

#[test]
fn files_that_do_not_fit_together_are_not_written() {
    let station = Workstation::new();
    station
        .ok("callboard setup cluster n1=$NET.21 n2=$NET.22 --days 90 --dir prod; cp -r prod good");
    station.ok("callboard setup cluster n1=$NET.21 --dir other");
    for (mistake, reason) in [
        ("cp other/client-ca/ca.key prod/client-ca", "does not match"),
        ("cp other/client-ca/ca.* prod/client-ca", "does not have the CA"),
        ("cp other/n1/peer-ca.crt prod/n2", "does not have the CA"),
        ("cp other/n1/server.* prod/n1", "is from another CA"),
        ("rm prod/n2/callboard.toml; mkdir prod/n2/callboard.toml", "cannot update prod/n2"),
        ("mkdir prod/n2/server.crt.new", "n2/server.crt"),
        ("sed -i '/^.options.$/a name = \"a\"' prod/cluster.toml", "name identifies a member"),
        (
            "sed -i \"/^.options.$/a listen-client-urls = 'https://$NET.21:1'\" prod/cluster.toml",
            "listen-client-urls identifies a member",
        ),
        ("sed -i '/^.options.$/a election-timeout = 1' prod/cluster.toml", "election-timeout"),
    ] {
        station.ok(&format!("{mistake}; cp -r prod before"));
        station.fails("callboard setup renew", reason);
        station.ok("diff -r before prod && rm -r before prod && cp -r good prod");
    }
    station.ok("cp other/admin/ca.crt prod/admin");
    station.ok("! callboard setup apply --no-ssh > report && ! grep scp report");
    station.ok("cp good/admin/ca.crt prod/admin");
    station.ok("callboard setup renew && callboard setup renew n2 --days 7");
    for (file, days) in [("n1/peer.crt", 90), ("admin/client.crt", 90), ("n2/server.crt", 7)] {
        let CertificateSummary { not_before, not_after, .. } = station.certificate(file);
        assert_eq!((not_after - not_before) / 86_400, days, "{file}");
    }
}

#[test]
fn renewals_keep_the_lifetime_and_a_short_one_is_healthy() {
    let station = Workstation::new();
    station
        .ok("callboard setup cluster n1=$NET.26 --dir prod && callboard setup renew n1 --days 7");
    let _member = station.serve("n1");
    station.ok("callboard setup client web --read / --days 30");
    station.eventually("callboard status");
    let days = || {
        ["n1/server.crt", "n1/peer.crt", "users/web/client.crt", "admin/client.crt"].map(|file| {
            let CertificateSummary { not_before, not_after, .. } = station.certificate(file);
            (not_after - not_before + 1) / 86_400
        })
    };
    let report = station.ok("callboard setup renew");
    assert!(report.contains("30 days in prod:\n  users: web\n"), "{report}");
    assert_eq!(days(), [7, 7, 30, 825]);
    station.ok(
        "sed -i '1a days = 90' prod/cluster.toml; rm prod/*/*/client.crt prod/admin/client.crt",
    );
    station.ok("callboard setup apply --no-ssh");
    assert_eq!(days(), [7, 7, 30, 90]);

    // Both follow cluster.toml again.
    station.ok("callboard setup renew n1 --days 90 && callboard setup revoke web --no-ssh");
    station.ok("sed -i 's/^days = 90/days = 60/' prod/cluster.toml");
    station.ok("callboard setup client web --read / && callboard setup renew n1");
    assert_eq!(days(), [60, 60, 60, 90]);
}

#[test]
fn two_founders_start_a_cluster_only_once() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.31 n2=$NET.32 n3=$NET.33 --dir prod");
    let members = ["n1", "n2"].map(|name| station.serve(name));
    station.eventually("grep 'ready to serve' n1.log && grep 'ready to serve' n2.log");
    drop(members);
    station.ok("rm -r n?.etcd n?.log");
    let _members = ["n1", "n2"].map(|name| station.serve(name));
    station.eventually("grep 'needs all of them' n1.log && grep 'needs all of them' n2.log");
}

#[test]
fn withdrawn_credentials_stay_invalid() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.41 --dir prod");
    let _member = station.serve("n1");
    let logins = |user: &str, dir: &str| {
        [
            format!("--cert {dir}/client.crt --key {dir}/client.key"),
            format!("-u {user}:$(cat {dir}/password)"),
        ]
        .map(|flags| status_is(404, 41, "/kv/app/a", &flags))
    };
    let create = "callboard setup client web --read /app/";
    station.ok(create);
    for (user, dir, withdrawal) in [
        ("web", "users/web", "callboard user delete web"),
        ("web", "users/web", "callboard user delete web && rm -r prod/users/web"),
        ("web", "users/web", "callboard setup renew web && callboard setup revoke web --no-ssh"),
        ("root", "admin", "callboard setup revoke root --no-ssh"),
    ] {
        station.ok(&format!("rm -rf leaked; cp -r prod/{dir} leaked; {withdrawal} && {create}"));
        for (leaked, new) in logins(user, "leaked").iter().zip(logins(user, &format!("prod/{dir}")))
        {
            station.eventually(&format!("! {leaked}"));
            station.eventually(&new);
        }
    }
    // This is also what a restore leaves.
    station.ok("cp -r prod/users/web kept; callboard user delete web; callboard role delete web");
    station.fails(
        create,
        "--keep-credentials\n  to replace them, first run `callboard setup revoke web",
    );
    station.ok(&format!("diff -r kept prod/users/web && {create} --keep-credentials"));
    station.eventually(&logins("web", "kept").join(" && "));
    station.fails("callboard setup admin web", "an application's user");
    station.fails("callboard setup revoke n1 --no-ssh", "is a member of the cluster");
}

#[test]
fn revoke_withdraws_the_certificates_from_another_copy() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.45 --dir prod");
    let _member = station.serve("n1");
    let create = "callboard setup client web --read /app/ --dir prod";
    station.ok(create);
    let login = |dir: String| {
        status_is(404, 45, "/kv/app/a", &format!("--cert {dir}/client.crt --key {dir}/client.key"))
    };
    for (user, dir) in [("web", "users/web"), ("root", "admin")] {
        station
            .ok(&format!("rm -rf copy; cp -r prod copy; callboard setup renew {user} --dir copy"));
        station.ok(&login(format!("copy/{dir}")));
        station.ok(&format!("callboard setup revoke {user} --no-ssh --dir prod && {create}"));
        station.eventually(&login(format!("prod/{dir}")));
        station.eventually(&format!("! {}", login(format!("copy/{dir}"))));
    }
}

#[test]
fn apply_renews_an_expired_certificate() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.51 --dir prod");
    let [certificate, key] =
        ["crt", "key"].map(|it| station.read(&format!("prod/client-ca/ca.{it}")));
    let past = ca::Validity { now: 1_700_000_000, days: 30 };
    let ca = ca::CertificateAndKey { certificate, key };
    let expired = ca::issue_member(&ca, "member n1", &station.hosts("n1"), past).unwrap();
    fs::write(station.dir.path().join("prod/n1/server.crt"), expired.certificate).unwrap();
    fs::write(station.dir.path().join("prod/n1/server.key"), expired.key).unwrap();
    let (_member, peer) = (station.serve("n1"), station.certificate("n1/peer.crt"));
    station.ok("callboard setup apply --no-ssh");
    station.eventually("callboard put a b");
    assert_eq!(station.certificate("n1/peer.crt"), peer);
}

#[test]
fn the_users_of_the_old_ca_are_named_before_it_is_retired() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.61 --dir prod");
    let _member = station.serve("n1");
    station.ok("for user in late moved; do callboard setup client $user --read /app/; done");
    let replace = "callboard setup replace-ca client --no-ssh";
    station.ok(&format!("{replace} && {replace}"));
    let moved = "--cert prod/users/moved/client.crt --key prod/users/moved/client.key";
    station.eventually(&status_is(404, 61, "/kv/app/a", moved));
    let warning = "Warning: these users still log in with the old CA: late.";
    station.eventually(&format!("{replace} | grep -x '{warning}'"));
    station.fails(
        &format!("echo n | script -qec '{replace} --finish' /dev/null"),
        "nothing was changed",
    );
    assert!(station.ok(&format!("{replace} --finish")).starts_with(warning));
}

#[test]
fn a_host_with_an_unsupported_release_gets_no_request() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.73 --dir prod && mkdir bin host");
    let ssh = "#!/bin/sh\n[ \"$1\" = -G ] || PATH=$PWD/host:$PATH exec sh\n";
    let binary = "#!/bin/sh\necho \"$*\" >> calls\necho 'Callboard Version: 0.0.1'\n";
    fs::write(station.dir.path().join("bin/ssh"), ssh).unwrap();
    fs::write(station.dir.path().join("host/callboard"), binary).unwrap();
    let (is_success, report) =
        station.run("chmod +x bin/* host/*; PATH=$PWD/bin:$PATH callboard setup apply");
    assert!(!is_success && report.contains("the host has Callboard 0.0.1, and needs"), "{report}");
    assert!(report.contains("callboard setup apply --package"), "{report}");
    assert_eq!(station.read("calls"), "version\n");
}

#[test]
fn a_failure_of_ssh_is_shown_and_limited_in_time() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.71 n2=$NET.72 --dir prod");
    let ssh = "#!/bin/sh\necho \"$*\" >> calls\ncase $* in\n\
               -G*) echo connecttimeout 60; echo serveraliveinterval 0 ;;\n\
               *$NET.71*) echo Host key verification failed. >&2; exit 255 ;;\n\
               *) exec sleep 600 ;;\nesac\n";
    fs::write(station.dir.path().join("ssh"), ssh).unwrap();
    let (is_success, report) =
        station.run("chmod +x ssh; PATH=$PWD:$PATH callboard setup apply --wait 1s");
    assert!(!is_success && !report.contains("downtime"), "{report}");
    assert!(
        report.contains("Host key verification failed") && report.contains("no response within"),
        "{report}"
    );
    let calls = station.read("calls");
    assert!(
        !calls.contains("ConnectTimeout") && calls.matches("ServerAliveInterval").count() == 2,
        "{calls}"
    );
}
