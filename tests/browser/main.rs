//! Tests the dashboard in Chromium, which `tests/browser/install` installs.
//!
//! If Chromium is missing, the tests fail when `CI` is set, and are otherwise skipped with a notice
//! on stderr. Set `SCREENSHOTS` to a directory to save screenshots there.

mod browser;
mod dashboard;
mod driver;
mod keyboard;
mod keys_view;
mod load;
mod locator;
mod page;
mod problems;
mod sign_in;
#[path = "../support/mod.rs"]
mod support;
mod views;
