//! Tests the dashboard in Chromium, and briefly in Firefox. `tests/suites/browser/install` installs both.
//!
//! Set `SCREENSHOTS` to a directory to save screenshots there.

mod access;
mod actors;
mod bad_day;
mod browser;
mod dashboard;
mod driver;
mod editing;
mod examples;
mod firefox;
mod folder_table;
mod keyboard;
mod keys_view;
mod load;
mod locator;
mod network;
mod page;
mod problems;
mod reverse_proxy;
mod services_view;
mod sessions;
mod sign_in;
mod status;
mod trials;
mod views;
mod watch_view;
