//! Tests the Keys view: browsing, editing, concurrent changes, keyboard access, HTML in keys and
//! values, and recovery from connection problems.

use rustix::process::Signal;
use serde_json::json;

use super::{
    browser::Browser,
    dashboard::Dashboard,
    locator::{Locator, button, field, link, role, text},
};

/// Locates a tree entry. The name of a folder includes its key count: `app/, 3 keys`.
fn entry(name: &str) -> Locator {
    role("treeitem", name)
}

#[test]
fn folders_can_be_browsed() {
    for dashboard in Dashboard::each() {
        let keys = [("app/db/host", "10.0.0.1"), ("app/db/port", "5432"), ("app/name", "shop")];
        dashboard.put_all(keys.into_iter().chain([("/etc/x", "y")]));
        let page = dashboard.open("");
        page.click(entry("app/, 3 keys"));
        page.click(entry("db/, 2 keys"));
        page.click(entry("host"));
        page.wait_text("10.0.0.1");
        page.screenshot("keys");
        page.reload();
        dashboard.access().enter(&page);
        page.wait_text("10.0.0.1");
        page.wait(entry("port"));
        page.click(entry("name"));
        page.wait_text("shop");
        page.eval("history.back()");
        page.wait_text("10.0.0.1");
        page.click(link("app/"));
        page.wait_text("3 keys");
    }
}

#[test]
fn restoring_an_expired_key_warns_that_it_becomes_permanent() {
    for dashboard in Dashboard::each() {
        dashboard.call("lease/grant", &json!({"ID": 1, "TTL": 600}));
        dashboard.call("kv/put", &json!({"key": "aw==", "value": "MQ==", "lease": 1}));
        dashboard.delete("k");
        let page = dashboard.open("#/keys?key=k&history");
        page.allow_problem("status of 404"); // the key no longer exists
        page.wait_text("No earlier changes");
        page.wait(".changes li:first-child .difference");
        page.click(".changes li:last-child summary");
        page.click(button("Restore…"));
        page.wait_text("will not expire");
    }
}

#[test]
fn the_history_reports_only_changes_that_it_does_not_list() {
    for dashboard in Dashboard::each() {
        dashboard.put("app/port", "5432");
        dashboard.put("app/port", "5433");
        let page = dashboard.open("#/keys?key=app/&history");
        // The button moves while the rest of the page loads, so a mouse click could miss it.
        page.wait(".changes .buttons button");
        page.eval("document.querySelector('.changes .buttons button').click()");
        page.click(button("Restore"));
        page.wait(".changes li:nth-child(3)");
        dashboard.put("later", "1");
        page.wait(entry("later"));
        assert!(!page.text().contains("The folder has changed"));
        dashboard.put("app/port", "5434");
        page.wait_text("The folder has changed");
    }
}

#[test]
fn a_folder_shows_who_changed_it_after_a_compaction_and_restores_a_version() {
    let mut dashboard = Dashboard::start();
    dashboard.call("tracking/track", &json!({"key": "YXBwLw=="}));
    dashboard.put_all([("app/port", "5432"), ("other", "1")]);
    dashboard.enable_authentication(&[("READWRITE", "app/"), ("READ", "other")]);
    dashboard.put("app/port", "5433");
    dashboard.call("kv/compaction", &json!({"revision": 3}));
    let page = Browser::shared().open(&dashboard.url("#/keys?key=app/"));
    for status in ["400", "401", "403"] {
        page.allow_problem(&format!("status of {status}"));
    }
    page.fill(field("Username"), "ann");
    page.fill(field("Password"), "secret");
    page.press("Enter");
    page.wait_text("1 key");
    page.click(link("History"));
    page.wait(".changes li:first-child .difference");
    page.screenshot("folder-history");
    let newest = "[...document.querySelectorAll('.changes :is(.user, .removed .text, .added .text)')]\
                  .map(it => it.textContent).join()";
    page.wait_until(&format!("{newest} === 'root,5432,5433'"));
    page.click(button("Restore previous value…"));
    page.click(button("Restore"));
    page.wait_until(&format!("{newest} === 'ann,5433,5432,root'"));
    assert_eq!(dashboard.get("app/port").unwrap(), "5432");
    page.visit("#/keys?key=other&history");
    page.wait_text("callboard track PREFIX");
}

