//! Tests signing in, and that permissions limit what a user can read and write.

use super::{
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link, role},
};

#[test]
fn permissions_limit_reads_and_writes() {
    let Some(browser) = Browser::shared() else { return };
    let mut dashboard = Dashboard::start();
    let keys = ["app/open/a", "app/seen/b", "app/secret/c", "other"];
    dashboard.put_all(keys.map(|key| (key, format!("value of {key}"))));
    dashboard.enable_authentication(&[("READWRITE", "app/open/"), ("READ", "app/seen/")]);
    let page = browser.open(&dashboard.url(""));
    for status in ["400", "401", "403"] {
        page.allow_problem(&format!("status of {status}"));
    }
    page.fill(field("Username"), "ann");
    page.fill(field("Password"), "wrong");
    page.press("Enter");
    page.wait_text("Incorrect username or password");
    page.fill(field("Password"), "secret");
    page.screenshot("sign-in");
    page.press("Enter");
    page.click(role("treeitem", "app/, 2 keys"));
    page.wait(role("treeitem", "open/, 1 key"));
    page.wait(role("treeitem", "seen/, 1 key"));
    assert!(!page.text().contains("secret") && !page.text().contains("other"), "{}", page.text());
    for (key, is_allowed) in [("app/open/a", true), ("app/seen/b", false)] {
        page.eval(&format!("location.hash = '#/keys?key={key}'"));
        page.wait_text(&format!("value of {key}"));
        page.click(button("Edit"));
        page.fill(field("Value"), "new");
        page.click(button("Save…"));
        page.click(button("Save"));
        page.wait_text(if is_allowed {
            "Saved as revision"
        } else {
            "Save failed: permission denied"
        });
        let expected = if is_allowed { "new".to_owned() } else { format!("value of {key}") };
        assert_eq!(dashboard.get(key).unwrap(), expected);
    }
    page.eval("location.hash = '#/keys?key=other'");
    page.wait_text("You do not have permission to read this key");
    page.eval("location.hash = '#/watch?key=app/'");
    page.wait_text("You do not have permission to read all keys under app/.");
    page.wait(link("app/seen/"));
    page.click(link("app/open/"));
    page.wait_text("Live");
}
