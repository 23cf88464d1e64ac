//! The comments by which a reader recognizes that an export to a stream was cut off.
//!
//! The beginning of a document is often valid by itself, so `apply --prune` would otherwise take it
//! for the whole folder. Exports that were saved from a stream have these texts, so they must not
//! change.

/// The first line of an export to a stream.
pub const OPENING: &str = "# Exported by Callboard. Incomplete without the closing comment below.";
/// The last line of such an export.
pub const CLOSING: &str = "# End of the export.";

/// Whether a document announces a closing comment that it lacks. It may consist of several exports.
pub fn is_truncated(text: &str) -> bool {
    let lines = || text.lines().map(str::trim);
    // After an export that ends within a line, the next one begins on that line.
    lines().filter(|line| line.ends_with(OPENING)).count()
        > lines().filter(|line| *line == CLOSING).count()
}

/// Whether a line of a value could be taken for one of the comments. A writer must then escape the
/// value's line breaks.
pub fn has_marker(value: &str) -> bool {
    value.lines().map(str::trim).any(|line| line.ends_with(OPENING) || line == CLOSING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_opening_comment_needs_a_closing_one() {
        for (text, expected) in [
            ("a: 1", false),
            ("a: 1\nCLOSING", false),
            ("OPENING\na: 1\nCLOSING\nb: 2", false),
            ("OPENING\na: 1OPENING\nb: 2\nCLOSING", true),
            ("# License\nOPENING\na: 1", true),
            ("OPENING\na: 1\nCLOSING\nOPENING\nb: 2", true),
        ] {
            let text = text.replace("OPENING", OPENING).replace("CLOSING", CLOSING);
            assert_eq!(is_truncated(&text), expected, "{text}");
        }
    }
}
