//! Locates elements by role and label, by text, or by CSS selector.

use serde_json::{Value, json};

use super::{browser::CommandError, page::Page};

/// Identifies the first visible element that matches.
#[derive(Clone, Debug)]
pub enum Locator {
    /// A CSS selector.
    Css(String),
    /// An ARIA role and the complete accessible name.
    Role(&'static str, String),
    /// The innermost element whose text contains this string.
    Text(String),
}

impl From<&str> for Locator {
    fn from(selector: &str) -> Locator {
        Locator::Css(selector.to_owned())
    }
}

/// Locates a button by its label.
pub fn button(name: &str) -> Locator {
    Locator::Role("button", name.to_owned())
}

/// Locates a link by its text.
pub fn link(name: &str) -> Locator {
    Locator::Role("link", name.to_owned())
}

/// Locates a text field by its label.
pub fn field(label: &str) -> Locator {
    Locator::Role("textbox", label.to_owned())
}

/// Locates an element by its role and accessible name.
pub fn role(role: &'static str, name: &str) -> Locator {
    Locator::Role(role, name.to_owned())
}

/// Locates the innermost element that displays `part`.
pub fn text(part: &str) -> Locator {
    Locator::Text(part.to_owned())
}

/// Returns the first visible element that matches a selector.
const FIND_BY_SELECTOR: &str = "selector => \
    [...document.querySelectorAll(selector)].find(element => element.checkVisibility())";

/// Descends from the body to the innermost element whose visible text contains `part`.
const FIND_BY_TEXT: &str = "part => {
    const shows = element => (element.innerText ?? '').includes(part) && element.checkVisibility();
    let found = shows(document.body) ? document.body : null;
    for (let inner = found; inner; inner = [...inner.children].find(shows)) found = inner;
    return found;
}";

impl Locator {
    /// Returns the element's remote object ID, or `None` if no visible element currently matches.
    pub fn find(&self, page: &Page) -> Result<Option<String>, CommandError> {
        match self {
            Locator::Css(selector) => call(page, FIND_BY_SELECTOR, selector),
            Locator::Text(part) => call(page, FIND_BY_TEXT, part),
            Locator::Role(role, name) => {
                let document =
                    page.send("Runtime.evaluate", json!({ "expression": "document" }))?;
                let query = json!({
                    "objectId": document["result"]["objectId"],
                    "role": role, "accessibleName": name,
                });
                let found = page.send("Accessibility.queryAXTree", query)?;
                let mut nodes = found["nodes"].as_array().into_iter().flatten();
                let Some(node) = nodes.find(|node| node["ignored"] == false) else {
                    return Ok(None);
                };
                let node = json!({ "backendNodeId": node["backendDOMNodeId"] });
                let resolved = page.send("DOM.resolveNode", node)?;
                Ok(resolved["object"]["objectId"].as_str().map(str::to_owned))
            }
        }
    }
}

fn call(page: &Page, function: &str, argument: &str) -> Result<Option<String>, CommandError> {
    let expression = format!("({function})({})", Value::from(argument));
    let response = page.send("Runtime.evaluate", json!({ "expression": expression }))?;
    if let Some(exception) = response.get("exceptionDetails") {
        return Err(CommandError(exception.to_string()));
    }
    Ok(response["result"]["objectId"].as_str().map(str::to_owned))
}
