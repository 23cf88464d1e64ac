//! Streams keys into a `.env` or `.properties` file.

use std::{
    collections::HashMap,
    fmt::Write as _,
    io::{self, Write},
};

use callboard_client::{output::without_control_characters, system::subprocess::variable_name};

use super::{DocumentFormat, markers::has_marker};

/// Writes one assignment per key. A key that the format cannot represent causes an error of the
/// kind `InvalidData`.
pub struct FlatWriter<W> {
    out: W,
    format: DocumentFormat,
    /// The key that each variable name came from.
    variables: HashMap<String, String>,
    /// The first key whose name had to be changed, and its variable name.
    pub first_renamed: Option<(String, String)>,
}

impl<W: Write> FlatWriter<W> {
    /// Begins a file in the `.env` or `.properties` format.
    pub fn new(out: W, format: DocumentFormat) -> FlatWriter<W> {
        FlatWriter { out, format, variables: HashMap::new(), first_renamed: None }
    }

    /// Adds a key relative to the folder.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (Ok(key), Ok(value)) = (str::from_utf8(key), str::from_utf8(value)) else {
            return Err(invalid("the name or the value is not UTF-8 text"));
        };
        if self.format == DocumentFormat::Properties {
            return writeln!(self.out, "{}={}", property(key, true), property(value, false));
        }
        if value.contains('\0') {
            return Err(invalid("the value contains a NUL byte"));
        }
        let name = self.variable(key)?;
        writeln!(self.out, "{name}={}", env_value(value))
    }

    pub fn finish(self) -> W {
        self.out
    }

    /// Returns a valid variable name unchanged, and converts others as `callboard run` does.
    fn variable(&mut self, key: &str) -> io::Result<String> {
        let converted = variable_name(key.as_bytes())
            .ok_or_else(|| invalid("the name cannot be converted to a variable name"))?;
        let name = if converted.eq_ignore_ascii_case(key) { key.to_owned() } else { converted };
        let key = without_control_characters(key.as_bytes());
        if name != key && self.first_renamed.is_none() {
            self.first_renamed = Some((key.clone(), name.clone()));
        }
        match self.variables.insert(name.clone(), key) {
            Some(other) => Err(invalid(&format!("{other} also maps to the variable {name}"))),
            None => Ok(name),
        }
    }
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// Quotes a value so that neither a shell nor a dotenv library expands it.
fn env_value(value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "_-+./:,@%".contains(c)) {
        return value.to_owned();
    }
    let escapes_lines = value.contains('\n') && has_marker(value);
    if !escapes_lines && !value.contains(['\'', '\r', '\\']) {
        return format!("'{value}'");
    }
    let mut quoted = String::from('"');
    for c in value.chars() {
        match c {
            '\r' => quoted.push_str("\\r"),
            '\n' if escapes_lines => quoted.push_str("\\n"),
            '"' | '\\' | '$' | '`' => quoted.extend(['\\', c]),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}

/// Escapes a name or a value. The result is ASCII, which every Java version reads correctly.
fn property(text: &str, is_name: bool) -> String {
    let mut escaped = String::new();
    for (index, c) in text.char_indices() {
        match c {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            '\\' => escaped.push_str("\\\\"),
            ' ' | '"' | '\'' if index == 0 || index + 1 == text.len() => escaped.extend(['\\', c]),
            ' ' | '=' | ':' | '#' | '!' if is_name => escaped.extend(['\\', c]),
            ' '..='~' => escaped.push(c),
            c => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    _ = write!(escaped, "\\u{unit:04X}");
                }
            }
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::reader;

    fn written(format: DocumentFormat, entries: &[(&str, &str)]) -> io::Result<String> {
        let mut writer = FlatWriter::new(Vec::new(), format);
        for (key, value) in entries {
            writer.add(key.as_bytes(), value.as_bytes())?;
        }
        Ok(String::from_utf8(writer.finish()).unwrap())
    }

    #[test]
    fn all_text_survives_a_round_trip() {
        let parts =
            ["", "a", " ", "\n", "\r", "\t", "\\", "'", "\"", "$b", "`", "#", "=", ":", "😀"];
        for (a, b, c) in
            parts.iter().flat_map(|a| parts.iter().flat_map(move |b| parts.map(|c| (a, b, c))))
        {
            let text = format!("{a}{b}{c}");
            for (format, name) in
                [(DocumentFormat::Env, "a_B"), (DocumentFormat::Properties, &text)]
            {
                let file = written(format, &[(name, &text)]).unwrap();
                let (document, warnings) =
                    reader::read(file.as_bytes(), Some(format), &[]).unwrap();
                assert_eq!(
                    document.entries,
                    [(name.to_owned().into(), text.clone().into())],
                    "{file}"
                );
                assert!(warnings.is_empty(), "{file}");
            }
        }
    }

    #[test]
    fn env_names_are_valid_and_unique() {
        let env =
            |entries| written(DocumentFormat::Env, entries).map_err(|error| error.to_string());
        assert_eq!(env(&[("db/host", "a b"), ("port", "1")]).unwrap(), "DB_HOST='a b'\nport=1\n");
        assert_eq!(
            env(&[("a-b", ""), ("a/b", "")]).unwrap_err(),
            "a-b also maps to the variable A_B"
        );
        assert!(env(&[("1st", "")]).is_err());
    }
}
