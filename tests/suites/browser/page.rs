//! Drives a browser page through mouse and keyboard input, and inspects what it displays.
//!
//! Each method waits for its element and fails after [`WAIT`]. Dropping a page fails the test if
//! the page had unexpected problems. When a test fails, the text of its pages is printed and a
//! screenshot is saved.

use std::{env, fs, path::Path, sync::Arc, thread, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use test_support::clock::poll;

use super::{
    browser::{Browser, CommandError},
    keyboard::key_events,
    locator::Locator,
    problems::Problems,
};

/// The timeout for anything to appear on a page, generous enough for a busy machine.
pub const WAIT: Duration = Duration::from_secs(30);

/// How much of a page's text is printed when a test fails.
const TEXT_CHARS_SHOWN: usize = 3000;

/// Returns the center of an element if it is stationary and enabled, and a click there would reach it.
const CLICK_POINT: &str = "async function() {
    this.scrollIntoView({ block: 'center', behavior: 'instant' });
    const middle = () => {
        const box = this.getClientRects()[0];
        return box && [box.x + box.width / 2, box.y + box.height / 2];
    };
    const before = middle();
    await new Promise(requestAnimationFrame);
    const point = middle();
    if (!point || String(point) !== String(before)) return null;
    if (this.disabled || this.ariaDisabled === 'true') return null;
    const top = document.elementFromPoint(...point);
    return this.contains(top) || top?.closest('label')?.control === this ? point : null;
}";

/// An open page.
#[derive(Debug)]
pub struct Page<'a> {
    browser: &'a Browser,
    context: String,
    session: String,
    problems: Arc<Problems>,
}

impl<'a> Page<'a> {
    /// Opens `url` in a new browser context.
    pub fn open(browser: &'a Browser, url: &str) -> Page<'a> {
        let context = browser.send("", "Target.createBrowserContext", json!({})).unwrap();
        Page::open_in(browser, context["browserContextId"].as_str().unwrap().to_owned(), url)
    }

    /// Opens another page that shares this page's cookies and storage.
    pub fn open_sibling(&self, url: &str) -> Page<'a> {
        Page::open_in(self.browser, self.context.clone(), url)
    }

