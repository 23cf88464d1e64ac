//! The template language of `render`, and how it writes files and reloads services.

use std::fs;

use test_support::{programs::require_namespaces, server::Server};

use crate::{
    harness::{eventually, output_of, restore_from, run, run_with_input},
    running::{self, wrapped},
};

fn start_server() -> Server {
    let server = Server::start(&[]);
    let keys = r#"{debug: "false", on: "Yes\n", hosts: "a,b", motto: 'say "hi"', active: /app/blue,
                   blue: {port: "80\n", items: x}, list: [1, 2]}"#;
    assert_eq!(run_with_input(&server, &["import", "/app/", "-"], keys).status, 0);
    server
}

#[test]
fn everyday_jinja_works() {
    let server = start_server();
    fs::write(server.dir().join("part.j2"), "\u{feff}{{ key('/app/hosts') }}").unwrap();
    for (template, expected) in [
        ("{{ 'on' if key('/app/debug') | bool else 'off' }}", "off"),
        ("{{ 'on' if key('/app/on') | bool else 'off' }}", "on"),
        ("{{ 'on' if key('/none', false) | bool else 'off' }}", "off"),
        ("{{ key('/app/motto') | tojson }}", r#""say \"hi\"""#),
        ("{{ key('/app/motto') | urlencode }}", "say%20%22hi%22"),
        ("{{ key('/app/hosts').split(',')[1] }}", "b"),
        ("{{ folder('/app/').get('port', 80) }}", "80"),
        (
            "{% for name, _ in folder('/app/blue').items() %}[{{ name }}]{% endfor %}",
            "[items][port]",
        ),
        ("{% for n in key('/app/list') | from_json %}{{ n }}{% break %}{% endfor %}", "1"),
        ("{% include 'part.j2' %}", "a,b"),
        ("{{ key(key('/app/active') ~ '/port') | int + 1 }}", "81"),
        ("{{ keys(key('/app/active')) | length }}", "2"),
        ("{{ key('/none', default='a') }}{{ env('UNSET', 'b') }}", "ab"),
        ("{{ 'ok' if key('/none', none) is none and env('UNSET', none) is none }}", "ok"),
        ("{{ 'ok' if key('/none', default=none) is none }}", "ok"),
        ("  {% if true %}a{% endif %}\nb", "ab"),
        ("  {%+ if true %}a{% endif +%}\nb", "  a\nb"),
    ] {
        let output = run_with_input(&server, &["render", "-", "-"], template);
        assert_eq!((&*output.stdout, &*output.stderr), (expected, ""), "{template}");
    }
}

#[test]
fn errors_name_their_cause() {
    let server = start_server();
    fs::write(server.dir().join("part.j2"), "\n{{ typo }}").unwrap();
    for (template, message) in [
        ("{{ folder('/app/').blue.prot }}", "prot` is undefined"),
        ("{{ typo | tojson }}", "`typo` is undefined; correct the name"),
        ("{{ {'a': [typo]} | tojson }}", "`typo` is undefined"),
        ("{{ key('/none', typo) }}", "there is no key /none"),
        ("{{ key('/none', 1, 2) }}", "too many arguments"),
        ("{{ keys(typo) }}", "`typo` is undefined"),
        ("{{ key('/app/hosts') | int }}", "\"a,b\" is not a number"),
        ("{{ typo | urlencode }}", "`typo` is undefined"),
        ("{{ typo | bool }}", "`typo` is undefined"),
        ("{{ key('/app/hosts') | bool }}", "not \"a,b\""),
        ("{% include 'part.j2' %}", "part.j2, line 2: `typo` is undefined"),
        ("{% include '../part.j2' %}", "outside the template's directory"),
        ("{{ key(“/app/on”) }}", "a typographic quote"),
    ] {
        let output = run_with_input(&server, &["render", "-", "-"], template);
        assert!(output.status == 3 && output.stderr.contains(message), "{template}: {output:?}");
    }
}

#[test]
fn a_key_that_is_named_by_another_key_is_watched() {
    let server = start_server();
    fs::write(server.dir().join("app.j2"), "port {{ key(key('/app/active') ~ '/port') }}\n")
        .unwrap();
    let running = running::start(&server, &["render", "app.j2", "out", "--reload=cat out"]);
    running.wait_for_line("port 80");
    run(&server, &["put", "/app/active", "/app/green"]);
    running.wait_for_line("there is no key /app/green/port");
    run(&server, &["put", "/app/green/port", "81"]);
    running.wait_for_line("port 81");
}

#[test]
fn a_failed_reload_is_retried() {
    let server = start_server();
    let path = |name| server.dir().join(name);
    fs::write(path("app.j2"), "{{ key('/app/debug') }}").unwrap();
    let args = ["render", "app.j2", "out", "--reload=cat ready"];
    let once = || run(&server, &[&args[..], &["--once"]].concat());
    assert_eq!([once().status, once().status], [1, 1]);

    let running = running::start(&server, &args);
    running.wait_for_line("--reload failed");
    fs::write(path("ready"), "reloaded\n").unwrap();
    running.wait_for_line("reloaded");
    eventually(|| path(".out.reload-pending").metadata().err().ok_or("still pending"));
    drop(running);
    let unchanged = once();
    assert_eq!((unchanged.status, &*unchanged.stdout), (0, ""));
}

#[test]
fn a_failed_write_is_retried() {
    let server = start_server();
    let path = |name| server.dir().join(name);
    fs::write(path("app.j2"), "value {{ key('/app/debug') }}\n").unwrap();
    fs::create_dir(path("etc")).unwrap();
    let running = running::start(&server, &["render", "app.j2", "etc/out", "--reload=cat etc/out"]);
    running.wait_for_line("value false");
    fs::rename(path("etc"), path("away")).unwrap();
    fs::write(path("etc"), "").unwrap();
    run(&server, &["put", "/app/debug", "true"]);
    running.wait_for_line("etc/out: ");
    fs::remove_file(path("etc")).unwrap();
    fs::rename(path("away"), path("etc")).unwrap();
    running.wait_for_line("value true");
}

#[test]
fn commands_with_credentials_outlast_enabling_authentication() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    assert_eq!(run(&server, &["user", "add", "root:root"]).status, 0);
    assert_eq!(run(&server, &["put", "/a", "old"]).status, 0);
    fs::write(server.dir().join("app.j2"), "{{ key('/a') }}\n").unwrap();
    let commands =
        [&["render", "app.j2", "out", "--reload=cat out"][..], &["watch", "/a", "--rev=1"]]
            .map(|args| running::start(&server, &[&["--user=root:root"], args].concat()));
    for running in &commands {
        running.wait_for_line("old");
    }
    assert_eq!(run(&server, &["auth", "enable"]).status, 0);
    assert_eq!(run(&server, &["--user=root:root", "put", "/a", "new"]).status, 0);
    for running in &commands {
        running.wait_for_line("new");
    }
}

