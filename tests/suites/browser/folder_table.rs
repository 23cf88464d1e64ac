//! Tests the live table of a folder's contents.

use super::{
    dashboard::Dashboard,
    locator::{button, field, link, role},
    page::Page,
};

/// Waits for a row whose cells, joined by `|`, match a regular expression.
fn wait_row(page: &Page, pattern: &str) {
    page.wait_until(&format!(
        "[...document.querySelectorAll('.folder-table tbody tr')].some(row => \
         /^{pattern}$/.test([...row.cells].map(cell => cell.textContent).join('|')))"
    ));
}

#[test]
fn folder_shows_its_keys_and_follows_changes() {
    const TIME: &str = r"[-\d ]*\d\d:\d\d:\d\d";
    for dashboard in Dashboard::each() {
        let long = format!("a{}", "ä".repeat(1000));
        dashboard.put_all([
            ("app/db/x", ""),
            ("app/long", &long),
            ("app/text", "<b>one</b>\n two"),
        ]);
        dashboard.put_all([("app/bytes", [0xff_u8, 0])]);
        let page = dashboard.open("#/keys?key=app/");
        wait_row(&page, r"db\/\|1 key\|\|\|");
        wait_row(&page, &format!(r"text\|<b>one<\/b> two\|15 B\|\|{TIME}"));
        wait_row(&page, &format!(r"long\|aä+…\|2.0 KiB\|\|{TIME}"));
        wait_row(&page, &format!(r"bytes\|binary\|2 B\|\|{TIME}"));

        dashboard.put("app/text", "changed");
        dashboard.put("app/db/y", "");
        dashboard.delete("app/long");
        wait_row(&page, r"text\|changed\|.*");
        wait_row(&page, r"db\/\|2 keys.*");
        page.wait_gone(link("long"));

        page.click(link("New key"));
        page.fill(field("Key"), "app/session");
        page.fill(role("spinbutton", "TTL"), "30");
        page.click(button("Create"));
        page.wait_text("Expires");
        page.click(link("app/"));
        wait_row(&page, &format!(r"session\|empty\|0 B\|2\d min( \d+ s)?\|{TIME}"));
        page.screenshot("folder");
        page.click(link("text"));
        page.wait_until("location.hash === '#/keys?key=app/text'");
    }
}

#[test]
fn large_folder_is_shown_in_pages() {
    for dashboard in Dashboard::each() {
        dashboard.put_all((0..150).map(|number| (format!("big/{number:03}"), "x")));
        let page = dashboard.open("#/keys?key=big/");
        page.click(button("Next page"));
        page.wait(link("149"));
        assert!(!page.shows(link("099")));
        dashboard.put("big/120", "changed");
        wait_row(&page, r"120\|changed\|.*");
        page.click(button("Previous page"));
        page.wait(link("099"));
    }
}
