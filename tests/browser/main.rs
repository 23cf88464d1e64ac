//! Tests the dashboard in Chromium, and briefly in Firefox. `tests/browser/install` installs both.
//!
//! If a program is missing, its tests fail when `CI` is set, and are otherwise skipped with a
//! notice on stderr. Set `SCREENSHOTS` to a directory to save screenshots there.

mod bad_day;
mod browser;
mod dashboard;
mod driver;
mod firefox;
mod folder_table;
mod keyboard;
mod keys_view;
mod load;
mod locator;
mod page;
mod problems;
mod programs;
mod reverse_proxy;
mod services_view;
mod sign_in;
#[path = "../support/mod.rs"]
mod support;
mod views;
