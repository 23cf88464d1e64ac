//! Tests that the page belongs to one user: the end of a session drops all data, and every view
//! starts again after a sign-in.

use std::fs;

use serde_json::json;
use test_support::{clock::poll, cluster::Cluster, http::Request, server::Server};

use super::{
    access::{ANN, Access, ROOT, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link, text},
    network::Network,
    page::WAIT,
};

const EXPIRED: &str = "Your session has expired.";

fn start_with_secrets() -> Dashboard {
    let mut dashboard = Dashboard::start();
    dashboard.put_all([
        ("/app/mode", "slow"),
        ("/secret/db", "first password"),
        ("/services/vault/a", "10.0.0.1:80"),
        ("/services/web/a", "10.0.0.2:80"),
    ]);
    dashboard.enable_authentication(&[("READWRITE", "/app/"), ("READ", "/services/web/")]);
    dashboard
}

#[test]
fn the_next_user_sees_nothing_of_an_expired_session() {
    let dashboard = start_with_secrets();
    let page = Network::open(&dashboard.url("#/services"));
    let network = Network(&page);
    page.allow_problem("status of 403");
    sign_in(&page, ROOT);
    page.wait(link("vault, 1 instance"));
    page.visit("#/watch/?since=all");
    page.wait_text("first password");
    network.expire_token();
    page.wait_text(EXPIRED); // although the user does nothing
    network.wait_for_streams(0);
    assert!(!page.text().contains("password") && !page.text().contains("/secret/"));

    sign_in(&page, ANN);
    dashboard.put("/secret/db", "second password");
    page.click(link("/app/"));
    page.wait_text("Live");
    dashboard.put("/app/mode", "fast");
    page.wait_text("fast");
    assert!(!page.text().contains("password"));
    page.click(link("Services"));
    page.wait(link("web, 1 instance"));
    assert!(!page.text().contains("vault"));
}

#[test]
fn the_next_user_sees_no_name_of_a_key_or_service() {
    /// Whether the document, which includes the title and the links, or the address has such a name.
    const HAS_NAME: &str = "/secret|vault/.test(document.documentElement.outerHTML + location)";
    let dashboard = start_with_secrets();
    let page = dashboard.open("#/keys/secret/db");
    page.allow_problem("status of 403");
    page.wait_text("first password");
    page.visit("#/services/vault");
    page.wait_text("10.0.0.1:80");
    page.click(button("Sign out"));
    page.wait(field("Username"));
    assert_eq!(page.eval(HAS_NAME), false, "after the sign-out");

    sign_in(&page, ANN);
    page.wait_text("10.0.0.2:80");
    assert_eq!(page.eval(HAS_NAME), false, "after the sign-in");
    page.eval("history.back()");
    page.wait_text("app/");
    assert_eq!(page.eval(HAS_NAME), false, "in the previous history entry");
    page.click(link("Watch"));
    page.wait_text("Readable prefixes");
    assert_eq!(page.eval(HAS_NAME), false, "in another view");
}

#[test]
fn signing_out_revokes_the_token() {
    let dashboard = start_with_secrets();
    dashboard.call("clusterversion/raise", &json!({}));
    let page = Network::open(&dashboard.url("#/keys/secret/db"));
    sign_in(&page, ROOT);
    page.wait_text("first password");
    let read =
        Request::new("GET", "/kv/secret/db").header("Authorization", &Network(&page).token());
    let status = || dashboard.server.client().send(&read).unwrap().status();
    assert_eq!(status(), 200);
    page.click(button("Sign out"));
    assert_eq!(page.value_of(field("Username")), "");
    assert!(!page.text().contains("first password"));
    assert!(poll(WAIT, || (status() == 401).then_some(())).is_some(), "the token is still valid");

    sign_in(&page, ROOT);
    page.wait_text("first password");
    Network(&page).disconnect();
    page.click(button("Sign out"));
    page.wait_text("The token was not revoked");
}

