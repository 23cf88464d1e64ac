//! Tests the Services view.

use super::{
    access::{ANN, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link, role, text},
};

#[test]
fn instances_appear_and_disappear_without_a_reload() {
    for dashboard in Dashboard::each() {
        let page = dashboard.open("");
        page.click(link("Services"));
        page.wait_text("No services are registered");
        page.screenshot("services-empty");
        let described = r#"{"host":"::1","port":81,"tags":["canary"],"meta":{"zone":"<b>a</b>"}}"#;
        dashboard.put_all([("/services/web/a", "10.0.0.1:80"), ("/services/web/b", described)]);
        page.wait(link("web, 2 instances"));
        for shown in ["10.0.0.1:80", "[::1]:81", "canary", "zone=<b>a</b>"] {
            page.wait_text(shown);
        }
        dashboard.put("/services/web/a", "10.0.0.9:80");
        page.wait_text("10.0.0.9:80");
        dashboard
            .put_all([("/services/db/main", "db.example:5432"), ("/services/web/c", "no port")]);
        page.wait_text("1 invalid registration skipped");
        page.wait(link("/services/web/c"));
        page.screenshot("services");
        page.fill(role("searchbox", "Filter instances"), "CANARY");
        page.wait_gone(text("10.0.0.9:80"));
        dashboard.delete("/services/web/b");
        page.wait_text("No instances.");
        page.click(link("db, 1 instance"));
        page.click(link("main"));
        page.wait_until("location.hash === '#/keys/services/db/main'");
    }
}

#[test]
fn buttons_drain_and_resume_instances_and_hosts() {
    for dashboard in Dashboard::each() {
        dashboard.put_all([("/services/web/a b", "[::1]:80"), ("/services/web/c", "[::1]:81")]);
        let page = dashboard.open("#/services/web");
        for (subject, key, summary) in [
            ("web/a b", "/services/_drained/instances/web/a b", "2 instances, 1 drained"),
            ("host ::1", "/services/_drained/hosts/::1", "2 instances, 2 drained"),
        ] {
            page.click(button(&format!("Drain {subject}")));
            page.click(button("Drain"));
            page.wait_text(summary);
            assert!(dashboard.get(key).is_some());
            page.screenshot("services-drained");
            page.click(button(&format!("Resume {subject}")));
            page.wait_gone(text(summary));
            assert_eq!(dashboard.get(key), None);
        }
    }
}

#[test]
fn a_drain_can_be_resumed_after_its_instance_has_stopped() {
    const INSTANCE: &str = "/services/_drained/instances/web/a";
    const HOST: &str = "/services/_drained/hosts/10.0.0.2";
    let mut dashboard = Dashboard::start();
    dashboard.put_all([
        ("/services/web/a", "10.0.0.1:80"),
        (HOST, ""),
        ("/services/_drained/instances/vault/a", ""),
    ]);
    dashboard.enable_authentication(&[
        ("READ", "/services/web/"),
        ("READWRITE", "/services/_drained/instances/web/"),
        ("READWRITE", "/services/_drained/hosts/"),
    ]);
    let page = Browser::shared().open(&dashboard.url("#/services/web"));
    sign_in(&page, ANN);
    page.click(button("Drain web/a"));
    page.click(button("Drain"));
    page.wait_text("1 instance, 1 drained");
    dashboard.delete("/services/web/a");
    page.wait_text("No instances.");
    page.wait(button("Resume web/a"));
    page.screenshot("services-stopped-and-drained");
    assert!(!page.text().contains("vault"));
    for (subject, key) in [("web/a", INSTANCE), ("host 10.0.0.2", HOST)] {
        let resume = button(&format!("Resume {subject}"));
        page.click(resume.clone());
        page.wait_gone(resume);
        assert_eq!(dashboard.get(key), None);
    }
}

#[test]
fn user_sees_only_readable_services() {
    let browser = Browser::shared();
    let mut dashboard = Dashboard::start();
    dashboard.put_all([("/services/db/a", "10.0.0.2:5432"), ("/services/web/a", "10.0.0.1:80")]);
    dashboard.enable_authentication(&[("READ", "/services/web/")]);
    let page = browser.open(&dashboard.url("#/services/db"));
    page.allow_problem("status of 401");
    page.fill(field("Username"), "ann");
    page.fill(field("Password"), "secret");
    page.press("Enter");
    page.wait_problem("status of 403");
    page.wait_text("You do not have permission to read these services.");
    page.click(link("web, 1 instance"));
    page.wait_text("10.0.0.1:80");
    assert!(!page.shows(link("db, 1 instance")));
    page.wait_until("document.querySelector('[aria-label=\"Drain web/a\"]').disabled");
}
