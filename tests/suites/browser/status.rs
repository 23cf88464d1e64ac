//! Tests that the status lines and counts agree with the cluster's state.

use test_support::{bursts::during_bursts, server::Server};

use super::{
    access::{ANN, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{link, role},
};

#[test]
fn a_mailbox_that_rejects_writes_is_counted_and_is_not_healthy() {
    /// Stores the page's text as soon as the tile shows a rate above 0.
    const IS_REJECTING: &str = "[...document.querySelectorAll('.figure')].some(tile => \
        /^Rejected[\\d.,]*[1-9]/.test(tile.textContent) && (window.seen = document.body.innerText))";
    let dashboard = Dashboard::of(Server::start(&["--mailbox-raft-node=2"]));
    let page = dashboard.open("#/cluster");
    page.wait_text("The cluster is healthy.");
    during_bursts(dashboard.server.client_addr(), || {
        page.wait_until(IS_REJECTING);
        assert_eq!(page.eval("seen.includes('is healthy')"), false);
        page.wait(".problem.is-warning");
        page.screenshot("cluster-rejections");
    });
}

#[test]
fn a_rejection_names_its_revision_and_keys() {
    let dashboard = Dashboard::start();
    dashboard.put_all([("/app/mode", "slow"), ("/app/workers", "4")]);
    dashboard.put_all([("/app/db/port", "x"), ("/app/workers", "many")]);
    for number in 0..5 {
        dashboard.put("/other", &number.to_string());
    }
    let reject = || dashboard.poll_once("/app/", 3, "watcher=web&rejected=not+a+number");
    let revision = "The rejected revision 3 changed /app/db/port, /app/workers";
    dashboard.poll_once("/app/", 2, "watcher=web");
    reject();
    let page = dashboard.open("#/keys/app/mode");
    page.wait_text(&format!("1 rejected a change elsewhere (web). {revision}, but not this key"));
    assert!(!page.shows(".watchers .bad"));
    page.screenshot("key-rejected-elsewhere");
    reject();
    page.click(link("/app/workers"));
    page.wait_text(&format!("1 rejected (web: not a number). {revision}"));
    let marked = "[...document.querySelectorAll('.changes summary')]\
        .map(summary => summary.innerText.includes('rejected by web')).join()";
    page.wait_until(&format!("{marked} === 'true,false'"));
    page.screenshot("key-rejected");
    reject();
    page.visit("#/keys/app/?history");
    page.wait_until(&format!("{marked} === 'true,true,false,false'"));
}

#[test]
fn a_rejection_names_every_revision_that_may_be_the_cause() {
    let dashboard = Dashboard::start();
    for (key, value) in [("/app/mode", "slow"), ("/app/workers", "many"), ("/app/name", "x")] {
        dashboard.put(key, value);
    }
    dashboard.poll_once("/app/", 2, "watcher=web");
    for watcher in ["web", "new"] {
        dashboard.poll_once("/app/", 4, &format!("watcher={watcher}&rejected=no"));
    }
    let page = dashboard.open("#/keys/app/");
    page.wait_text("The rejected revisions 3 to 4 changed /app/workers, /app/name");
    page.wait_text("revision 4 changed /app/name; an earlier revision may be the cause");
}

#[test]
fn no_revision_is_blamed_if_the_user_sees_only_some_keys_of_the_watcher() {
    let mut dashboard = Dashboard::start();
    dashboard.put("/app/db/port", "5432");
    dashboard.put("/app/workers", "many");
    dashboard.enable_authentication(&[("READWRITE", "/app/db/")]);
    let page = Browser::shared().open(&dashboard.url("#/keys/app/db/port"));
    page.allow_problem("status of 403");
    dashboard.poll_once("/app/", 3, "watcher=web&rejected=no");
    sign_in(&page, ANN);
    page.wait_text("1 rejected (web: ");
    assert!(!page.text_of(".watchers").contains("revision"));
}

#[test]
fn watchers_are_not_all_current_while_one_is_pending() {
    let dashboard = Dashboard::start();
    dashboard.put("/app/mode", "slow");
    dashboard.put("/app/mode", "fast");
    // The watcher is sent revision 3, and has confirmed only revision 2.
    dashboard.poll_once("/app/", 2, "watcher=web");
    let page = dashboard.open("#/keys/app/mode");
    page.wait_text("1 pending");
    assert_eq!(page.text_of(".watchers"), "Watched by 1, 1 pending (web)");
}

#[test]
fn the_list_of_services_says_how_many_instances_are_drained() {
    let dashboard = Dashboard::start();
    dashboard.put_all([
        ("/services/db/a", "10.0.0.1:5432"),
        ("/services/web/a", "10.0.0.1:80"),
        ("/services/web/b", "10.0.0.2:80"),
        ("/services/_drained/hosts/10.0.0.1", ""),
    ]);
    let page = dashboard.open("#/services");
    let web = page.text_of(link("web, 2 instances, 1 drained"));
    assert!(web.ends_with("2, 1 drained"), "{web}");
    assert_eq!(page.text_of(".service-list .bad"), "1, 1 drained");
    page.screenshot("services-list-drained");
}

#[test]
fn deleted_keys_leave_the_search_results() {
    let dashboard = Dashboard::start();
    dashboard.put_all([("/a/port", "1"), ("/b/port", "2")]);
    let page = dashboard.open("");
    page.fill(role("searchbox", "Search keys"), "port");
    page.wait_text("2 keys found");
    dashboard.delete("/a/port");
    page.wait_text("1 key found");
    assert_eq!(page.text_of(".search-results ul"), "/b/port");
}
