//! Parses golden files. `tests/golden/README.md` describes their format.

use crate::{
    diff,
    http::{Request, escape},
};

/// A block between blank lines of a golden file: a test case, or only comments.
#[derive(Debug)]
pub struct Case {
    /// Comments and steps: everything above `----`.
    pub script: String,
    /// The expected responses below `----`. Empty if there are none yet.
    pub responses: String,
}

impl Case {
    /// Returns each step with the line that it was parsed from.
    pub fn steps(&self) -> Vec<(&str, Result<Step, String>)> {
        let lines = self.script.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| (line, Step::parse(line))).collect()
    }

    /// Whether the block has only comments.
    fn is_comment(&self) -> bool {
        self.script.lines().all(|line| line.starts_with('#'))
    }

    /// Returns the block as text, with these responses.
    pub fn text(&self, responses: &str) -> String {
        format!("{}\n----\n{responses}\n", self.script)
    }
}

/// Replays all cases of a golden file. `run` returns the responses of a case. Returns the file with
/// these responses, and the differences from the expected ones.
pub fn replay(file: &str, mut run: impl FnMut(&Case) -> String) -> (String, String) {
    let (mut blocks, mut differences) = (Vec::new(), String::new());
    for case in cases(file) {
        if case.is_comment() {
            blocks.push(case.script + "\n");
            continue;
        }
        let responses = run(&case);
        if responses != case.responses {
            let lines = diff::lines(&case.responses, &responses);
            differences.extend(["\n", &case.script, "\n", &lines]);
        }
        blocks.push(case.text(&responses));
    }
    (blocks.join("\n"), differences)
}

/// Splits a golden file into its blocks.
fn cases(file: &str) -> Vec<Case> {
    let blocks = file.trim_end().split("\n\n").map(|block| block.trim_matches('\n'));
    blocks
        .map(|block| match block.split_once("\n----") {
            Some((script, responses)) => {
                Case { script: script.into(), responses: responses.trim().into() }
            }
            None => Case { script: block.into(), responses: String::new() },
        })
        .collect()
}

/// One step of a case.
#[derive(Debug)]
pub enum Step {
    /// Send a request, print the response.
    Send(Template),
    /// Repeat a request until the printed response contains the text; print that response.
    Eventually(String, Template),
    /// `w = …`: send a request on a separate connection and print the head of the response.
    Open(String, Template),
    /// Print the next line of the body of `w`.
    Next(String),
    /// Print the rest of the body of `w`, up to its end.
    Await(String),
    /// Close the connection of `w`.
    Hangup(String),
}

/// A request that may still contain `<…>` placeholders.
#[derive(Debug)]
pub struct Template {
    method: String,
    target: String,
    headers: Vec<String>,
    fields: Vec<(String, String)>,
    data: Option<String>,
    /// Print every header.
    pub all_headers: bool,
    /// Print status and headers, but no body.
    pub no_body: bool,
    /// Print only the status.
    pub status_only: bool,
}

impl Step {
    fn parse(line: &str) -> Result<Self, String> {
        let words = words(line)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        Ok(match words[..] {
            ["next", name] => Self::Next(name.into()),
            ["await", name] => Self::Await(name.into()),
            ["hangup", name] => Self::Hangup(name.into()),
            ["eventually", text, ref request @ ..] => {
                Self::Eventually(text.into(), Template::parse(request)?)
            }
            [name, "=", ref request @ ..] => Self::Open(name.into(), Template::parse(request)?),
            ref request => Self::Send(Template::parse(request)?),
        })
    }
}

impl Template {
    fn parse(words: &[&str]) -> Result<Self, String> {
        let [method, target, rest @ ..] = words else {
            return Err("a request needs a method and a target".into());
        };
        let mut template = Self {
            method: (*method).into(),
            target: (*target).into(),
            headers: Vec::new(),
            fields: Vec::new(),
            data: None,
            all_headers: false,
            no_body: false,
            status_only: false,
        };
        let mut rest = rest.iter();
        while let Some(&word) = rest.next() {
            match word {
                "--headers" => template.all_headers = true,
                "--no-body" => template.no_body = true,
                "--status-only" => template.status_only = true,
                "--data" => {
                    template.data = Some((*rest.next().ok_or("--data needs a value")?).into());
                }
                "-H" => template.headers.push((*rest.next().ok_or("-H needs a value")?).into()),
                _ => {
                    let (name, value) =
                        word.split_once('=').ok_or(format!("expected NAME=VALUE, got {word}"))?;
                    template.fields.push((name.into(), value.into()));
                }
            }
        }
        Ok(template)
    }

    /// Returns the path and query, with placeholders replaced by `fill`.
    pub fn target(&self, fill: impl Fn(&str) -> String) -> String {
        fill(&self.target)
    }

    /// Returns query, form fields and body as written.
    pub fn parameters(&self) -> String {
        let fields: Vec<_> = self.fields.iter().map(|(n, v)| format!("{n}={v}")).collect();
        let query = self.target.split_once('?').unwrap_or_default().1;
        format!("{query}&{}&{}", fields.join("&"), self.data.as_deref().unwrap_or_default())
    }

    /// Returns the request, with placeholders replaced by `fill`.
    pub fn request(&self, fill: impl Fn(&str) -> String) -> Request {
        let mut request = Request::new(&self.method, &fill(&self.target));
        let mut has_content_type = false;
        for header in &self.headers {
            let (name, value) = header.split_once(':').unwrap_or((header, ""));
            has_content_type |= name.eq_ignore_ascii_case("Content-Type");
            if !value.trim().is_empty() {
                request = request.header(name, &fill(value.trim()));
            }
        }
        let fields: Vec<_> = self
            .fields
            .iter()
            .map(|(n, v)| format!("{}={}", escape(n), escape(&fill(v))))
            .collect();
        let body = match &self.data {
            Some(data) => fill(data),
            None if fields.is_empty() => return request,
            None => fields.join("&"),
        };
        if !has_content_type {
            request = request.header("Content-Type", "application/x-www-form-urlencoded");
        }
        request.body(body)
    }
}

/// Splits a line at spaces; `'…'` keeps spaces together.
fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quoted, mut empty) = (Vec::new(), String::new(), false, true);
    for c in line.chars() {
        match c {
            '\'' => (quoted, empty) = (!quoted, false),
            ' ' if !quoted => {
                if !empty {
                    words.push(std::mem::take(&mut word));
                }
                empty = true;
            }
            c => {
                word.push(c);
                empty = false;
            }
        }
    }
    if !empty {
        words.push(word);
    }
    if quoted { Err("a quote is not closed".into()) } else { Ok(words) }
}
