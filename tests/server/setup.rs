//! `callboard setup` on the workstation, with members that run in place. `packaging/test` covers
//! `setup host`.

use std::{
    env, fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{self, Command},
};

use tempfile::TempDir;
use test_support::{
    clock::poll,
    process::{Process, WAIT},
    programs,
};

/// A working directory that is also the home directory. `$NET.N` is an unused loopback address.
struct Workstation(TempDir);

impl Workstation {
    fn new() -> Workstation {
        Workstation(tempfile::tempdir().unwrap())
    }

    fn command(&self, script: &str) -> Command {
        let binary = programs::callboard();
        let path = format!("{}:{}", binary.parent().unwrap().display(), env::var("PATH").unwrap());
        let net = format!("127.{}.{}", 128 + (process::id() >> 8) % 64, process::id() % 256);
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(&self.0).env_clear();
        command.env("PATH", path).env("HOME", self.0.path()).env("NET", net);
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
        Process::spawn_logged(&mut self.command(&script), self.0.path().join(format!("{name}.log")))
    }

    fn read(&self, path: &str) -> String {
        fs::read_to_string(self.0.path().join(path)).unwrap()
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
    station.ok("callboard setup client web --read /app/");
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
        let path = station.0.path().join(Path::new("my prod").join(file));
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
