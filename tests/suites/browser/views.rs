//! Tests the Watch and Cluster views, and the layout of all views across screen sizes and color
//! schemes.

use super::{
    dashboard::Dashboard,
    locator::{button, link},
};

#[test]
fn watch_view_streams_and_pauses_changes() {
    for dashboard in Dashboard::each() {
        dashboard.put_all([("app/a", "earlier"), ("other", "x")]);
        let page = dashboard.open("#/watch?key=app/&since=all");
        page.wait_text("earlier");
        page.wait_text("Live");
        dashboard.put_all([("app/b", "later"), ("other", "unrelated")]);
        page.wait_text("later");
        dashboard.delete("app/a");
        page.wait_text("3 changes");
        assert!(!page.text().contains("unrelated"));
        page.click(button("Pause"));
        dashboard.put("app/c", "while paused");
        page.wait(button("Resume (1 new)"));
        assert!(!page.text().contains("while paused"));
        page.click(button("Resume (1 new)"));
        page.wait_text("while paused");
    }
}

#[test]
fn watch_view_starts_on_an_empty_history() {
    for dashboard in Dashboard::each() {
        let page = dashboard.open("#/watch?since=all");
        page.wait_text("There is no history yet.");
        dashboard.put("key", "first value");
        page.wait_text("first value");
    }
}

#[test]
fn cluster_view_shows_members_and_load() {
    for dashboard in Dashboard::each() {
        let page = dashboard.open("");
        page.click(link("Cluster"));
        page.wait_text("1 member");
        let member = page.text_of(".block-table tbody tr");
        assert!(member.starts_with("n1") && member.contains("leader"), "{member}");
        page.wait_text("Load on n1");
        page.wait_text("Actor mailboxes");
        // Rates and request counts appear only after the second scrape.
        page.wait_text("Requests by type");
        page.wait_until(
            "/^[\\d.,]+\\/s$/.test(document.querySelector('.figure .reading').textContent)",
        );
        page.set_size(1280, 1300);
        page.screenshot("cluster-load");
    }
}

/// Lists the scroll containers whose content overflows horizontally. Such overflow does not show in
/// the width of the document.
const OVERFLOWING: &str = "[...document.querySelectorAll('main, .tree, .keys-detail, .watch-list, .service-detail, .drain-list')]\
    .filter(element => element.scrollWidth > element.clientWidth)\
    .map(element => element.className)";

/// Only the content of a view scrolls, and never horizontally. Set `SCREENSHOTS` to see the result.
#[test]
fn views_fit_desktop_and_phone_screens() {
    for dashboard in Dashboard::each() {
        let long = "word ".repeat(100);
        dashboard.put_all([
            ("a/key", long.as_str()),
            (&"long-name".repeat(20), r#"{"a":[1,true,"x"]}"#),
        ]);
        let instance = r#"{"host":"web-1.eu-central.internal.example","port":8080,"tags":["v2"]}"#;
        let id = "long-id".repeat(20);
        dashboard.put_all([
            (format!("/services/web/{id}"), instance),
            (format!("/services/_drained/instances/db/{id}"), ""),
        ]);
        let page = dashboard.open("");
        for (name, view, shown) in [
            ("keys", "#/keys", "long-name"),
            ("key", "#/keys?key=a/key", "word"),
            ("folder", "#/keys?key=&details", "Modified"),
            ("services", "#/services", "web-1"),
            ("drains", "#/services", "db/long-id"),
            ("watch", "#/watch?since=all", "4 changes"),
            ("cluster", "#/cluster", "leader"),
        ] {
            page.go(&dashboard.url(view));
            page.wait_text(shown);
            for (width, scheme) in [(1280, "light"), (1280, "dark"), (360, "dark"), (360, "light")]
            {
                page.set_size(width, 800);
                page.set_color_scheme(scheme);
                page.screenshot(&format!("{name}-{width}-{scheme}"));
                for (side, limit) in [("Width", width), ("Height", 800)] {
                    let needed = page.eval(&format!("document.documentElement.scroll{side}"));
                    assert!(needed.as_u64().unwrap() <= limit.into(), "{name}: {side} is {needed}");
                }
                assert_eq!(
                    page.eval(OVERFLOWING),
                    serde_json::json!([]),
                    "{name} at {width} pixels"
                );
            }
        }
    }
}