#[test]
fn changes_appear_without_a_reload() {
    for dashboard in Dashboard::each() {
        dashboard.put("app/name", "first");
        let page = dashboard.open("#/keys?key=app/name");
        page.wait_text("first");
        dashboard.put("app/name", "second");
        page.wait_text("second");
        dashboard.put_all([("app/new", "1"), ("other", "2")]);
        page.wait(entry("new"));
        page.wait(entry("other"));
        page.wait(entry("app/, 2 keys"));
        page.allow_problem("status of 404"); // the deleted key is read again
        dashboard.delete("app/name");
        page.wait_text("This key was deleted");
        page.wait_gone(entry("name"));
    }
}

#[test]
fn edit_detects_concurrent_change() {
    for dashboard in Dashboard::each() {
        dashboard.put("motd", "one\ntwo\nthree\n");
        let page = dashboard.open("#/keys?key=motd");
        page.click(button("Edit"));
        page.fill(field("Value"), "one\ntwo\nmine\n");
        dashboard.put("motd", "theirs\ntwo\nthree\n");
        page.wait_text("Another client modified this key while you were editing");
        page.click(button("Save…"));
        page.click(button("Save"));
        page.wait_problem("status of 412"); // the conditional write is rejected
        page.wait_text("Conflict: another client modified this key");
        let changed_lines = page.eval(
            "[...document.querySelectorAll('.difference')].map(diff => \
         [...diff.querySelectorAll('.removed, .added')].map(row => \
         row.querySelector('.sign').textContent + row.querySelector('.text').textContent))",
        );
        let their_change = ["-one", "+theirs"];
        let theirs_to_mine = ["-theirs", "+one", "-three", "+mine"];
        assert_eq!(changed_lines, json!([their_change, theirs_to_mine]));
        page.screenshot("keys-conflict");
        assert_eq!(dashboard.get("motd").unwrap(), "theirs\ntwo\nthree\n");
        page.click(button("Continue editing"));
        page.fill(field("Value"), "theirs\ntwo\nmine\n");
        page.click(button("Save…"));
        page.click(button("Save"));
        page.wait_text("Saved as revision");
        assert_eq!(dashboard.get("motd").unwrap(), "theirs\ntwo\nmine\n");
    }
}

#[test]
fn draft_of_a_deleted_key_can_still_be_saved() {
    for dashboard in Dashboard::each() {
        dashboard.put("motd", "old");
        let page = dashboard.open("#/keys?key=motd");
        page.allow_problem("status of 404");
        page.click(button("Edit"));
        page.fill(field("Value"), "mine");
        page.click(link("History"));
        page.wait_gone(button("Save…"));
        page.wait_text("No earlier changes");
        dashboard.delete("motd");
        page.wait_text("The key has changed"); // the links move when the key's details disappear
        page.click(link("Value"));
        page.wait_text("Another client deleted this key while you were editing");
        page.click(button("Compare"));
        page.click(button("Keep mine"));
        page.wait_text("Saved as revision");
        assert_eq!(dashboard.get("motd").unwrap(), "mine");
    }
}

/// Creates, searches for, edits, restores and deletes a key whose name and value would become
/// elements if any part of the dashboard parsed them as HTML.
#[test]
fn html_in_keys_and_values_stays_text() {
    const NAME: &str = "<img src=x onerror=alert(1)>";
    const VALUE: &str = "</script><b>first</b>";
    const OTHER_VALUE: &str = "<script>alert(2)</script>";
    for dashboard in Dashboard::each() {
        let key = format!("{NAME}/{NAME}");
        let page = dashboard.open("");
        let check = || {
            let injected = "document.querySelectorAll('main img, main script, main b, dialog img, \
                        dialog script, dialog b, #notices img').length";
            assert_eq!(page.eval(injected), 0);
        };
        page.click(link("New key"));
        page.fill(field("Key"), &key);
        page.fill(field("Value"), VALUE);
        page.click(button("Create"));
        page.wait_text(&format!("{key} created"));
        page.wait(entry(&format!("{NAME}/, 1 key")));
        page.wait_text(VALUE);
        check();

        page.fill(role("searchbox", "Search keys"), "ONERROR");
        page.wait_text("1 key found");
        page.click(link(&key));
        page.click(button("Edit"));
        page.fill(field("Value"), OTHER_VALUE);
        page.click(button("Save…"));
        page.wait_text("Save these changes?");
        check();
        page.click(button("Save"));
        page.wait_text("Saved as revision");
        page.wait_until(&format!(
            "document.querySelector('.value')?.textContent === {OTHER_VALUE:?}"
        ));
        check();

        page.click(link("History"));
        page.wait_text("No earlier changes");
        page.wait(".changes li:first-child button"); // the newest change starts expanded
        page.click(".changes li:last-child summary");
        page.click(button("Restore…"));
        page.wait("dialog");
        check();
        page.click(button("Restore"));
        page.wait_text("Restored as revision");
        assert_eq!(dashboard.get(&key).as_deref(), Some(VALUE));

        page.click(link("Watch"));
        page.wait_text("Live");
        dashboard.put(&key, OTHER_VALUE);
        page.wait_text(OTHER_VALUE);
        check();
        page.click(link("Keys"));
        page.click(button("Delete"));
        page.wait("dialog");
        check();
        page.screenshot("keys-delete");
        page.allow_problem("status of 404"); // the deleted key is read again
        page.click("dialog button");
        page.wait_text("This key was deleted");
        assert_eq!(dashboard.get(&key), None);
    }
}

