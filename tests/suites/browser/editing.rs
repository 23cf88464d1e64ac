//! Tests that an edit stores what the user meant, despite expiring keys, other clients and lost
//! responses.

use serde_json::json;
use test_support::http::Request;

use super::{
    dashboard::Dashboard,
    locator::{button, field, link, role, text},
    network::{Network, WriteFault},
    page::Page,
};

fn edit_and_save(page: &Page, value: &str) {
    page.fill(field("Value"), value);
    page.click(button("Save…"));
    page.click(button("Save"));
}

/// Returns the remaining seconds of a key that expires.
fn ttl_of(dashboard: &Dashboard, key: &str) -> Option<u64> {
    let response = dashboard.send(Request::new("GET", &format!("/kv{key}?ttl")));
    assert_eq!(response.status(), 200);
    response.header("Callboard-Ttl").map(|seconds| seconds.parse().unwrap())
}

#[test]
fn format_leaves_invalid_text_alone_and_can_be_undone() {
    let dashboard = Dashboard::start();
    dashboard.put("/ports", "[80]");
    let page = dashboard.open("#/keys/ports");
    page.click(button("Edit"));
    for invalid in ["[80 443]", r#"{"a: "x y", "b": "z z"}"#] {
        page.fill(field("Value"), invalid);
        page.click(button("Format"));
        assert_eq!(page.value_of(field("Value")), invalid);
    }
    page.wait_text("The text is not valid JSON");
    page.fill(field("Value"), "[80,443]");
    page.click(button("Format"));
    assert_eq!(page.value_of(field("Value")), "[\n  80,\n  443\n]");
    page.type_text("x");
    page.press("Control+z");
    assert_eq!(page.value_of(field("Value")), "[\n  80,\n  443\n]");
    page.press("Control+z");
    assert_eq!(page.value_of(field("Value")), "[80,443]");
}

#[test]
fn a_key_that_expires_during_an_edit_keeps_its_ttl() {
    let dashboard = Dashboard::start();
    dashboard.call("lease/grant", &json!({ "ID": 7, "TTL": 600 }));
    dashboard.send(Request::new("PUT", "/kv/session?lease=7").body("old"));
    let page = dashboard.open("#/keys/session");
    page.allow_problem("status of 404");
    page.click(button("Edit"));
    page.fill(field("Value"), "mine");
    page.wait_text("with a TTL of 10 min");
    dashboard.call("lease/revoke", &json!({ "ID": 7 }));
    page.click(button("Compare"));
    page.wait_text("Conflict: this key expired or was deleted");
    page.click(button("Keep mine"));
    page.screenshot("keys-expired");
    page.click(button("Save with this TTL"));
    page.wait_text("Saved as revision");
    assert_eq!(dashboard.get("/session").unwrap(), "mine");
    assert!(matches!(ttl_of(&dashboard, "/session"), Some(500..=600)));
}

#[test]
fn restoring_a_permanent_version_removes_the_ttl_unless_it_is_kept() {
    let dashboard = Dashboard::start();
    for (key, keeps_ttl) in [("/a", false), ("/b", true)] {
        dashboard.put(key, "permanent");
        dashboard.send(Request::new("PUT", &format!("/kv{key}?ttl=600")).body("expiring"));
        let page = dashboard.open(&format!("#/keys{key}?history"));
        page.wait_text("Not watched");
        page.click(button("Restore previous value…"));
        page.wait_text("The key has a lease or TTL now, but was permanent then");
        if keeps_ttl {
            page.click(role("checkbox", "Keep the lease or TTL instead"));
            page.screenshot("keys-restore");
        }
        page.click(button("Restore"));
        page.wait_text("Restored as revision");
        assert_eq!(dashboard.get(key).unwrap(), "permanent");
        assert_eq!(ttl_of(&dashboard, key).is_some(), keeps_ttl);
    }
}

