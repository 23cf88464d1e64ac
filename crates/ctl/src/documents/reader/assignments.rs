//! Collects the assignments of a flat file, in which a repeated name overrides the earlier value.

use std::collections::BTreeMap;

use super::problems::Problems;
use crate::documents::Document;

/// The value and the byte offset of each name.
#[derive(Default)]
pub struct Assignments(BTreeMap<String, (String, usize)>);

impl Assignments {
    /// Adds an assignment, and warns if it changes an earlier one.
    pub fn add(&mut self, name: &str, value: String, offset: usize, problems: &mut Problems<'_>) {
        if let Some((earlier, first)) = self.0.get(name)
            && *earlier != value
        {
            let (name, line) = (name.escape_debug(), problems.line(*first));
            problems.note(offset, format_args!("{name} overrides its value from line {line}"));
        }
        self.0.insert(name.to_owned(), (value, offset));
    }

    /// Returns the keys.
    pub fn finish(self) -> Document {
        let entries = self.0.into_iter().map(|(name, (value, _))| (name.into(), value.into()));
        Document { entries: entries.collect(), ..Document::default() }
    }
}
