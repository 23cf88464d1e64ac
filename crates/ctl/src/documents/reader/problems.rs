//! Collects the errors and warnings of a document, with their positions.

use std::{cell::OnceCell, fmt::Display};

use crate::documents::escape::is_invisible;

/// The number of errors, and of warnings, that are reported individually.
const REPORTED_MAX: usize = 100;

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The line and the column in characters, both starting at 1. `None` for the whole document.
    pub position: Option<(usize, usize)>,
    /// A description of the problem.
    pub message: String,
}

impl Problem {
    /// Formats the problem for the file `name`.
    pub fn describe(&self, name: &str) -> String {
        match self.position {
            Some((line, column)) => {
                format!("{name}, line {line}, column {column}: {}", self.message)
            }
            None => format!("{name}: {}", self.message),
        }
    }
}

/// The problems found so far. Positions are passed as byte offsets into the text.
pub struct Problems<'a> {
    text: &'a str,
    line_starts: OnceCell<Vec<usize>>,
    errors: Capped,
    warnings: Capped,
    /// Ignore problems, because they are in a part that the user did not select.
    pub is_muted: bool,
    /// Whether there is a warning that is more than a note.
    pub is_doubtful: bool,
}

#[derive(Default)]
struct Capped {
    reported: Vec<Problem>,
    omitted: usize,
}

impl Capped {
    /// Counts a problem as omitted if the list is full, and returns whether it did.
    fn omit(&mut self) -> bool {
        let is_full = self.reported.len() >= REPORTED_MAX;
        self.omitted += usize::from(is_full);
        is_full
    }

    fn finish(mut self, noun: &str) -> Vec<Problem> {
        self.reported.sort();
        self.reported.dedup();
        if self.omitted > 0 {
            let message = format!("{} more {noun} are not shown", self.omitted);
            self.reported.push(Problem { position: None, message });
        }
        self.reported
    }
}

impl<'a> Problems<'a> {
    /// Creates an empty collection for a text.
    pub fn new(text: &'a str) -> Problems<'a> {
        let (errors, warnings) = (Capped::default(), Capped::default());
        Problems {
            text,
            line_starts: OnceCell::new(),
            errors,
            warnings,
            is_muted: false,
            is_doubtful: false,
        }
    }

    pub fn error(&mut self, offset: usize, message: impl Display) {
        if !self.is_muted && !self.errors.omit() {
            self.errors.reported.push(self.problem(offset, message));
        }
    }

    /// Adds a syntax error. A hard-to-see character nearby is named, as the likely cause.
    pub fn syntax_error(&mut self, offset: usize, message: impl Display) {
        if self.errors.omit() {
            return;
        }
        // A parser may notice the problem only on the next line.
        let line = self.line(offset);
        let suspect = [line, line - 1].into_iter().find_map(|line| {
            let start = self.line_starts()[line.checked_sub(1)?];
            suspect_character(self.text[start..].split('\n').next()?, line)
        });
        let message = match suspect {
            Some(suspect) => format!("{message}; {suspect}"),
            None => message.to_string(),
        };
        self.errors.reported.push(self.problem(offset, message));
    }

    /// Adds an error about the whole document.
    pub fn file_error(&mut self, message: impl Display) {
        self.errors.reported.push(Problem { position: None, message: message.to_string() });
    }

    /// Reports text that is valid, but probably does not mean what its author has intended.
    pub fn warn(&mut self, offset: usize, message: impl Display) {
        self.is_doubtful |= !self.is_muted;
        self.note(offset, message);
    }

    /// Reports text that every reader of the format understands in the same way.
    pub fn note(&mut self, offset: usize, message: impl Display) {
        if !self.is_muted && !self.warnings.omit() {
            self.warnings.reported.push(self.problem(offset, message));
        }
    }

    /// Adds a warning about the whole document.
    pub fn file_warning(&mut self, message: impl Display) {
        self.warnings.reported.push(Problem { position: None, message: message.to_string() });
    }

    /// Warns if an unquoted name or value begins or ends with an invisible character.
    pub fn check_edges(&mut self, offset: usize, what: &str, text: &str) {
        let edges = [("begins", text.chars().next()), ("ends", text.chars().next_back())];
        if let Some((edge, name)) =
            edges.into_iter().find_map(|(edge, c)| Some((edge, invisible_name(c?)?)))
        {
            self.warn(offset, format_args!("the {what} {edge} with {name}, which is kept"));
        }
    }

    /// Returns the line number of an offset, starting at 1.
    pub fn line(&self, offset: usize) -> usize {
        self.line_starts().partition_point(|&start| start <= offset)
    }

    /// Returns the warnings, or the errors if there are any.
    pub fn finish(self) -> Result<Vec<Problem>, Vec<Problem>> {
        if self.errors.reported.is_empty() {
            Ok(self.warnings.finish("warnings"))
        } else {
            Err(self.errors.finish("errors"))
        }
    }

    fn line_starts(&self) -> &[usize] {
        self.line_starts.get_or_init(|| {
            let ends = self.text.match_indices('\n').map(|(offset, _)| offset + 1);
            std::iter::once(0).chain(ends).collect()
        })
    }

    fn problem(&self, offset: usize, message: impl Display) -> Problem {
        let offset = self.text.floor_char_boundary(offset);
        let line = self.line(offset);
        let column = self.text[self.line_starts()[line - 1]..offset].chars().count() + 1;
        Problem { position: Some((line, column)), message: message.to_string() }
    }
}

/// Describes the first hard-to-see character in a line that has a syntax error.
pub fn suspect_character(text: &str, line: usize) -> Option<String> {
    text.chars().zip(1..).find_map(|(c, column)| {
        let name = invisible_name(c).or_else(|| lookalike_name(c))?;
        Some(format!("line {line} has {name} at column {column}"))
    })
}

/// Names a character that is invisible or looks like an ordinary space.
pub fn invisible_name(c: char) -> Option<String> {
    let name = match c {
        ' ' | '\t' | '\n' => return None,
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{200b}' => "a zero-width space",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' => "a soft hyphen",
        c if c.is_control() => "a control character",
        c if c.is_whitespace() => "a Unicode space",
        c if is_invisible(c) => "an invisible character",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", c as u32))
}

/// Names a character that word processors and input methods substitute for ASCII punctuation.
pub fn lookalike_name(c: char) -> Option<String> {
    let name = match c {
        '\u{2018}'..='\u{201f}' => "a typographic quote",
        '\u{ff0c}' | '\u{ff1a}' | '\u{ff1d}' => "a full-width punctuation mark",
        _ => return None,
    };
    Some(format!("{name} (U+{:04X})", c as u32))
}
