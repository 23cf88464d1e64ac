//! A denial names the user, the keys and the missing permission, and nothing that is secret.

use super::Workstation;

const DENIED: &str = "etcdserver: permission denied";
const FILES: &str = "--cacert prod/users/web/ca.crt --cert prod/users/web/client.crt --key prod/users/web/client.key";

#[test]
fn denials_are_explained_on_kv_and_in_the_commands() {
    let station = Workstation::new();
    station.ok("callboard setup cluster n1=$NET.31 --dir prod");
    let _member = station.serve("n1");
    station.eventually("callboard put /app/color green");
    station.ok("callboard setup client web --read /app/ --write /own/");
    let granted = station.ok("callboard lease grant 600");
    let lease = granted.split(' ').nth(1).unwrap();
    station.ok(&format!("callboard put /hidden x --lease {lease}"));
    let lease_number = i64::from_str_radix(lease, 16).unwrap();

    let curl = |path: &str, flags: &str| {
        station.ok(&format!("curl -sS -m 20 {FILES} {flags} https://$NET.31:2379'{path}'"))
    };
    let (long, events) = ("k".repeat(256), "-H 'Accept: text/event-stream'");
    for (path, flags, missing) in [
        ("/kv/app", "", "read permission for the key /app"),
        ("/kv/app?prefix", "", "read permission for the prefix /app"),
        ("/kv?prefix", "", "read permission for all keys"),
        ("/kv/db/?folders", "", "read permission for the prefix /db/"),
        ("/kv/db/?prefix&history", "", "read permission for the prefix /db/"),
        ("/kv/db/?prefix&wait&tag=0", "", "read permission for the prefix /db/"),
        ("/kv/db/?prefix", events, "read permission for the prefix /db/"),
        ("/kv/app/color", "-X PUT", "write permission for the key /app/color"),
        ("/kv/db", "-X PUT", "write permission for the key /db"),
        ("/kv/app/color?ttl=9", "-X PUT", "write permission for the key /app/color"),
        ("/kv/app/?prefix", "-X DELETE", "write permission for the prefix /app/"),
        ("/kv/?prefix", r#"-X PATCH -d '{"own/a":1,"z":2}'"#, "write permission for the key /z"),
        ("/kv/%1B%0A%FF", "", "read permission for the key /%1B%0A%FF"),
        (&format!("/kv?key={long}k"), "", &format!("read permission for the key {long}...")),
        (
            &format!("/kv/own/a?lease={lease_number}"),
            "-X PUT",
            "write permission for a key attached to the lease",
        ),
    ] {
        assert_eq!(curl(path, flags), format!("{DENIED}\nuser web lacks {missing}\n"), "{path}");
    }
    let gateway = curl("/v3/kv/range", r#"-d '{"key":"eA=="}'"#);
    assert!(gateway.contains(&format!("\"{DENIED}\"")) && !gateway.contains("web"), "{gateway}");

    let run = |program: &str, arguments: &str| {
        let script = format!("HOME=empty {program} --endpoints $NET.31:2379 {FILES} {arguments}");
        let (is_success, output) = station.run(&script);
        assert!(!is_success && !output.contains("hidden"), "{arguments}: {output}");
        output
    };
    station.ok("echo '{{ key(\"/db\") }}' > db.j2; echo 'color: red' > app.yaml");
    for (arguments, missing) in [
        ("put /app/color red", "write permission for the key /app/color"),
        ("get a c", "read permission for the keys from a to c"),
        ("get a --from-key", "read permission for the keys from a on"),
        ("watch /db/", "read permission for the prefix /db/"),
        ("apply app.yaml /app/ --yes", "write permission for the key /app/color"),
        ("render db.j2 -", "read permission for the key /db"),
        ("run /db/ -- true", "read permission for the prefix /db/"),
        ("lock /app/lock true", "write permission for the key /app/lock/"),
        (&format!("lease timetolive {lease} --keys"), "read permission for a key attached to"),
        (&format!("lease keep-alive {lease}"), "write permission for a key attached to the lease"),
        ("lease list", "read permission for a key attached to a lease"),
        ("user list", "the role root"),
        ("clients", "the role root"),
        ("watchers /app/", "write permission for the prefix /app/"),
    ] {
        let output = run("callboard", arguments);
        let expected = format!("{DENIED}\n  user web lacks {missing}");
        assert!(output.contains(&expected), "{arguments}: {output}");
    }
    station.ok("ln -s $(command -v callboard) etcdctl");
    assert_eq!(run("./etcdctl", "put /app/color red"), format!("Error: {DENIED}\n"));

    station.ok("callboard user delete web");
    let unknown = "user web, named by the client certificate, does not exist";
    assert_eq!(curl("/kv/app/color", ""), format!("{DENIED}\n{unknown}\n"));
}
