//! Tests the browser driver that the other tests rely on, using a small fixture page.

use std::{env, net::SocketAddr, panic::catch_unwind, process::Command};

use rustix::process::test_kill_process_group;
use test_support::{clock::poll, fake::FakeEndpoint};

use super::{
    browser::{Browser, find_binary},
    locator::{button, field, link, role, text},
};

const PAGE: &str = r##"<!doctype html><title>Small page</title>
<style>main { width: 50vw } @media (prefers-color-scheme: dark) { body { background: black } }</style>
<main>
  <h1>Hello</h1><p hidden>secret</p>
  <label>Name <input id=name></label>
  <label><input type=checkbox id=agree> Agree</label>
  <button id=save aria-label="Save it">S</button> <button disabled>Later</button>
  <a href="#other">Other section</a>
  <ul></ul>
</main>
<script src="/script.js"></script>"##;

const SCRIPT: &str = "
const list = document.querySelector('ul'), field = document.querySelector('#name');
const add = text => list.appendChild(document.createElement('li')).textContent = text;
document.querySelector('#save').onclick = () => setTimeout(add, 50, 'saved ' + field.value);
field.onkeydown = event => { if (event.key === 'Enter') add((event.ctrlKey ? 'ctrl ' : '') + 'enter'); };
";

const POLICY: &str =
    "default-src 'none'; script-src 'self'; style-src 'unsafe-inline'; connect-src 'self'";

/// Serves the fixture page and its script, and 404 for any other path.
fn serve_page() -> SocketAddr {
    FakeEndpoint::new().serve(|mut request| {
        let (status, media_type, body) = match request.line() {
            "GET /" => ("200 OK", "text/html", PAGE),
            "GET /script.js" => ("200 OK", "text/javascript", SCRIPT),
            _ => ("404 Not Found", "text/plain", ""),
        };
        request.send_raw(&format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Type: {media_type}\r\nContent-Length: {}\r\n\
             Content-Security-Policy: {POLICY}\r\n\r\n{body}",
            body.len()
        ));
    })
}

#[test]
fn driver_sends_mouse_and_keyboard_input() {
    let browser = Browser::shared();
    let page = browser.open(&format!("http://{}/", serve_page()));
    page.wait_text("Hello");
    assert!(!page.shows(text("secret")) && !page.shows("p"), "the paragraph is hidden");
    page.fill(field("Name"), "Ann");
    page.fill(field("Name"), "Zoë");
    page.type_text(" & co");
    page.click(button("Save it"));
    page.wait_text("saved Zoë & co");
    assert_eq!(page.value_of("#name"), "Zoë & co");
    page.click(field("Name"));
    page.press("Control+Enter");
    page.press("Enter");
    assert_eq!(page.text_of("ul"), "saved Zoë & co\nctrl enter\nenter");
    for (focused, key) in
        [("textbox Name", "Tab"), ("checkbox Agree", " "), ("checkbox Agree", "Tab")]
    {
        assert_eq!(page.focused(), focused);
        page.press(key);
    }
    assert_eq!(page.focused(), "button Save it");
    page.wait("#agree:checked");
    page.click(role("checkbox", "Agree"));
    page.wait_gone("#agree:checked");
    page.click(link("Other section"));
    page.wait_until("location.hash === '#other'");
    page.set_size(400, 300);
    page.set_color_scheme("dark");
    assert_eq!(page.eval("document.querySelector('main').offsetWidth"), 200);
    assert_eq!(page.eval("getComputedStyle(document.body).backgroundColor"), "rgb(0, 0, 0)");
    page.eval("localStorage.setItem('seen', 'yes')");
    page.reload();
    assert!(!page.shows("li"));
    let url = page.eval("location.href");
    let sibling = page.open_sibling(url.as_str().unwrap());
    assert_eq!(sibling.eval("localStorage.getItem('seen')"), "yes");
    let other = browser.open(url.as_str().unwrap());
    assert_eq!(other.eval("localStorage.getItem('seen')"), serde_json::Value::Null);
}

#[test]
fn unexpected_page_problems_fail_the_test() {
    let browser = Browser::shared();
    let url = format!("http://{}/", serve_page());
    let other_server = serve_page();
    let problems = [
        ("console.error('wrong', 7)", "wrong\" 7"),
        ("setTimeout(() => { throw new Error('thrown') })", "thrown"),
        ("void Promise.reject(new Error('rejected'))", "rejected"),
        ("fetch('/missing').then(() => 1)", "404"),
        ("document.querySelector('ul').innerHTML = '<img src=x onerror=alert(1)>'", "img-src"),
        (
            "document.querySelector('ul').innerHTML = '<b onclick=alert(1)>b</b>'",
            "inline event handler",
        ),
        (&format!("void fetch('http://{other_server}/').catch(() => 1)"), "connect-src"),
    ];
    let page = browser.open(&url);
    // Chromium logs a second message for a policy violation.
    page.allow_problem("violates the document's Content Security Policy");
    for (script, problem) in problems {
        page.eval(script);
        page.wait_problem(problem);
    }
    drop(page);
    let page = std::panic::AssertUnwindSafe(browser.open(&url));
    page.eval("console.error('unexpected')");
    let failure = catch_unwind(move || drop(page)).expect_err("the drop should panic");
    assert!(failure.downcast_ref::<String>().unwrap().contains("unexpected"));
}

#[test]
fn browser_exits_on_drop() {
    let binary = find_binary();
    let browser = Browser::start(&binary);
    let group = browser.process_group();
    assert!(test_kill_process_group(group).is_ok());
    drop(browser);
    let has_ended = || test_kill_process_group(group).is_err().then_some(());
    assert!(poll(super::page::WAIT, has_ended).is_some(), "browser processes are still running");
}

/// Runs another test of this binary in a child process that cannot find Chromium.
#[test]
fn missing_chromium_fails_the_test() {
    const TEST: &str = "driver::browser_exits_on_drop";
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", TEST]).env_clear();
    let failed = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&failed.stdout);
    assert!(!failed.status.success(), "{failed:?}");
    assert!(stdout.contains("chromium-headless-shell is not installed"), "{stdout}");
    assert!(stdout.contains("CONTRIBUTING.md"), "{stdout}");
}