#[test]
fn a_signed_token_outlives_the_sign_out_but_not_its_ttl() {
    let key = tempfile::NamedTempFile::new().unwrap();
    fs::write(&key, "a secret that all members share.").unwrap();
    let tokens =
        format!("--auth-token=jwt,sign-method=HS256,ttl=9s,priv-key={}", key.path().display());
    let mut dashboard = Dashboard::of(Server::start(&["--bcrypt-cost=4", &tokens]));
    dashboard.put("/secret/db", "first password");
    dashboard.enable_authentication(&[]);
    let page = Access::SignedIn.open(&dashboard.url("#/keys/secret/db"));
    page.click(button("Sign out"));
    page.wait_text("This cluster cannot revoke the token. It stays valid until it expires.");

    sign_in(&page, ROOT);
    page.wait_text("first password");
    page.wait_text(EXPIRED);
    assert!(!page.text().contains("first password"));
}

#[test]
fn services_return_after_the_token_has_expired() {
    let dashboard = start_with_secrets();
    let page = Network::open(&dashboard.url("#/services/web"));
    sign_in(&page, ROOT);
    page.wait_text("10.0.0.2:80");
    Network(&page).expire_token();
    page.wait_text(EXPIRED);
    page.click(button("Cancel"));
    assert!(!page.text().contains("vault") && !page.text().contains("10.0.0.2"));
    page.screenshot("signed-out");
    page.click("main button");
    sign_in(&page, ROOT);
    dashboard.put("/services/web/b", "10.0.0.3:80");
    page.wait_text("10.0.0.3:80");
}

#[test]
fn a_draft_survives_only_for_the_same_user() {
    let dashboard = start_with_secrets();
    let page = Network::open(&dashboard.url("#/keys/app/?new"));
    let network = Network(&page);
    page.allow_problem("status of 403");
    sign_in(&page, ROOT);
    page.fill(field("Value"), "new draft");
    page.visit("#/keys/app/mode");
    page.click(button("Edit"));
    page.fill(field("Value"), "edited draft");
    page.click(button("Save…"));
    network.expire_token();
    // A poll in the background may notice the expiry first.
    page.eval("document.querySelector('.editor .primary')?.click()");
    page.wait_text(EXPIRED);
    assert!(!page.text().contains("draft"));
    sign_in(&page, ROOT);
    assert_eq!(page.value_of(field("Value")), "edited draft");
    assert_eq!(dashboard.get("/app/mode").unwrap(), "slow");

    network.expire_token();
    page.visit("#/keys/app/");
    sign_in(&page, ANN);
    page.visit("#/keys/app/");
    page.click(link("New key"));
    assert_eq!(page.value_of(field("Value")), "");
    page.visit("#/keys/app/mode");
    page.wait(".value");
    assert!(!page.shows("textarea"));
}

#[test]
fn a_rejection_is_shown_after_entering_through_a_link() {
    let dashboard = start_with_secrets();
    let page = Access::SignedIn.open(&dashboard.url("#/keys/app/mode"));
    page.click(button("Edit"));
    page.fill(field("Value"), "wrong");
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text("Saved as revision 3");
    dashboard.poll_once("/app/", 3, "watcher=web&rejected=bad+mode");
    page.wait_text("1 rejected (web: bad mode)");
}

#[test]
fn root_sees_the_clients_after_entering_through_a_link() {
    let dashboard = Dashboard::start().with(Access::SignedIn);
    dashboard.open("#/cluster").wait("#clients-title");
}

#[test]
fn a_failed_member_is_reported_after_signing_in() {
    let mut cluster = Cluster::start(3, &["--bcrypt-cost=4"]);
    let leader = cluster.leader();
    let (addr, follower) = (cluster.client(leader).addr(), (leader + 1) % 3);
    Access::SignedIn.enable(addr);
    let page = Access::SignedIn.open(&format!("http://{addr}/ui/#/keys/"));
    page.wait_text("No keys.");
    cluster.member(follower).kill();
    page.wait_text(&format!("Cluster problem: n{follower} is not responding"));
}

/// With `metrics-auth`, two routes respond with 401 to a user whose token is valid.
#[test]
fn a_route_for_root_does_not_end_the_session_of_another_user() {
    let mut dashboard = Dashboard::of(Server::start(&["--bcrypt-cost=4", "--metrics-auth"]));
    dashboard.enable_authentication(&[("READ", "/app/")]);
    let page = Browser::shared().open(&dashboard.url("#/cluster"));
    sign_in(&page, ANN);
    page.wait_text("You do not have permission to view the cluster status.");
    page.wait_text("Only the root user can view metrics.");
    assert!(!page.shows("dialog") && !page.shows(text(EXPIRED)));
}
