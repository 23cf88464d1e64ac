//! `run`, `render` and passwords, as an application uses them on a member from `setup`.

use std::fs;

use test_support::{
    clock::poll,
    cluster::Cluster,
    process::{Process, WAIT},
};

use super::{Workstation, status_is};

const PASSWORD: &str = "--user app:$(cat prod/users/app/password)";
const CERTIFICATE: &str = "--cert prod/users/app/client.crt --key prod/users/app/client.key";

/// Starts a member with the user `app`. The script `./app` runs a command without credentials.
fn start(host: u8) -> (Workstation, Process) {
    let station = Workstation::new();
    station.ok(&format!("callboard setup cluster n1=$NET.{host} --dir prod"));
    let member = station.serve("n1");
    station.eventually("callboard put /app/color green");
    station.ok(
        "callboard setup client app --write /app/ --read /services/web/ --read /services/_drained/",
    );
    let script = format!(
        "export CALLBOARD_ENDPOINTS=https://$NET.{host}:2379 CALLBOARD_CACERT=prod/users/app/ca.crt\n\
         HOME=$HOME/empty exec callboard \"$@\""
    );
    write(&station, "app", &script);
    station.ok("chmod +x app");
    write(
        &station,
        "app.j2",
        "{{ key('/app/color') }}{{ key('/app/size', '') }}{{ service('web') }}",
    );
    (station, member)
}

fn write(station: &Workstation, file: &str, text: &str) {
    fs::write(station.dir.path().join(file), text).unwrap();
}

fn spawn(station: &Workstation, log: &str, script: &str) -> Process {
    let mut command = station.command(&format!("exec {script}"));
    Process::spawn_logged(&mut command, station.dir.path().join(log)).terminate_on_drop()
}

#[track_caller]
fn wait_for(process: &Process, text: &str) {
    assert!(poll(WAIT, || process.log().find(text)).is_some(), "{text}: {}", process.log());
}

fn run_cached(flags: &str) -> String {
    format!("./app run /app/ --max-stale 1h --cache c/run {flags} -- printenv COLOR")
}

#[test]
fn commands_start_from_their_own_cache_and_catch_up() {
    let (station, mut member) = start(21);
    let run = run_cached(CERTIFICATE);
    let render = format!("./app render app.j2 out --max-stale 1h --cache c/render {PASSWORD}");
    station.ok(&format!("umask 0; {run} && chmod 644 c/run && {run} && {render} --once && rm out"));
    assert_eq!(station.ok("stat -c %a c c/*"), "700\n600\n600\n");
    station.ok("! grep -F -f prod/users/app/password c/render");
    assert!(station.ok(&run.replace("c/run", "app.j2")).contains("not a cache file"));
    station.ok("callboard put /app/color blue");
    member.kill();

    let output = station.ok(&format!("cp c/run before && {run} && cmp c/run before"));
    assert!(output.contains("using the cache") && output.ends_with("green\n"), "{output}");
    let with = |flags: &str| run_cached(&format!("{CERTIFICATE} {flags}"));
    for (script, reason) in [
        (run.replace("run /app/", "run /app/db/"), "does not have /app/db/"),
        (run.replace("users/app", "admin"), "another user"),
        (with("--user root:x"), "another user"),
        (with("--endpoints https://$NET.21:1"), "other endpoints"),
        (run.replace("1h", "1ms"), "exceeds --max-stale"),
        (run.replace("--max-stale 1h", ""), "--max-stale"),
        (format!("echo >> before; {}", run.replace("c/run", "before")), "corrupt"),
        (format!("chmod 666 before; {}", run.replace("c/run", "before")), "can write"),
    ] {
        station.fails(&script, reason);
    }
    // Kubernetes makes a volume writable for the pod's group, and CA files are replaced.
    station.ok("chmod 660 c/run; cat prod/n1/peer-ca.crt >> prod/users/app/ca.crt");
    assert!(station.ok(&run).ends_with("green\n"));

    let restarting = with("--restart").replace("printenv COLOR", "sh -c 'echo $COLOR; sleep 600'");
    let (run, render) = (spawn(&station, "1", &restarting), spawn(&station, "2", &render));
    wait_for(&run, "green");
    station.eventually("grep green out");
    let _member = station.serve("n1");
    wait_for(&render, "no longer using the cache");
    wait_for(&run, "blue");
    station.eventually("grep blue out && callboard put /app/color violet");
    wait_for(&run, "violet");
    station.eventually("grep violet out && grep violet c/run && grep violet c/render");
}

#[test]
fn the_age_of_a_cache_includes_that_of_a_stale_member() {
    let (station, mut members) = (Workstation::new(), Cluster::start(2, &[]).into_members());
    let callboard = format!("callboard --endpoints {}", members[0].endpoint());
    station.ok(&format!("{callboard} put /app/color green && {callboard} get /app/color"));
    members[1].kill();
    let age = || {
        let response = members[0].client().get("/kv/app/color?max_stale=1h").ok()?;
        response.header("Callboard-Stale")?.parse::<u64>().ok()
    };
    poll(WAIT, || age().filter(|seconds| *seconds > 5)).unwrap();
    let run = run_cached("").replace("./app", &callboard);
    station.eventually(&run);
    members[0].kill();
    station.fails(&run.replace("1h", "5s"), "exceeds --max-stale");
    station.ok(&run);
}

