//! Tests that the dashboard's work does not grow with the number of keys or changes. It counts
//! requests and elements, which do not depend on the speed of the machine.

use std::thread;

use super::{
    dashboard::Dashboard,
    locator::{Locator, role},
    page::Page,
};

const KEYS: usize = 100_000;
const CHANGES: usize = 2000;
const CHANGES_PER_REVISION: usize = 50;

/// Loading the whole folder would take 100 requests.
const OPEN_REQUESTS_MAX: u64 = 25;
const CHANGE_REQUESTS_MAX: u64 = CHANGES as u64 / 20;
/// Far more elements than the page needs, and far fewer than there are keys.
const ELEMENTS_MAX: u64 = 2000;

/// Returns the number of completed requests for keys since the previous call.
fn take_request_count(page: &Page) -> u64 {
    let script = "{
        const entries = performance.getEntriesByType('resource');
        performance.clearResourceTimings();
        entries.filter(entry => entry.name.includes('/kv')).length
    }";
    page.eval(script).as_u64().unwrap()
}

fn assert_few_elements(page: &Page) {
    let elements = page.eval("document.querySelectorAll('*').length").as_u64().unwrap();
    assert!(elements < ELEMENTS_MAX, "{elements} elements");
}

fn entry(number: usize) -> Locator {
    role("treeitem", &format!("key-{number:05}"))
}

fn write_changes(dashboard: &Dashboard) {
    for first in (0..CHANGES).step_by(CHANGES_PER_REVISION) {
        let numbers = first..first + CHANGES_PER_REVISION;
        dashboard.put_all(numbers.map(|number| (format!("big/key-{number:05}"), "value two")));
    }
}

#[test]
fn large_folder_needs_few_requests_and_elements() {
    for dashboard in Dashboard::each() {
        dashboard.put_all((0..KEYS).map(|number| (format!("big/key-{number:05}"), "value one")));
        let page = dashboard.open("#/keys?key=big/");
        page.wait(".folder-table tbody tr");
        assert_few_elements(&page);
        page.click(entry(5));
        page.wait(".value");
        page.press("End");
        page.wait(entry(KEYS - 1));
        page.press("Home");
        page.wait(entry(5));
        let requests = take_request_count(&page);
        assert!(
            (1..OPEN_REQUESTS_MAX).contains(&requests),
            "{requests} requests to open the folder"
        );

        thread::scope(|scope| {
            scope.spawn(|| write_changes(&dashboard));
            for number in [10, 11, 12] {
                page.click(entry(number));
                page.wait_until(&format!("document.title.startsWith('big/key-{number:05}')"));
            }
        });
        // Changes arrive in order, so the page has processed all others when it shows this one.
        dashboard.put("big/key-00012", "value three");
        page.wait_text("value three");
        let requests = take_request_count(&page);
        assert!(requests < CHANGE_REQUESTS_MAX, "{requests} requests for {CHANGES} changes");
        assert_few_elements(&page);
    }
}