#[test]
fn hanging_commands_are_stopped_and_retried() {
    let server = start_server();
    fs::write(server.dir().join("app.j2"), "value {{ key('/app/debug') }}\n").unwrap();
    let hang_once = |name| format!("! rm {name} 2>/dev/null || sleep 100; cat");
    let check = format!("--check={} >/dev/null", hang_once("check"));
    let reload = format!("--reload={} out", hang_once("reload"));
    let running =
        running::start(&server, &["render", "app.j2", "out", &check, &reload, "--exec-timeout=2s"]);
    running.wait_for_line("value false");
    for name in ["check", "reload"] {
        fs::write(server.dir().join(name), "").unwrap();
        run(&server, &["put", "/app/debug", name]);
        running.wait_for_line(&format!("--{name} failed: timed out after 2s"));
        running.wait_for_line(&format!("value {name}"));
    }
}

#[test]
fn service_follows_registrations_and_drains() {
    let server = Server::start(&[]);
    let template = "[{% for it in service('web', tag=['v2']) %} {{ it.id }}={{ it.address }} \
                    {{ it.weight }} {{ it.meta.zone }}{% endfor %}]\n";
    fs::write(server.dir().join("app.j2"), template).unwrap();
    let running = running::start(&server, &["render", "app.j2", "out", "--reload=cat out"]);
    running.wait_for_line("[]");
    run(&server, &["put", "/services/web/invalid", "?"]);
    run(&server, &["put", "/services/web/old", "10.0.0.1:80"]);
    let value = r#"{"host":"::1","port":80,"weight":3,"tags":["V2"],"meta":{"zone":"eu"}}"#;
    run(&server, &["put", "/services/web/a", value]);
    running.wait_for_line("[ a=[::1]:80 3 eu]");
    run(&server, &["services", "drain", "--host=::1"]);
    running.wait_for_line("[]");
}

