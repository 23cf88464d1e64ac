//! Tests that the dashboard stays responsive with many keys and a high write rate.
//!
//! The test measures the CPU time of the page's main thread rather than wall-clock time, so other
//! processes on the machine do not affect it.

use std::{thread, time::Duration};

use serde_json::json;

use super::{
    browser::Browser,
    dashboard::Dashboard,
    locator::{Locator, role},
    page::Page,
    support::clock::{Deadline, pause},
};

/// CPU time limits, about ten times the actual cost.
const OPEN_SECONDS_MAX: f64 = 2.0;
const SECONDS_PER_CHANGE_MAX: f64 = 0.001;

/// Far more elements than the page needs, and far fewer than there are keys.
const ELEMENTS_MAX: u64 = 2000;

const KEYS: usize = 100_000;
const CHANGES_PER_SECOND: usize = 1000;
const SECONDS: usize = 2;

/// Returns the CPU time that the page has used so far, in seconds.
fn cpu_seconds(page: &Page) -> f64 {
    let metrics = page.send("Performance.getMetrics", json!({})).unwrap();
    let mut metrics = metrics["metrics"].as_array().unwrap().iter();
    let busy = metrics.find(|metric| metric["name"] == "TaskDuration").expect("a metric");
    busy["value"].as_f64().unwrap()
}

fn entry(number: usize) -> Locator {
    role("treeitem", &format!("key-{number:05}"))
}

/// Updates consecutive keys at a steady rate.
fn write_changes(dashboard: &Dashboard) {
    const PART: usize = CHANGES_PER_SECOND / 20;
    for part in 0..20 * SECONDS {
        let next = Deadline::after(Duration::from_millis(50));
        let numbers = part * PART..(part + 1) * PART;
        dashboard.put_all(numbers.map(|number| (format!("big/key-{number:05}"), "value two")));
        while next.left().is_some() {
            pause();
        }
    }
}

#[test]
fn large_folder_stays_responsive_under_writes() {
    let Some(browser) = Browser::shared() else { return };
    let dashboard = Dashboard::start();
    dashboard.put_all((0..KEYS).map(|number| (format!("big/key-{number:05}"), "value one")));
    let page = browser.open("about:blank");
    page.send("Performance.enable", json!({ "timeDomain": "threadTicks" })).unwrap();
    page.go(&dashboard.url("#/keys?key=big/"));
    page.click(entry(5));
    page.wait_text("value one");
    page.press("End");
    page.wait(entry(KEYS - 1));
    page.press("Home");
    page.wait(entry(5));
    let opened = cpu_seconds(&page);
    assert!(opened < OPEN_SECONDS_MAX, "opening the folder took {opened} seconds");

    thread::scope(|scope| {
        let writer = scope.spawn(|| write_changes(&dashboard));
        page.wait_text("value two");
        for number in [10, 11, 12] {
            page.click(entry(number));
            page.wait_until(&format!("document.title.startsWith('big/key-{number:05}')"));
        }
        writer.join().unwrap();
    });
    let last_key = format!("big/key-{:05}", CHANGES_PER_SECOND * SECONDS - 1);
    page.go(&dashboard.url(&format!("#/keys?key={last_key}")));
    // The previously selected key has the same value.
    page.wait_until(&format!("document.title.startsWith('{last_key}')"));
    page.wait_text("value two");
    let (busy, changes) = (cpu_seconds(&page) - opened, (CHANGES_PER_SECOND * SECONDS) as f64);
    assert!(busy < changes * SECONDS_PER_CHANGE_MAX, "{changes} changes took {busy} seconds");
    let elements = page.eval("document.querySelectorAll('*').length").as_u64().unwrap();
    assert!(elements < ELEMENTS_MAX, "{elements} elements");
}