#[test]
fn keys_can_be_browsed_and_edited_by_keyboard() {
    for dashboard in Dashboard::each() {
        dashboard.put_all([("app/a", "1"), ("app/b", "2"), ("zoo/c", "3")]);
        let page = dashboard.open("");
        page.wait(entry("app/, 2 keys"));
        let tab_to = |element: &str| {
            let mut seen = Vec::new();
            while page.focused() != element {
                seen.push(page.focused());
                assert!(seen.len() < 30, "Tab does not reach {element}: {seen:?}");
                page.press("Tab");
            }
        };
        tab_to("tree Keys");
        page.press("Home");
        page.press("ArrowRight");
        page.wait(entry("b"));
        for key in ["ArrowDown", "ArrowDown", "Enter"] {
            page.press(key);
        }
        page.wait_until("location.hash === '#/keys?key=app/b'");
        tab_to("button Edit");
        page.press("Enter");
        page.wait(field("Value"));
        tab_to("textbox Value");
        page.press("Control+a");
        page.type_text("changed");
        page.press("Control+s");
        tab_to("button Save");
        page.press("Enter");
        page.wait_text("Saved as revision");
        assert_eq!(dashboard.get("app/b").unwrap(), "changed");
    }
}

#[test]
fn dashboard_recovers_after_member_restart() {
    for mut dashboard in Dashboard::each() {
        dashboard.put("name", "before");
        let page = dashboard.open("#/keys?key=name");
        page.wait_text("before");
        page.allow_problem("net::ERR_"); // requests fail while the member is down
        dashboard.server.kill();
        page.wait_text("has been unreachable since");
        page.screenshot("no-member");
        dashboard.server.restart();
        dashboard.put("name", "after");
        page.wait_text("after");
        page.wait_gone(text("has been unreachable since"));
    }
}

#[test]
fn page_reports_requests_that_get_no_response() {
    for dashboard in Dashboard::each() {
        dashboard.put_all([("a", "first value"), ("b", "second value")]);
        let page = dashboard.open("#/keys?key=a");
        page.wait_text("first value");
        page.wait(entry("b"));
        dashboard.server.signal(Signal::STOP);
        page.click(entry("b"));
        page.wait_text("Waiting for a response from");
        dashboard.server.signal(Signal::CONT);
        page.wait_text("second value");
        page.wait_gone(text("Waiting for a response from"));
    }
}

/// Each page holds a connection for its event stream, and the browser allows only six to a host.
#[test]
fn page_gets_a_connection_when_other_windows_hold_them_all() {
    for dashboard in Dashboard::each() {
        dashboard.put_all([("a", "first value"), ("b", "second value")]);
        let page = dashboard.open("#/keys?key=a");
        let open = |_| {
            let sibling = page.open_sibling(&dashboard.url("#/watch"));
            dashboard.access().enter(&sibling);
            sibling.wait_text("Live");
            sibling
        };
        page.wait_text("first value");
        dashboard.put("a", "changed value");
        page.wait_text("changed value");
        let _siblings: Vec<_> = (0..5).map(open).collect();
        page.click(entry("b"));
        page.wait_text("second value");
    }
}