#[test]
fn drains_need_only_the_permissions_for_their_service() {
    let server = Server::start(&["--bcrypt-cost=4"]);
    let succeed = |user: &str, command: &str| {
        let line = format!("--user={user}:{user} {command}");
        let output = run(&server, &line.split(' ').collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{command}: {output:?}");
    };
    for command in [
        "put /services/web/a 10.0.0.1:80",
        "user add root:root",
        "user add ann:ann",
        "role add web",
        "role grant-permission web readwrite /services/web/ --prefix",
        "user grant-role ann web",
        "auth enable",
        "services drain web a",
    ] {
        succeed("root", command);
    }
    fs::write(server.dir().join("app.j2"), "count {{ service('web') | length }}\n").unwrap();
    let args = ["--user=ann:ann", "render", "app.j2", "out", "--reload=cat out"];
    for denied in
        [&["--user=ann:ann", "render", "app.j2", "-"][..], &["--user=ann:ann", "services", "web"]]
    {
        let output = run(&server, denied);
        assert!(output.status != 0 && output.stderr.contains("/services/_drained/"), "{output:?}");
    }
    fs::write(server.dir().join("all.j2"), "{{ service('web', all=true) | length }}").unwrap();
    assert_eq!(run(&server, &["--user=ann:ann", "render", "all.j2", "-"]).stdout, "1");
    for permission in
        ["readwrite /services/_drained/instances/web/", "read /services/_drained/hosts/"]
    {
        succeed("root", &format!("role grant-permission web {permission} --prefix"));
    }
    let running = running::start(&server, &args);
    running.wait_for_line("count 0");
    succeed("ann", "services resume web a");
    running.wait_for_line("count 1");
}

#[test]
fn a_watch_logs_in_again_if_the_token_of_the_read_has_expired() {
    let server = Server::start(&["--bcrypt-cost=4", "--auth-token-ttl=1"]);
    for args in [&["user", "add", "root:root"][..], &["auth", "enable"]] {
        assert_eq!(run(&server, args).status, 0);
    }
    fs::write(server.dir().join("app.j2"), "value {{ key('/a', 'none') }}\n").unwrap();
    let args = ["--user=root:root", "render", "app.j2", "out", "--reload=sleep 2; cat out"];
    let running = running::start(&server, &args);
    running.wait_for_line("value none");
    eventually(|| {
        let output = run(&server, &["--user=root:root", "put", "/a", "new"]);
        if output.status == 0 { Ok(()) } else { Err(output) }
    });
    running.wait_for_line("value new");
}

#[test]
fn commands_read_their_keys_again_after_a_restore() {
    let mut server = start_server();
    fs::write(server.dir().join("app.j2"), "value {{ key('/app/debug') }}\n").unwrap();
    run(&server, &["put", "/env/debug", "false"]);
    let register = running::start(&server, &["register", "web", "10.0.0.1:80", "--ttl=10m"]);
    register.wait_for_line(": registered");
    assert_eq!(run(&server, &["snapshot", "save", "good.db"]).status, 0);
    let program = ["sh", "-c", "echo value $DEBUG; exec sleep 100"];
    let followers = [
        &["render", "app.j2", "out", "--reload=cat out"][..],
        &[&["run", "--restart", "/env/", "--"][..], &program].concat(),
    ]
    .map(|args| running::start(&server, args));
    let set = |server: &Server, value| {
        for key in ["/app/debug", "/env/debug"] {
            assert_eq!(run(server, &["put", key, value]).status, 0);
        }
    };
    let wait_for = |line| followers.iter().for_each(|running| _ = running.wait_for_line(line));
    wait_for("value false");
    (0..3).for_each(|_| set(&server, "bad"));
    wait_for("value bad");
    run(&server, &["del", "--prefix", "/services/"]);
    register.wait_for_line(": registered");

    restore_from(&mut server, "good.db");
    run(&server, &["del", "--prefix", "/services/"]);
    register.wait_for_line(": registered");
    wait_for("value false");
    set(&server, "newer");
    wait_for("value newer");
}

#[test]
fn a_mounted_file_is_written_in_place() {
    require_namespaces(&["-Urpfm"]);
    let server = start_server();
    let path = |name| server.dir().join(name);
    fs::write(path("app.j2"), "{{ key('/app/debug') }}").unwrap();
    fs::create_dir(path("etc")).unwrap();
    fs::write(path("etc/app.conf"), "").unwrap();
    for mode in ["rw", "ro"] {
        for check in ["", "--check 'grep -q false'"] {
            fs::write(path("host.conf"), "a longer old text").unwrap();
            let script = format!(
                "mount --bind -o {mode} etc etc && mount --bind host.conf etc/app.conf && \
                 \"$BIN\" render app.j2 etc/app.conf --once {check}"
            );
            let output =
                output_of(&mut wrapped(&server, &["unshare", "-Urm", "sh", "-c"], &script), b"");
            assert_eq!(output.status, 0, "{script}: {output:?}");
            assert_eq!(fs::read_to_string(path("host.conf")).unwrap(), "false");
            assert_eq!(fs::read_dir(path("etc")).unwrap().count(), 1);
        }
    }
}

#[test]
fn render_remains_a_watcher_during_its_reload() {
    let server = start_server();
    fs::write(server.dir().join("t.j2"), "{{ key('/app/hosts') }}").unwrap();
    let reload = "--reload=cat out; echo; until test -e done; do sleep 0.1; done";
    let render = running::start(&server, &["render", "t.j2", "out", reload, "--exec-timeout=0"]);
    render.wait_for_line("a,b");
    let put = run(&server, &["put", "/app/hosts", "c,d", "--wait-for-watchers", "--at-least=1"]);
    assert_eq!(put.status, 0, "{put:?}");
    fs::write(server.dir().join("done"), "").unwrap();
    render.wait_for_line("c,d");
}
