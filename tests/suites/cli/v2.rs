//! `ETCDCTL_API=2 etcdctl`. The expected output is that of etcdctl 3.5 against the same server.

use test_support::server::Server;

use crate::harness::{Output, command_as_etcdctl, output_of, start_cluster};

fn run(server: &Server, line: &str) -> Output {
    let args: Vec<&str> = line.split(' ').collect();
    output_of(command_as_etcdctl(server, &args).env("ETCDCTL_API", "2"), b"from a pipe\n")
}

/// Runs each line and compares the exit status and all output, standard output first.
fn check(server: &Server, cases: &[(&str, i32, &str)]) {
    for (line, status, expected) in cases {
        let output = run(server, line);
        let printed = format!("{}{}", output.stdout, output.stderr);
        assert_eq!((output.status, printed.as_str()), (*status, *expected), "{line}");
    }
}

#[test]
fn keys_are_written_read_and_removed() {
    let server = Server::start(&[]);
    check(
        &server,
        &[
            ("set /a 1", 0, "1\n"),
            ("get a", 0, "1\n"),
            (
                "-o extended get /a",
                0,
                "Key: /a\nCreated-Index: 2\nModified-Index: 2\nTTL: 0\nIndex: 2\n\n1\n",
            ),
            (
                "-output=json get /a",
                0,
                "{\"action\":\"get\",\"node\":{\"key\":\"/a\",\"value\":\"1\",\"nodes\":null,\
             \"createdIndex\":2,\"modifiedIndex\":2},\"prevNode\":null}\n",
            ),
            ("--output xml get /a", 0, "Unsupported output format: xml\n"),
            ("get /none", 4, "Error:  100: Key not found (/none) [2]\n"),
            ("get", 128, "Error:  key required\n"),
            ("set /a", 0, "from a pipe\n\n"),
            ("set /a -1", 0, "-1\n"),
            ("set /a 4 --swap-with-value x", 4, "Error:  101: Compare failed ([x != -1]) [4]\n"),
            ("mk /a 5", 4, "Error:  105: Key already exists (/a) [4]\n"),
            ("mk --in-order /q 6 --ttl 50", 0, "6\n"),
            ("mkdir /d", 0, ""),
            ("update /d 1", 4, "Error:  102: Not a file (/d) [6]\n"),
            ("get /d", 1, "/d: is a directory\n"),
            ("ls --sort -p -r", 0, "/a\n/d/\n/q/\n/q/00000000000000000005\n"),
            ("rm /a", 0, "PrevNode.Value: -1\n"),
            ("rmdir /q", 4, "Error:  108: Directory not empty (/q) [7]\n"),
            ("rm --recursive /q", 0, ""),
            ("member bogus", 3, "No help topic for 'bogus'\n"),
        ],
    );
    let backup = run(&server, "backup --data-dir x");
    assert_eq!((backup.status, backup.stdout.as_str()), (1, ""));
    assert!(backup.stderr.contains("callboard restore --help"), "{backup:?}");
    let usage = run(&server, "get --bogus /a");
    assert_eq!(
        (usage.status, usage.stderr.as_str()),
        (1, "flag provided but not defined: -bogus\n")
    );
    assert!(
        usage
            .stdout
            .starts_with("Incorrect Usage: flag provided but not defined: -bogus\n\nNAME:\n")
    );
}

#[test]
fn changes_are_printed_and_run_commands() {
    let server = Server::start(&[]);
    check(
        &server,
        &[
            ("set /w/a 1", 0, "1\n"),
            ("rm /w/a", 0, "PrevNode.Value: 1\n"),
            ("watch /w/a --after-index 1", 0, "1\n"),
            ("watch --recursive --after-index 2 /w", 0, "[delete] /w/a\nPrevNode.Value: 1\n"),
            ("set /w/b 5", 0, "5\n"),
        ],
    );
    // The key has only one change, because the commands for several changes run concurrently.
    let script = "echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCD_WATCH_MODIFIED_INDEX; \
                  kill -INT $PPID";
    let args = ["exec-watch", "--after-index=1", "/w/b", "--", "sh", "-c", script];
    let output = output_of(command_as_etcdctl(&server, &args).env("ETCDCTL_API", "2"), b"");
    assert_eq!((output.status, output.stdout.as_str()), (0, "set /w/b 5 4\n"));
}

#[test]
fn users_need_permissions_once_authentication_is_on() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    check(
        &server,
        &[
            ("user add root:secret", 0, "User root created\n"),
            ("user add ann:pass", 0, "User ann created\n"),
            ("role add reader", 0, "Role reader created\n"),
            ("role add reader", 1, "Role reader already exists\n"),
            (
                "role grant reader --path a/ --read",
                1,
                "Not canonical path; please use `--path=/a/`\n",
            ),
            ("role grant reader --path /a* --read", 0, "Role reader updated\n"),
            ("role get reader", 0, "Role: reader\nKV Read:\n\t/a*\nKV Write:\n"),
            ("user grant ann --roles reader", 0, "User ann updated\n"),
            (
                "user grant ann --roles reader",
                1,
                "auth: Granting duplicate role reader for user ann\n",
            ),
            ("user get ann", 0, "User: ann\nRoles:  reader\n"),
            ("user list", 0, "ann\nroot\n"),
            ("set /a 1", 0, "1\n"),
            ("auth enable", 0, "Authentication Enabled\n"),
            ("-u root:secret role revoke guest --path /* --rw", 0, "Role guest updated\n"),
            ("-u root:secret role get guest", 0, "Role: guest\nKV Read:\nKV Write:\n"),
            ("--username ann:pass get /a", 0, "1\n"),
            (
                "-u ann:pass set /a 2",
                4,
                "Error:  110: The request requires user authentication (Insufficient credentials) [0]\n",
            ),
            ("user list", 1, "Insufficient credentials\n"),
            ("-u root:secret auth disable", 0, "Authentication Disabled\n"),
        ],
    );
}

#[test]
fn members_are_listed_and_their_health_is_checked() {
    let [mut first, second] = start_cluster::<2>(&[]);
    let list = run(&second, "member list");
    assert_eq!((list.status, list.stdout.lines().count()), (0, 2));
    assert_eq!(list.stdout.matches("isLeader=true").count(), 1, "{}", list.stdout);
    let health = run(&second, "cluster-health");
    assert!(health.status == 0 && health.stdout.ends_with("\ncluster is healthy\n"), "{health:?}");
    check(
        &second,
        &[
            ("member add n3", 1, "Provide a name and a single member peerURL\n"),
            (
                "member add n3 n3:2380",
                1,
                "URL scheme must be http, https, unix, or unixs: n3:2380\n",
            ),
            (
                "member remove 1234",
                1,
                "Couldn't find a member in the cluster with an ID of 1234.\n",
            ),
        ],
    );
    first.kill();
    let health = run(&second, "cluster-health");
    assert_eq!(health.status, 5, "{health:?}");
    assert!(health.stdout.contains(": connect: connection refused\n"), "{health:?}");
    let url = format!("http://{}", first.endpoint());
    let line = format!("--debug --no-sync --endpoints {url} rm --with-value a&b /a");
    let expected = format!(
        "Cluster-Endpoints: {url}\n\
         cURL Command: curl -X DELETE {url}/v2/keys/a?prevValue=a%26b\n\
         Error:  dial tcp {}: connect: connection refused\n",
        first.endpoint()
    );
    check(&second, &[(&line, 4, &expected)]);
}