#[test]
fn a_stale_member_does_not_take_a_command_back_behind_its_cache() {
    let (station, mut cluster) = (Workstation::new(), Cluster::start(1, &[]));
    cluster.put(0, "/app/color", "green");
    let r = cluster.start_replica(0, &[]);
    cluster.isolate(r);
    cluster.put(0, "/app/color", "blue");
    let callboard =
        format!("callboard --endpoints {},{}", cluster[0].endpoint(), cluster[r].endpoint());
    let run = run_cached("").replace("./app", &callboard);
    station.eventually(&format!("{run} | grep blue"));
    cluster[0].kill();
    station.eventually(&format!("{} | grep green", run.replace("c/run", "c/other")));
    assert!(station.ok(&run).ends_with("blue\n"));
}

#[test]
fn a_cache_is_renewed_until_access_is_denied() {
    let (station, mut member) = start(22);
    station.ok(&run_cached(PASSWORD));
    station.fails(&run_cached("--user app:wrong"), "emptied the cache");

    let render = format!("./app render app.j2 out --max-stale 5s --cache c/render {CERTIFICATE}");
    let quiet = spawn(&station, "1", &render);
    station.eventually("cp c/render before");
    station.eventually("! cmp c/render before");
    drop(quiet);

    let render = spawn(&station, "2", &render.replace("5s", "1h").replace("out", "second"));
    wait_for(&render, "wrote");
    station.ok(&run_cached(CERTIFICATE));
    station.ok("callboard user revoke-role app app");
    wait_for(&render, "emptied the cache");
    station.fails(&run_cached(CERTIFICATE), "permission denied");
    member.kill();
    station.fails(&run_cached(CERTIFICATE), "cannot use the cache");
    assert_eq!(station.ok("cat c/*"), "");
}

#[test]
fn a_revoked_certificate_removes_the_cache_but_other_tls_failures_are_outages() {
    let (station, mut member) = start(23);
    // `setup revoke` also deletes the user, so only its revocation list is kept.
    member.kill();
    station.ok("mkdir saved; cp -a prod n1.etcd saved/");
    member = station.serve("n1");
    station.eventually("callboard get /app/color");
    station.ok("callboard setup revoke app --no-ssh && cp prod/n1/client.crl revoked.crl");
    member.kill();
    station.ok("rm -r prod n1.etcd; cp -a saved/* .");
    member = station.serve("n1");
    station.eventually("callboard get /app/color");

    let render = format!("./app render app.j2 out --max-stale 1h --cache c/render {CERTIFICATE}");
    let render = spawn(&station, "1", &render);
    station.eventually("test -e c/render");
    let run = run_cached(CERTIFICATE);
    station.ok(&run);
    let uses_cache = |script: &str| {
        let output = station.ok(script);
        assert!(output.contains("using the cache") && output.ends_with("green\n"), "{output}");
    };
    // The client cannot verify the member.
    uses_cache(&run_cached(&format!("{CERTIFICATE} --cacert prod/n1/peer-ca.crt")));

    // The member cannot verify the client.
    member.kill();
    station.ok("cd prod/n1; cp peer-ca.crt client-ca.crt; sed -i /client-crl/d callboard.toml");
    member = station.serve("n1");
    station.eventually(&format!("./app get /app/color {CERTIFICATE} 2>&1 | grep 'remote error'"));
    uses_cache(&run);
    station.ok("test -e c/render");

    member.kill();
    station.ok("cp saved/prod/n1/* prod/n1/; cp revoked.crl prod/n1/client.crl");
    let _member = station.serve("n1");
    wait_for(&render, "emptied the cache");
    station.fails(&run, "emptied the cache");
}

#[test]
fn a_process_counts_as_one_watcher() {
    let (station, _member) = start(24);
    let _renders =
        ["1", "2"].map(|it| spawn(&station, it, &format!("callboard render app.j2 out{it}")));
    station.eventually("callboard watchers /app/ | grep '^4 watchers'");
    let wait = "callboard watchers /app/ --wait-for 2 --at-least";
    assert!(station.ok(&format!("{wait} 2")).contains("sent to 2 watchers"));
    station.fails(&format!("{wait} 3 --timeout 1s"), "found 2 watchers");
}

#[test]
fn a_drain_does_not_break_a_loop_over_all_services() {
    let (station, _member) = start(25);
    station.ok("for key in web/a web/b api/a; do callboard put /services/$key 10.0.0.1:80; done");
    station.ok(
        "callboard services drain web a && callboard put /services/_drained/instances/api/a ''",
    );
    for names in ["services()", "folder('/services')", "folder('/services/').keys()"] {
        let template = "{% for it in NAMES %}{{ it }}={{ service(it) | length }} {% endfor %}\
                        {{ folder('/services/')._drained | length }}{{ service('_drained') }}";
        write(&station, "all.j2", &template.replace("NAMES", names));
        let drains = if names == "services()" { "" } else { "_drained=0 " };
        assert_eq!(
            station.ok("callboard render all.j2 -"),
            format!("{drains}api=0 web=1 1[]"),
            "{names}"
        );
    }
}

#[test]
fn a_password_is_enough_for_a_shared_lease() {
    let (station, _member) = start(26);
    for (status, path, flags) in [
        (200, "/v3/lease/grant", r#"-d '{"ID":7,"TTL":600}'"#),
        (201, "/kv/app/a?lease=7", "-X PUT -d x"),
        (200, "/v3/lease/keepalive", r#"-d '{"ID":7}'"#),
        (401, "/v3/lease/revoke", r#"-d '{"ID":7}' -u app:wrong"#),
        (403, "/v3/lease/revoke", r#"-d '{"ID":7}' -H 'Origin: https://a.example'"#),
        (200, "/v3/lease/revoke", r#"-d '{"ID":7}'"#),
        (404, "/kv/app/a", ""),
        (403, "/v3/kv/put", r#"-d '{"key":"eA=="}'"#),
        (403, "/v3/auth/user/list", "-d {}"),
    ] {
        station.ok(&status_is(status, 26, path, &format!("{PASSWORD} {flags}")));
    }
}
