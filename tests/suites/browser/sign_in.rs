//! Tests signing in, and that permissions limit what a user can read and write.

use super::{
    access::{ANN, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field, link, role},
};

/// Lists the labels of the controls that are disabled for lack of permission.
const DENIED_CONTROLS: &str = "[...document.querySelectorAll(':disabled, [aria-disabled]')]\
    .filter(control => control.title.includes('permission'))\
    .map(control => control.textContent).join()";

#[test]
fn permissions_limit_reads_and_writes() {
    let browser = Browser::shared();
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
    page.visit("#/keys?key=app/open/a");
    page.click(button("Edit"));
    page.fill(field("Value"), "new");
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text("Saved as revision");
    assert_eq!(dashboard.get("app/open/a").unwrap(), "new");
    for (key, denied) in [
        ("app/seen/b", "New key,Edit,Replace with file…,Delete"),
        ("app/open/", ""),
        ("app/seen/", "New key,Upload files…,Delete folder…"),
        ("app/", "Delete folder…"),
        ("app/&new", ""),
    ] {
        page.eval(&format!("location.hash = '#/keys?key={key}'"));
        page.wait_until(&format!("{DENIED_CONTROLS} === '{denied}'"));
    }
    page.fill(field("Key"), "app/seen/new");
    page.wait_text("You do not have permission to write this key.");
    page.wait_until(&format!("{DENIED_CONTROLS} === 'Create'"));
    page.screenshot("denied");
    page.fill(field("Key"), "app/open/new");
    page.click(button("Create"));
    page.wait_text("app/open/new created");
    page.visit("#/keys?key=other");
    page.wait_text("You do not have permission to read this key");
    page.visit("#/watch?key=app/");
    page.wait_text("You do not have permission to read all keys under app/.");
    page.wait(link("app/seen/"));
    page.click(link("app/open/"));
    page.wait_text("Live");
}

#[test]
fn the_tree_follows_every_folder_that_a_user_may_read() {
    let mut dashboard = Dashboard::start();
    dashboard.put_all([("/a/selected", "first"), ("/b/old", ""), ("/c/old", "")]);
    dashboard.enable_authentication(&[("READ", "/a/"), ("READ", "/b/"), ("READ", "/c/")]);
    let page = Browser::shared().open(&dashboard.url("#/keys/b/old"));
    page.allow_problem("status of 403");
    sign_in(&page, ANN);
    page.wait(role("treeitem", "old"));
    page.visit("#/keys/a/selected");
    page.wait_text("first");
    // Once a change has arrived, the stream is open, and the tree was loaded before that.
    dashboard.put("/a/streamed", "");
    page.wait(".tree .row.added");
    dashboard.put_all([("/b/new", ""), ("/c/new", "")]);
    dashboard.delete("/b/old");
    page.wait(role("treeitem", "new"));
    page.wait(role("treeitem", "c/, 2 keys"));
    page.wait_gone(role("treeitem", "old"));
}
