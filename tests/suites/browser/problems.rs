//! Collects failures that a page does not display: script errors, Content Security Policy
//! violations and failed requests. Any that a test has not allowed fail that test.

use std::sync::Mutex;

use serde_json::Value;

/// The problems of one page, in the order in which they occurred.
#[derive(Debug, Default)]
pub struct Problems {
    all: Mutex<Vec<String>>,
    allowed: Mutex<Vec<String>>,
}

impl Problems {
    /// Allows problems whose text contains `part`.
    pub fn allow(&self, part: &str) {
        self.allowed.lock().unwrap().push(part.to_owned());
    }

    /// Returns all problems so far, allowed or not.
    pub fn all(&self) -> Vec<String> {
        self.all.lock().unwrap().clone()
    }

    /// Returns the problems that are not allowed.
    pub fn unexpected(&self) -> Vec<String> {
        let allowed = self.allowed.lock().unwrap();
        let is_allowed = |problem: &String| allowed.iter().any(|part| problem.contains(part));
        self.all().into_iter().filter(|problem| !is_allowed(problem)).collect()
    }

    /// Records the problem that a debugging protocol event reports, if any.
    pub fn add_from_event(&self, event: &Value) {
        let params = &event["params"];
        let problem = match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => {
                let details = &params["exceptionDetails"];
                let exception = details["exception"]["description"].as_str();
                format!("exception: {}", exception.or(details["text"].as_str()).unwrap_or("?"))
            }
            Some("Runtime.consoleAPICalled")
                if matches!(params["type"].as_str(), Some("error" | "warning" | "assert")) =>
            {
                let arguments = params["args"].as_array().into_iter().flatten();
                let texts = arguments.map(|argument| {
                    let description = argument["description"].as_str().map(str::to_owned);
                    description.unwrap_or_else(|| argument["value"].to_string())
                });
                format!("console: {}", texts.collect::<Vec<_>>().join(" "))
            }
            // Messages from the browser itself, including failed requests and policy violations.
            Some("Log.entryAdded")
                if matches!(params["entry"]["level"].as_str(), Some("error" | "warning")) =>
            {
                let entry = &params["entry"];
                let part = |name: &str| entry[name].as_str().unwrap_or_default();
                format!("{}: {} {}", part("source"), part("text"), part("url"))
            }
            Some("Inspector.targetCrashed") => "the page crashed".to_owned(),
            _ => return,
        };
        self.all.lock().unwrap().push(problem);
    }
}
