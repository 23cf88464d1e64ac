//! What the dashboard says about deployments that are on trial, or have failed.

use serde_json::json;

use super::{
    access::{ANN, sign_in},
    browser::Browser,
    dashboard::Dashboard,
    locator::{button, field},
    page::Page,
};

/// Changes `/app/mode` to `bad` in revision 3, which is on trial.
fn open_trial(dashboard: &Dashboard) {
    dashboard.put("/app/mode", "slow");
    let write = json!({"key": "L2FwcC9tb2Rl", "value": "YmFk", "mod_revision": 2});
    dashboard.call("trials/open", &json!({"id": 1, "writes": [write]}));
}

/// Renews the trial, so that it outlasts a slow browser, or ends it.
fn update(dashboard: &Dashboard, action: &str) {
    dashboard.call("trials/update", &json!({"id": 1, "action": action}));
}

fn cancel_dialog(page: &Page) {
    page.press("Escape");
    page.wait_gone("dialog");
}

#[test]
fn an_open_trial_is_shown_until_it_ends() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/keys/app/");
    open_trial(&dashboard);
    page.wait_text("Revision 3 is on trial");
    update(&dashboard, "ACCEPT");
    page.wait_until("!document.body.innerText.includes('on trial')");
}

#[test]
fn a_change_to_a_key_on_trial_says_what_it_does_to_the_deployment() {
    let dashboard = Dashboard::start();
    let page = dashboard.open("#/keys/app/");
    open_trial(&dashboard);
    let effect = "out of the trial, and is not reverted";
    for (view, action) in [
        ("#/keys/app/", "Delete folder…"),
        ("#/keys/app/mode", "Delete"),
        ("#/keys/app/mode?history", "Restore previous value…"),
    ] {
        update(&dashboard, "RENEW");
        page.visit(view);
        page.click(button(action));
        page.wait_text(effect);
        cancel_dialog(&page);
    }
    update(&dashboard, "RENEW");
    page.visit("#/keys/app/mode");
    page.click(button("Edit"));
    page.fill(field("Value"), "fast");
    page.click(button("Save…"));
    page.click(button("Save"));
    page.wait_text(effect);
    page.screenshot("key-on-trial");
    assert_eq!(dashboard.get("/app/mode").as_deref(), Some("bad"));
    page.click(button("Save anyway"));
    page.wait_text("Saved as revision 4");
}

#[test]
fn the_history_marks_a_failed_deployment_and_warns_before_restoring_it() {
    let dashboard = Dashboard::start();
    open_trial(&dashboard);
    update(&dashboard, "REVERT");
    let page = dashboard.open("#/keys/app/mode?history");
    let marks = "[...document.querySelectorAll('.changes summary')].map(summary => \
        /automatic revert|failed deployment/.exec(summary.innerText)).join()";
    page.wait_until(&format!("{marks} === 'automatic revert,failed deployment,'"));
    page.click(button("Restore previous value…"));
    page.wait_text("This value is from a failed deployment, which revision 4 has undone.");
    page.screenshot("history-failed-deployment");
}

#[test]
fn a_reader_sees_a_trial_and_that_rejections_are_withheld() {
    let mut dashboard = Dashboard::start();
    dashboard.enable_authentication(&[("READ", "/app/")]);
    let page = Browser::shared().open(&dashboard.url("#/keys/app/mode"));
    page.allow_problem("status of 403");
    open_trial(&dashboard);
    sign_in(&page, ANN);
    page.wait_text("rejections are shown only to users who may write here. Revision 3 is on trial");
}