    fn open_in(browser: &'a Browser, context: String, url: &str) -> Page<'a> {
        let send = |method: &str, params| browser.send("", method, params).unwrap();
        let target =
            json!({ "url": "about:blank", "browserContextId": context, "newWindow": true });
        let target = send("Target.createTarget", target);
        let target = json!({ "targetId": target["targetId"], "flatten": true });
        let session =
            send("Target.attachToTarget", target)["sessionId"].as_str().unwrap().to_owned();
        let problems = browser.collect_problems(&session);
        let page = Page { browser, context, session, problems };
        for domain in ["Runtime", "Log", "Page", "Inspector"] {
            page.send(&format!("{domain}.enable"), json!({})).unwrap();
        }
        page.send("Emulation.setFocusEmulationEnabled", json!({ "enabled": true })).unwrap();
        page.go(url);
        page
    }

    /// Sends a debugging protocol command to the page.
    pub fn send(&self, method: &str, params: Value) -> Result<Value, CommandError> {
        self.browser.send(&self.session, method, params)
    }

    /// Navigates to a URL and waits until it has loaded.
    pub fn go(&self, url: &str) {
        let response = self.send("Page.navigate", json!({ "url": url })).unwrap();
        assert_eq!(response.get("errorText"), None, "{url}");
        self.wait_until("document.readyState === 'complete'");
    }

    /// Changes the URL's fragment, such as to `#/keys/app/`, without loading the page again.
    pub fn visit(&self, fragment: &str) {
        self.eval(&format!("location.hash = {}", Value::from(fragment)));
        self.run_queued_events();
    }

    /// Reloads the page and waits until it is loaded.
    pub fn reload(&self) {
        self.eval("window.isOldPage = true");
        self.send("Page.reload", json!({})).unwrap();
        self.wait_until("!window.isOldPage && document.readyState === 'complete'");
    }

    /// Evaluates a JavaScript expression and returns its value, awaiting it if it is a promise.
    pub fn eval(&self, expression: &str) -> Value {
        self.try_eval(expression)
            .unwrap_or_else(|CommandError(error)| panic!("{expression}: {error}"))
    }

    fn try_eval(&self, expression: &str) -> Result<Value, CommandError> {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        value_of(self.send("Runtime.evaluate", params)?)
    }

    /// Waits until a JavaScript expression is true.
    pub fn wait_until(&self, expression: &str) {
        let is_true = || (self.try_eval(expression).ok()? == true).then_some(());
        assert!(poll(WAIT, is_true).is_some(), "still false after {WAIT:?}: {expression}");
    }

    /// Waits until an element is visible.
    pub fn wait(&self, element: impl Into<Locator>) {
        self.element(&element.into());
    }

    /// Waits until the page displays `part`.
    pub fn wait_text(&self, part: &str) {
        self.wait(super::locator::text(part));
    }

    /// Waits until no matching element is visible.
    pub fn wait_gone(&self, element: impl Into<Locator>) {
        let element = element.into();
        let is_gone = || element.find(self).ok()?.is_none().then_some(());
        assert!(poll(WAIT, is_gone).is_some(), "still visible after {WAIT:?}: {element:?}");
    }

    /// Returns whether an element is currently visible.
    pub fn shows(&self, element: impl Into<Locator>) -> bool {
        element.into().find(self).unwrap().is_some()
    }

    /// Clicks an element with the mouse, as soon as it is visible, enabled and not covered.
    pub fn click(&self, element: impl Into<Locator>) {
        let element = element.into();
        let point = poll(WAIT, || {
            let object = element.find(self).ok()??;
            let point = self.try_call(&object, CLICK_POINT).ok()?;
            Some((point[0].as_f64()?, point[1].as_f64()?))
        });
        let (x, y) = point.unwrap_or_else(|| panic!("not clickable: {element:?}"));
        for event in ["mouseMoved", "mousePressed", "mouseReleased"] {
            let button = if event == "mouseMoved" { "none" } else { "left" };
            let event = json!({ "type": event, "x": x, "y": y, "button": button, "clickCount": 1 });
            self.send("Input.dispatchMouseEvent", event).unwrap();
        }
        self.run_queued_events();
    }

    /// Lets the page handle a `hashchange`, so that the next check does not see the previous view.
    fn run_queued_events(&self) {
        // This fails if another document is being loaded.
        _ = self.try_eval("new Promise((done) => setTimeout(done))");
    }

    /// Presses a key, such as `Enter`, `a` or `Control+Enter`.
    pub fn press(&self, key: &str) {
        for event in key_events(key) {
            self.send("Input.dispatchKeyEvent", event).unwrap();
        }
    }

    /// Types text into the focused element, one key at a time.
    pub fn type_text(&self, text: &str) {
        for character in text.chars() {
            self.press(&character.to_string());
        }
    }

    /// Replaces the content of a field in a single edit, as pasting does.
    pub fn fill(&self, field: impl Into<Locator>, text: &str) {
        self.click(field);
        self.press("Control+a");
        self.send("Input.insertText", json!({ "text": text })).unwrap();
    }

    /// Pastes text into the focused element through the clipboard, which keeps its line endings.
    pub fn paste(&self, text: &str) {
        self.eval(&format!(
            "addEventListener('copy', event => {{
                event.clipboardData.setData('text/plain', {});
                event.preventDefault();
            }}, {{ once: true }})",
            Value::from(text)
        ));
        self.press("Control+c");
        self.press("Control+v");
    }

    /// Returns the visible text of an element.
    pub fn text_of(&self, element: impl Into<Locator>) -> String {
        self.read(&element.into(), "function() { return this.innerText; }")
    }

    /// Returns the content of a field.
    pub fn value_of(&self, element: impl Into<Locator>) -> String {
        self.read(&element.into(), "function() { return this.value; }")
    }

    /// Returns the visible text of the whole page.
    pub fn text(&self) -> String {
        self.eval("document.body.innerText").as_str().unwrap().to_owned()
    }

    /// Returns the role and accessible name of the focused element.
    pub fn focused(&self) -> String {
        let element = self
            .send("Runtime.evaluate", json!({ "expression": "document.activeElement" }))
            .unwrap();
        let query = json!({ "objectId": element["result"]["objectId"], "fetchRelatives": false });
        let tree = self.send("Accessibility.getPartialAXTree", query).unwrap();
        let node = &tree["nodes"][0];
        let part = |name: &str| node[name]["value"].as_str().unwrap_or_default().to_owned();
        format!("{} {}", part("role"), part("name"))
    }

    /// Sets the viewport size in pixels.
    pub fn set_size(&self, width: u32, height: u32) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.send("Emulation.setDeviceMetricsOverride", size).unwrap();
    }

    /// Sets the preferred color scheme: `light` or `dark`.
    pub fn set_color_scheme(&self, scheme: &str) {
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.send("Emulation.setEmulatedMedia", features).unwrap();
    }

    /// Saves a screenshot in the directory that `SCREENSHOTS` names, if that variable is set.
    pub fn screenshot(&self, name: &str) {
        if let Some(directory) = env::var_os("SCREENSHOTS") {
            fs::create_dir_all(&directory).unwrap();
            self.save_screenshot(&Path::new(&directory).join(format!("{name}.png"))).unwrap();
        }
    }

    fn save_screenshot(&self, path: &Path) -> Result<(), CommandError> {
        let screenshot = self.send("Page.captureScreenshot", json!({}))?;
        let bytes = STANDARD.decode(screenshot["data"].as_str().unwrap_or_default());
        let bytes = bytes.map_err(|error| CommandError(error.to_string()))?;
        fs::write(path, bytes).map_err(|error| CommandError(error.to_string()))
    }

    /// Allows problems whose text contains `part`. Problems are script errors, Content Security
    /// Policy violations and failed requests.
    pub fn allow_problem(&self, part: &str) {
        self.problems.allow(part);
    }

    /// Waits until the page has a problem whose text contains `part`, and allows it.
    pub fn wait_problem(&self, part: &str) {
        self.problems.allow(part);
        let has_occurred =
            || self.problems.all().iter().any(|problem| problem.contains(part)).then_some(());
        assert!(
            poll(WAIT, has_occurred).is_some(),
            "no problem contains {part:?}: {:?}",
            self.problems.all()
        );
    }

    /// Waits for an element and returns its remote object ID.
    fn element(&self, element: &Locator) -> String {
        let found = poll(WAIT, || element.find(self).ok()?);
        found.unwrap_or_else(|| panic!("not visible within {WAIT:?}: {element:?}"))
    }

    /// Calls a function on an element, retrying if the element is replaced in the meantime.
    fn read(&self, element: &Locator, function: &str) -> String {
        let read = || {
            self.try_call(&element.find(self).ok()??, function).ok()?.as_str().map(str::to_owned)
        };
        poll(WAIT, read).unwrap_or_else(|| panic!("not readable within {WAIT:?}: {element:?}"))
    }

    fn try_call(&self, object: &str, function: &str) -> Result<Value, CommandError> {
        let call = json!({
            "objectId": object, "functionDeclaration": function,
            "awaitPromise": true, "returnByValue": true,
        });
        value_of(self.send("Runtime.callFunctionOn", call)?)
    }

    /// Prints the page's text and problems, and saves a screenshot.
    fn report_failure(&self) {
        let read = |expression: &str| match self.try_eval(expression) {
            Ok(value) => {
                value.as_str().unwrap_or_default().chars().take(TEXT_CHARS_SHOWN).collect()
            }
            Err(CommandError(error)) => error,
        };
        eprintln!(
            "--- text of the page at {} ---\n{}",
            read("location.href"),
            read("document.body.innerText")
        );
        eprintln!("--- problems ---\n{}", self.problems.all().join("\n"));
        let test = thread::current().name().unwrap_or("test").replace("::", "-");
        let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{test}.png"));
        match self.save_screenshot(&path) {
            Ok(()) => eprintln!("--- screenshot: {} ---", path.display()),
            Err(CommandError(error)) => eprintln!("--- no screenshot: {error} ---"),
        }
    }
}

impl Drop for Page<'_> {
    fn drop(&mut self) {
        // The response to this command arrives after the events of all earlier problems.
        let is_alive = self.try_eval("true").is_ok();
        let unexpected = self.problems.unexpected();
        let has_failed = thread::panicking() || !unexpected.is_empty() || !is_alive;
        if has_failed {
            self.report_failure();
        }
        _ = self.send("Page.close", json!({}));
        assert!(thread::panicking() || !has_failed, "the page has problems: {unexpected:#?}");
    }
}

/// Extracts the value or the exception from the response to an evaluation.
fn value_of(mut response: Value) -> Result<Value, CommandError> {
    match response.get("exceptionDetails") {
        Some(details) => Err(CommandError(details.to_string())),
        None => Ok(response["result"]["value"].take()),
    }
}
