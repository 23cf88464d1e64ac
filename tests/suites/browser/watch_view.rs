//! Tests that the Watch view shows each change once and with its time, despite broken connections.

use std::fs;

use serde_json::{Value, json};
use test_support::{http::Request, programs::callboard_command};

use super::{
    access::{ANN, Access, ROOT, grant_to_ann, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link},
    network::Network,
    page::Page,
};

/// Returns the changes that the view copies.
fn copy_changes(page: &Page) -> Vec<Value> {
    page.eval("void (navigator.clipboard.writeText = async text => { window.copied = text; })");
    page.click(button("Copy as JSON"));
    page.wait_until("window.copied !== undefined");
    let lines = page.eval("copied");
    lines.as_str().unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_revision_that_is_interrupted_is_listed_once() {
    let dashboard = Dashboard::start();
    dashboard.put_all((0..2000).map(|number| (format!("/app/{number:04}"), "")));
    let page = Network::open(&dashboard.url("#/watch/app/"));
    page.wait_text("Live");
    Network(&page).break_stream_after(50_000);
    dashboard.send(Request::new("DELETE", "/kv/app/?prefix"));
    dashboard.put("/app/last", "the end");
    page.wait_text("the end");
    page.wait_until("network.bytesLeft === undefined");
    assert_eq!(copy_changes(&page).len(), 2001);
}

#[test]
fn every_change_has_the_time_at_which_it_was_made() {
    /// This is more than the list renders.
    const CHANGES: u64 = 70;
    let dashboard = Dashboard::start();
    let put_many = || (0..CHANGES).for_each(|number| dashboard.put("/app/n", &number.to_string()));
    put_many();
    let page = Network::open(&dashboard.url("#/watch/app/?since=all"));
    page.wait_text("70 changes");
    Network(&page).disconnect();
    put_many();
    Network(&page).reconnect();
    page.wait_text("140 changes");
    page.wait_until("[...document.querySelectorAll('time')].every(time => time.textContent)");

    let revisions: Vec<u64> = (2..2 + 2 * CHANGES).collect();
    let times = dashboard.call("history/revisiontimes", &json!({ "revisions": revisions }));
    let expected = page.eval(&format!(
        "{}.map(({{ time }}) => new Date(Number(time) / 1e6).toISOString())",
        times["revisions"]
    ));
    let copied: Value = copy_changes(&page).iter().map(|change| change["time"].clone()).collect();
    assert_eq!(copied, expected);
}

#[test]
fn a_compaction_drops_only_the_compacted_changes() {
    let dashboard = Dashboard::start();
    let page = Network::open(&dashboard.url("#/watch/app/"));
    page.allow_problem("status of 410");
    page.wait_text("Live");
    dashboard.put("/app/n", "2");
    page.wait_text("1 change");
    Network(&page).disconnect();
    for revision in 3..=7 {
        dashboard.put("/app/n", &revision.to_string());
    }
    dashboard.call("kv/compaction", &json!({ "revision": 5 }));
    Network(&page).reconnect();
    page.wait_text("compacted");
    dashboard.put("/app/n", "the end");
    page.wait_text("the end");
    let revisions: Value = copy_changes(&page).iter().map(|it| it["revision"].clone()).collect();
    assert_eq!(revisions, json!([2, 6, 7, 8]));
    page.wait_text("Changes up to revision 5 may be missing");
}

#[test]
fn a_restore_is_reported_and_hides_no_new_change() {
    let mut dashboard = Dashboard::start();
    let (dir, address) = (dashboard.server.dir().to_owned(), dashboard.server.client_addr());
    let run = |line: &str| {
        let output = callboard_command().current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run(&format!("snapshot save saved.db --endpoints={address}"));
    let page = Network::open(&dashboard.url("#/watch/app/"));
    page.allow_problem("status of 410");
    page.allow_problem("net::ERR_");
    page.wait_text("Live");
    dashboard.put("/app/n", "discarded");
    page.wait_text("discarded");
    Network(&page).disconnect();
    dashboard.server.kill();
    fs::remove_dir_all(dashboard.server.data_dir()).unwrap();
    let url = dashboard.server.peer_url();
    let member =
        format!("--name=n1 --initial-advertise-peer-urls={url} --initial-cluster=n1={url}");
    run(&format!("snapshot restore saved.db --data-dir=data {member}"));
    dashboard.server.restart();
    dashboard.put("/app/n", "first");
    dashboard.put("/app/n", "second");
    Network(&page).reconnect();
    page.wait_text("second");
    page.wait_text("If the cluster was restored");
    assert_eq!(copy_changes(&page).len(), 3);
    let is_whole = "cell => cell.scrollWidth <= cell.clientWidth";
    let cells = "[...document.querySelectorAll('.watch-line .revision')]";
    assert_eq!(page.eval(&format!("{cells}.filter({is_whole}).length")), 3);

    // A folder shows the revision of a change whose time was compacted.
    dashboard.put("/other", "");
    let latest = dashboard.call("maintenance/status", &json!({}))["header"]["revision"].take();
    dashboard.call("kv/compaction", &json!({ "revision": latest }));
    page.visit("#/keys/app/");
    let cell = "document.querySelector('.folder-table tbody td:last-child')";
    page.wait_until(&format!("{cell}?.textContent.startsWith('revision')"));
    assert_eq!(page.eval(&format!("({is_whole})({cell})")), true);
}

#[test]
fn a_watch_that_starts_while_the_member_is_down_recovers() {
    let mut dashboard = Dashboard::start();
    dashboard.put("/app/mode", "earlier");
    let page = dashboard.open("#/services");
    page.allow_problem("net::ERR_");
    page.wait_text("No services are registered");
    dashboard.server.kill();
    page.visit("#/watch/app/?since=1");
    page.wait_text("Reconnecting…");
    dashboard.server.restart();
    page.wait_text("earlier");
}

#[test]
fn enter_retries_a_watch_that_has_failed() {
    let mut dashboard = Dashboard::start();
    dashboard.enable_authentication(&[("READ", "/other/")]);
    let page = Browser::shared().open(&dashboard.url("#/watch/app/"));
    page.allow_problem("status of 403");
    sign_in(&page, ANN);
    page.wait_text("Readable prefixes");
    dashboard.call("auth/role/grant", &grant_to_ann("READ", "/app/"));
    page.click(field("Key prefix"));
    page.press("Enter");
    page.wait_text("Live");
    assert!(!page.text().contains("Readable prefixes"));
}

#[test]
fn a_watch_continues_after_another_view_and_an_expired_token() {
    let dashboard = Dashboard::start().with(Access::SignedIn);
    let page = Network::open(&dashboard.url("#/watch/app/"));
    sign_in(&page, ROOT);
    page.wait_text("Live");
    dashboard.put("/app/n", "at first");
    page.wait_text("at first");
    page.click(link("Services"));
    page.wait_text("No services are registered");
    dashboard.put("/app/other", "in another view");
    page.click(link("Watch"));
    page.wait_text("in another view");

    Network(&page).expire_token();
    page.wait_text("Your session has expired.");
    dashboard.put("/app/n", "while signed out");
    sign_in(&page, ROOT);
    page.wait_text("while signed out");
    assert_eq!(copy_changes(&page).len(), 3);

    // The link to the view now has the selected key.
    page.click(link("/app/n"));
    page.wait(button("Edit"));
    dashboard.put("/app/n", "with a key selected");
    page.click(link("Watch"));
    // The Keys view shows the value too.
    page.wait(button("Pause"));
    page.wait_text("with a key selected");
    assert!(page.text().contains("at first") && !page.text().contains("in another view"));
}

#[test]
fn the_status_says_when_the_prefix_is_not_watched() {
    let mut dashboard = Dashboard::start();
    dashboard.enable_authentication(&[("READ", "/app/")]);
    let page = Browser::shared().open(&dashboard.url("#/watch/app/"));
    page.allow_problem("status of 403");
    sign_in(&page, ANN);
    page.wait_text("Live");
    page.fill(field("Key prefix"), "/app/db/");
    let status = page.text_of(".watch-status [role=status]");
    assert_eq!(status, "Press Enter to watch this prefix. The list has changes under /app/.");
    assert!(!page.text().contains("Changes appear here"));
    page.press("Enter");
    page.wait_text("Live");

    page.click(button("Pause"));
    page.wait_text("Paused");
    dashboard.call("auth/user/revoke", &json!({ "name": "ann", "role": "ann" }));
    dashboard.put("/app/db/port", "5432");
    page.wait_text("You do not have permission to read all keys under /app/db/.");
    assert!(!page.text().contains("Paused"));
}

#[test]
fn a_start_that_cannot_be_used_is_reported() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/watch/?since=yesterday");
    page.wait_text("Invalid value for since: \"yesterday\"");
    page.visit("#/watch/?since=99");
    page.wait_text("The store has only reached revision 1.");
}