#[test]
fn deleting_a_folder_spares_keys_that_arrive_meanwhile() {
    let dashboard = Dashboard::start();
    dashboard.put_all([("/app/a", "1"), ("/app/b", "2")]);
    let page = dashboard.open("#/keys/app/");
    page.click(button("Delete folder…"));
    page.wait_text("Delete 2 keys in /app/?");
    dashboard.put("/app/c", "3");
    page.click(button("Delete"));
    page.wait_problem("status of 412");
    page.wait_text("Delete failed: the folder has changed");
    let endpoints = format!("--endpoints=http://{}", dashboard.server.client_addr());
    assert_eq!(page.text_of("#notices code"), format!("callboard del {endpoints} --prefix /app/"));
    assert!(dashboard.get("/app/a").is_some() && dashboard.get("/app/c").is_some());
    page.click(button("Delete folder…"));
    page.wait_text("Delete 3 keys in /app/?");
    page.click(button("Delete"));
    page.wait_text("3 keys deleted.");
    assert_eq!(dashboard.get("/app/c"), None);
}

#[test]
fn the_undo_command_has_the_user_and_names_its_limit() {
    let mut dashboard = Dashboard::start();
    dashboard.put("/app/a", "1");
    dashboard.enable_authentication(&[]);
    let page = dashboard.open("#/keys/app/");
    page.click(button("Delete folder…"));
    page.click(button("Delete"));
    let endpoints = format!("--endpoints=http://{}", dashboard.server.client_addr());
    assert_eq!(
        page.text_of("[role=status] code"),
        format!("callboard revert {endpoints} --user root --to 2 /app/")
    );
    page.wait_text("Keys that had a lease or TTL stay deleted.");
}

#[test]
fn a_file_does_not_replace_a_change_made_while_the_picker_was_open() {
    const CHOOSE_FILE: &str = "{
        const transfer = new DataTransfer();
        transfer.items.add(new File(['from the file'], 'motd.txt'));
        picker.files = transfer.files;
        picker.dispatchEvent(new Event('change'));
    }";
    let dashboard = Dashboard::start();
    dashboard.put("/motd", "old");
    let page = dashboard.open("#/keys/motd");
    page.eval("void (HTMLInputElement.prototype.click = function () { window.picker = this; })");
    page.click(button("Replace with file…"));
    dashboard.put("/motd", "theirs");
    page.wait_text("theirs");
    page.eval(CHOOSE_FILE);
    page.click(button("Replace"));
    page.wait_problem("status of 412");
    page.wait_text("Replace failed: the key has changed");
    assert_eq!(dashboard.get("/motd").unwrap(), "theirs");
    page.click(button("Replace with file…"));
    page.eval(CHOOSE_FILE);
    page.click(button("Replace"));
    page.wait_text("Value replaced.");
    assert_eq!(dashboard.get("/motd").unwrap(), "from the file");
}

#[test]
fn a_new_key_keeps_its_text_until_it_is_discarded() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/keys/app/?new");
    page.fill(field("Key"), "/app/notes");
    page.fill(field("Value"), "much typing");
    page.click(link("Services"));
    page.wait_text("No services are registered");
    page.eval("history.back()");
    assert_eq!(page.value_of(field("Key")), "/app/notes");
    assert_eq!(page.value_of(field("Value")), "much typing");
    page.click(button("Cancel"));
    page.click(button("Discard"));
    page.wait_gone(button("Create"));
    page.click(link("New key"));
    assert_eq!(page.value_of(field("Value")), "");
}

#[test]
fn pasted_line_endings_are_stored() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/keys/app/?new");
    page.fill(field("Key"), "/app/ini");
    page.click(field("Value"));
    page.paste("a=1\r\nb=2\r\n");
    page.type_text("c=3");
    page.screenshot("keys-new");
    page.click(button("Create"));
    page.wait_text("/app/ini created");
    assert_eq!(dashboard.get("/app/ini").unwrap(), "a=1\r\nb=2\r\nc=3");

    page.click(button("Edit"));
    page.press("Control+End");
    page.paste("\nd=4\n");
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text("Saved as revision 3");
    assert_eq!(dashboard.get("/app/ini").unwrap(), "a=1\r\nb=2\r\nc=3\r\nd=4\r\n");

    page.wait_until("document.querySelector('.value')?.textContent.includes('d=4')");
    page.click(button("Edit"));
    page.click(button("Convert to LF"));
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text("Saved as revision 4");
    assert_eq!(dashboard.get("/app/ini").unwrap(), "a=1\nb=2\nc=3\nd=4\n");
}

