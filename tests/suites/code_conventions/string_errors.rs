//! No signature that other modules can see has `Result<_, String>`. Tests and benches are exempt.

use super::{File, Violation, modules::module_path};

/// Finds `String` errors in non-private functions, fields, type aliases and traits.
pub fn check_string_errors(file: &File) -> Vec<Violation> {
    let is_test = file.path.ends_with("tests.rs") || file.path.contains("/tests/");
    if module_path(file).is_none() || is_test {
        return Vec::new();
    }
    let file = file.without_tests();
    let code: Vec<(usize, &str)> = file.code().collect();
    let mut violations = Vec::new();
    let mut is_in_public_trait = false;
    for (at, &(line, text)) in code.iter().enumerate() {
        let trimmed = text.trim();
        let is_public = trimmed.starts_with("pub ") || trimmed.starts_with("pub(");
        if !text.starts_with(' ') && !trimmed.is_empty() {
            is_in_public_trait = is_public && text.contains(" trait ");
        }
        let is_method = trimmed.starts_with("fn ") || trimmed.starts_with("async fn ");
        let is_visible = is_public || (is_in_public_trait && is_method);
        let is_conversion_error = ["type Err = String;", "type Error = String;"].contains(&trimmed);
        if is_conversion_error || (is_visible && has_string_error(&signature(&code[at..]))) {
            violations.push(file.violation(line, "use an error type instead of String"));
        }
    }
    violations
}

/// Returns the declaration that starts at the first line, without its body and without whitespace.
fn signature(code: &[(usize, &str)]) -> String {
    let text = code.iter().flat_map(|(_, text)| text.chars()).filter(|c| !c.is_whitespace());
    let (mut signature, mut depth) = (String::new(), 0);
    for c in text {
        match c {
            '{' | '}' | ';' | ',' if depth <= 0 => break,
            '>' if signature.ends_with('-') => {}
            '(' | '[' | '<' => depth += 1,
            ')' | ']' | '>' => depth -= 1,
            _ => {}
        }
        signature.push(c);
    }
    signature
}

/// Whether a signature has a `Result` whose second type argument is `String`.
fn has_string_error(signature: &str) -> bool {
    let signature = signature.replace("->", "");
    signature.match_indices("Result<").any(|(at, start)| {
        let arguments = &signature[at + start.len()..];
        let mut depth = 0;
        let end = arguments.find(|c| {
            depth += i32::from("([<".contains(c)) - i32::from(")]>".contains(c));
            depth < 0
        });
        arguments[..end.unwrap_or(0)].trim_end_matches(',').ends_with(",String")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_visible_string_errors_are_found() {
        for (text, lines) in [
            ("pub fn f() -> Result<(), String> {", &[1][..]),
            ("pub(super) async fn f(\n    a: [u8; 2],\n) -> Result<(A, B), String> {", &[1]),
            ("pub fn f(g: impl Fn() -> Result<Vec<u8>, String>) {}", &[1]),
            ("pub struct S {\n    pub a: u8,\n    pub b: Option<Result<u8, String>>,\n}", &[3]),
            ("pub type R<T> = Result<T, String>;", &[1]),
            ("pub trait T {\n    fn f(&self) -> Result<u8, String>;\n}", &[2]),
            ("impl FromStr for S {\n    type Err = String;\n}", &[2]),
            ("pub trait T {\n}\nimpl S {\n    fn f() -> Result<u8, String> {", &[]),
            ("pub fn f() -> Result<BTreeMap<String, String>, E> {", &[]),
            ("pub fn f() -> io::Result<(u8, String)> {", &[]),
            ("pub fn f() -> io::Result<String> {\n    let r: Result<u8, String>;", &[]),
            ("\n#[cfg(test)]\nmod tests {\n    pub fn f() -> Result<u8, String> {", &[]),
        ] {
            let found = |path| -> Vec<usize> {
                check_string_errors(&File::new(path, text)).iter().map(|found| found.line).collect()
            };
            assert_eq!(found("crates/x/src/a.rs"), lines, "{text}");
            assert_eq!(found("tests/a.rs"), [0; 0], "{text}");
        }
    }
}
