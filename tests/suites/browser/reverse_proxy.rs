//! Tests the dashboard behind nginx, under a sub-path and with cookie-based sign-in.

use std::{net::SocketAddr, os::unix::process::CommandExt as _, process::Command};

use tempfile::TempDir;
use test_support::{
    certs::write_file,
    process::{Process, free_addr},
    programs::require,
    recipes::documented,
};

use super::{
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link, role, text},
};

/// `/login` sets the session cookie. The cookie `fail` makes the proxy respond by itself.
const CONFIGURATION: &str = r#"
daemon off; master_process off; pid nginx.pid; error_log stderr crit;
events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    server {
        listen LISTEN;
        default_type text/html;
        location /login {
            add_header Set-Cookie "session=valid; Path=/";
            return 302 /callboard/;
        }
        location /callboard/ {
            if ($cookie_session != valid) { return 302 /login; }
            if ($cookie_fail = 200) { return 200 "<html>Please sign in</html>"; }
            if ($cookie_fail = 403) { return 403; }
            if ($cookie_fail = 404) { return 404; }
            proxy_pass http://MEMBER/;
            proxy_http_version 1.1;
            proxy_set_header X-Forwarded-Host $http_host;
            proxy_set_header X-Forwarded-Prefix /callboard;
        }
    }
}"#;

/// A running nginx.
pub struct Nginx {
    _process: Process,
    addr: SocketAddr,
    _directory: TempDir,
}

impl Nginx {
    /// Starts nginx in front of a member.
    pub fn start(member: SocketAddr) -> Nginx {
        let binary = require("nginx");
        let (directory, addr) = (tempfile::tempdir().unwrap(), free_addr());
        let configuration = CONFIGURATION
            .replace("LISTEN", &addr.to_string())
            .replace("MEMBER", &member.to_string());
        write_file(directory.path(), "nginx.conf", &configuration);
        let mut command = Command::new(binary);
        command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(directory.path());
        let log = directory.path().join("log");
        let mut process = Process::spawn_logged(command.process_group(0), log);
        process.wait_listening(addr);
        Nginx { _process: process, addr, _directory: directory }
    }

    /// Returns the URL under which the member is served.
    pub fn url(&self) -> String {
        format!("http://{}/callboard/", self.addr)
    }
}

#[test]
fn all_views_work_under_a_sub_path_behind_a_sign_in_proxy() {
    let browser = Browser::shared();
    let mut dashboard = Dashboard::start();
    let nginx = Nginx::start(dashboard.server.client_addr());
    // nginx would merge these slashes in a path.
    dashboard.put_all([("/app//name", "first"), ("/app/name", "another key")]);
    dashboard.put_all((0..1200).map(|number| (format!("/many/key-{number:04}"), "x")));
    dashboard.enable_authentication(&[]);
    let page = browser.open(&nginx.url());
    page.allow_problem("status of 401");
    page.fill(field("Username"), "root");
    page.fill(field("Password"), "root");
    page.press("Enter");
    page.wait(role("treeitem", "app/, 2 keys"));
    assert_eq!(page.eval("location.pathname"), "/callboard/ui/");

    page.visit("#/keys/app//name");
    page.wait_text("first");
    dashboard.put("/app//name", "second");
    page.wait_text("second");
    page.click(button("Edit"));
    page.fill(field("Value"), "third");
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text("Saved as revision");
    assert_eq!(dashboard.get("/app//name").unwrap(), "third");

    page.visit("#/keys/many/");
    page.click(button("Next page"));
    page.wait(link("key-0199"));
    page.fill(role("searchbox", "Search keys"), "key-");
    page.click(button("Show more"));
    page.wait(link("/many/key-0150"));
    page.click(link("Watch"));
    page.wait_text("Live");
    page.click(link("Cluster"));
    page.wait_text("Load on n1");
}

#[test]
fn responses_of_the_proxy_are_not_taken_for_those_of_the_member() {
    for mut dashboard in Dashboard::each() {
        let nginx = Nginx::start(dashboard.server.client_addr());
        dashboard.put_all([("a", "value of a"), ("b", "value of b")]);
        let page = dashboard.access().open(&nginx.url());
        page.wait(role("treeitem", "a"));
        for problem in ["status of 403", "status of 404", "status of 502", "net::ERR_"] {
            page.allow_problem(problem);
        }
        let expect = |shown: &str| {
            page.wait_text(shown);
            let text = page.text();
            for wrong in ["<", "nginx", "does not exist", "was deleted", "permission", "No keys"] {
                assert!(!text.contains(wrong), "{wrong} in {text}");
            }
        };
        for (cookie, shown) in [
            ("fail=404", "the proxy responded with 404 Not Found"),
            ("fail=403", "the proxy responded with 403 Forbidden"),
            ("fail=200", "Your session with the proxy has expired"),
            ("session=old", "Your session with the proxy has expired"),
        ] {
            page.eval(&format!("document.cookie = '{cookie}; path=/'"));
            page.visit("#/keys?key=a");
            expect(shown);
            page.screenshot(&format!("proxy-{cookie}"));
            page.eval(
                "document.cookie = 'fail=; path=/'; document.cookie = 'session=valid; path=/'",
            );
            page.visit("#/keys?key=b");
            page.wait_text("value of b");
            page.wait_gone(text(shown));
        }
        dashboard.server.kill();
        expect("(the proxy responded with 502 Bad Gateway). Retrying");
        dashboard.server.restart();
        dashboard.put("b", "after the restart");
        page.wait_text("after the restart");
        page.wait_gone(text("Retrying"));
    }
}

#[test]
fn the_documented_event_source_survives_a_bad_gateway() {
    let browser = Browser::shared();
    let mut dashboard = Dashboard::start();
    let nginx = Nginx::start(dashboard.server.client_addr());
    dashboard.put_all([("/app/a", "1"), ("/app/b", "1")]);
    let page = browser.open(&format!("http://{}/login", nginx.addr));
    page.wait(link("Cluster"));
    page.go(&format!("http://{}/callboard/version", nginx.addr));
    for problem in ["status of 502", "net::ERR_", "favicon"] {
        page.allow_problem(problem);
    }
    let script = documented("new EventSource").replace("http://127.0.0.1:2379", "/callboard");
    page.eval(&format!("(() => {{ {script}; window.followed = keys; }})()"));
    page.wait_until("followed.size === 2");
    dashboard.server.kill();
    page.wait_problem("status of 502");
    dashboard.server.restart();
    dashboard.delete("/app/a");
    dashboard.put("/app/b", "2");
    page.wait_until("followed.size === 1 && followed.get('/app/b') === '2'");
}