#[test]
fn a_new_key_needs_a_name() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/keys/app/?new");
    page.click(button("Create"));
    page.wait_text("Add the name of the key");
    assert_eq!(dashboard.get("/app/"), None);
}

#[test]
fn a_write_whose_response_is_lost_is_no_conflict() {
    let dashboard = Dashboard::start();
    dashboard.put("/motd", "old");
    let page = Network::open(&dashboard.url("#/keys/motd"));
    let network = Network(&page);
    page.allow_problem("status of 412");
    let faults = [WriteFault::ResponseLost, WriteFault::Repeated, WriteFault::Disconnected];
    for (revision, fault) in (3..).zip(faults) {
        let value = format!("{fault:?}");
        page.click(button("Edit"));
        network.fail_next_write(fault);
        edit_and_save(&page, &value);
        if matches!(fault, WriteFault::Disconnected) {
            page.wait_text("The change may still have been made");
            network.reconnect();
        }
        page.wait_text(&format!("Saved as revision {revision}"));
        page.wait_until(&format!("document.querySelector('.value')?.textContent === '{value}'"));
        assert!(!page.shows(text("nother client")));
    }
    page.allow_problem("status of 404");
    network.fail_next_write(WriteFault::Repeated);
    page.click(button("Delete"));
    page.click("dialog button");
    page.wait_text("This key was deleted");
    assert!(!page.shows(text("Delete failed")));
}

#[test]
fn an_error_names_the_next_step() {
    let dashboard = Dashboard::start();
    dashboard.put("/motd", "old");
    let page = Network::open(&dashboard.url("#/keys/motd"));
    page.click(button("Edit"));
    Network(&page).fail_next_write(WriteFault::Overloaded);
    edit_and_save(&page, "new");
    page.wait_text("Save failed: too many requests. The member is overloaded, so try again");
    assert_eq!(page.value_of(field("Value")), "new");
}

#[test]
fn a_success_replaces_the_error_of_the_same_key() {
    let dashboard = Dashboard::start();
    dashboard.put_all([("/motd", "old"), ("/other", "")]);
    let page = Network::open(&dashboard.url("#/keys/other"));
    page.allow_problem("status of 404");
    let delete = || {
        page.click(button("Delete"));
        page.click("dialog .danger");
    };
    Network(&page).fail_next_write(WriteFault::Overloaded);
    delete();
    page.wait_text("Delete failed");
    page.visit("#/keys/motd");
    page.wait_text("old");
    page.click(button("Edit"));
    Network(&page).fail_next_write(WriteFault::Overloaded);
    edit_and_save(&page, "new");
    page.wait_text("Save failed");
    edit_and_save(&page, "new");
    page.wait_text("Saved as revision");
    assert!(!page.shows(text("Save failed")));
    page.wait_text("/other\nDelete failed");
    page.screenshot("notices");

    page.visit("#/keys/other");
    page.wait("h1[title='/other']");
    delete();
    page.wait_gone(text("Delete failed"));
}

#[test]
fn a_diff_shows_every_change_in_a_long_line() {
    const ADDED: &str = ".difference .added .text";
    let line = |id: u8, filler: &str, is_admin: bool| {
        let filler = filler.repeat(8000);
        format!("id={id};{filler}port={id};{filler}admin={is_admin}")
    };
    let dashboard = Dashboard::start();
    dashboard.put("/line", &line(1, "a=b;", false));
    let page = dashboard.open("#/keys/line");
    page.click(button("Edit"));
    let compare = |value: &str| {
        page.fill(field("Value"), value);
        page.click(button("Save…"));
        page.text_of(ADDED)
    };
    let added = compare(&line(2, "a=b;", true));
    for change in ["id=2", "port=2", "admin=true"] {
        assert!(added.contains(change), "{change} is not in {added}");
    }
    assert!(added.len() < 1000, "the unchanged text is shortened");
    assert!(page.text_of(".difference .removed .text").contains("admin=false"));
    page.screenshot("diff-long-line");

    // These lines have too little in common to be compared, or have no partner.
    for value in [line(2, "c=d,", true), line(2, "a=b;", true) + "\nmore"] {
        page.click(button("Continue editing"));
        assert!(compare(&value).contains("admin=true"));
        page.click(".difference .added button");
        assert!(page.text_of(ADDED).contains("port=2"));
    }
}
