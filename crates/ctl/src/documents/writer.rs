//! Writes keys as a YAML, JSON or TOML document. YAML and JSON are streamed. TOML is collected in
//! memory, because the values of a table must precede its subtables.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::{self, Write},
};

use base64::{Engine as _, prelude::BASE64_STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{BASE64_NAME, BASE64_VALUE, DocumentFormat, escape, reader::as_list};

/// Deeper folders are flattened into names with slashes, because parsers limit nesting depth.
const DEPTH_MAX: usize = 50;
/// Longer names need YAML's explicit key indicator `?`.
const YAML_NAME_MAX: usize = 1000;

/// The syntax of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    Yaml,
    Json,
    Toml,
}

/// Writes the keys of a folder as nested maps.
pub struct DocumentWriter<W> {
    out: W,
    syntax: Syntax,
    /// The path lengths of the open folders, including the trailing slash.
    folders: Vec<usize>,
    /// The last key.
    last: Vec<u8>,
    /// Keys that have values and are prefixes of the last key.
    prefixes: Vec<Vec<u8>>,
    is_empty: bool,
    /// The TOML names of the open folders.
    table_path: Vec<String>,
    /// The lines of each TOML table.
    tables: BTreeMap<Vec<String>, String>,
}

impl<W: Write> DocumentWriter<W> {
    /// Begins a document.
    pub fn new(out: W, syntax: Syntax) -> DocumentWriter<W> {
        let (folders, last, prefixes) = (Vec::new(), Vec::new(), Vec::new());
        let (table_path, tables) = (Vec::new(), BTreeMap::new());
        DocumentWriter { out, syntax, folders, last, prefixes, is_empty: true, table_path, tables }
    }

    /// Adds a key relative to the folder. Keys must be added in order.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        if self.is_empty && self.syntax == Syntax::Json {
            write!(self.out, "{{")?;
        }
        let mut follows_entry = !self.is_empty;
        self.is_empty = false;
        while let Some(&folder) = self.folders.last()
            && !key.starts_with(&self.last[..folder])
        {
            self.folders.pop();
            self.close_folder()?;
            follows_entry = true;
        }
        self.prefixes.retain(|prefix| key.starts_with(prefix));
        let mut start = self.folders.last().copied().unwrap_or(0);
        while let Some(end) = end_of_folder(&key[start..]).map(|end| start + end)
            && self.folders.len() < DEPTH_MAX
            && key[end + 1..] != *BASE64_VALUE.as_bytes()
        {
            let has_value = self.prefixes.iter().any(|prefix| *prefix == key[..end]);
            let name = &key[start..if has_value { end + 1 } else { end }];
            self.open_folder(&encode_name(name), follows_entry)?;
            start = end + 1;
            self.folders.push(start);
            follows_entry = false;
        }
        self.write_entry(&encode_name(&key[start..]), value, follows_entry)?;
        key.clone_into(&mut self.last);
        self.prefixes.push(key.to_owned());
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<W> {
        while self.folders.pop().is_some() {
            self.close_folder()?;
        }
        match (self.syntax, self.is_empty) {
            (Syntax::Toml, _) => {
                for (index, (path, lines)) in self.tables.iter().enumerate() {
                    if !path.is_empty() {
                        let separator = if index == 0 { "" } else { "\n" };
                        writeln!(self.out, "{separator}[{}]", path.join("."))?;
                    }
                    self.out.write_all(lines.as_bytes())?;
                }
            }
            (_, true) => writeln!(self.out, "{{}}")?,
            (Syntax::Json, false) => writeln!(self.out, "\n}}")?,
            (Syntax::Yaml, false) => {}
        }
        Ok(self.out)
    }

    fn open_folder(&mut self, name: &str, follows_entry: bool) -> io::Result<()> {
        match self.syntax {
            Syntax::Yaml => writeln!(self.out, "{}", self.yaml_name(name)),
            Syntax::Json => write!(self.out, "{} {{", self.json_name(name, follows_entry)),
            Syntax::Toml => {
                self.table_path.push(escape::toml_name(name));
                Ok(())
            }
        }
    }

    fn write_entry(&mut self, name: &str, value: &[u8], follows_entry: bool) -> io::Result<()> {
        let text = str::from_utf8(value).map_err(|_| BASE64_STANDARD.encode(value));
        match self.syntax {
            Syntax::Yaml => {
                let name = self.yaml_name(name);
                let value = match text {
                    Ok(text) => match escape::yaml_block(text, &format!("{}  ", self.indent())) {
                        Some(block) => return write!(self.out, "{name} {block}"),
                        None => as_list(text, DocumentFormat::Yaml)
                            .unwrap_or_else(|| escape::yaml_string(text)),
                    },
                    Err(encoded) => format!("!!binary {encoded}"),
                };
                writeln!(self.out, "{name} {value}")
            }
            Syntax::Json => {
                let value = match text {
                    Ok(text) => {
                        as_list(text, DocumentFormat::Json).unwrap_or_else(|| escape::quoted(text))
                    }
                    Err(encoded) => format!("{{\"{BASE64_VALUE}\": \"{encoded}\"}}"),
                };
                write!(self.out, "{} {value}", self.json_name(name, follows_entry))
            }
            Syntax::Toml => {
                let value = match text {
                    Ok(text) => as_list(text, DocumentFormat::Toml)
                        .unwrap_or_else(|| escape::toml_value(text)),
                    Err(encoded) => format!("{{\"{BASE64_VALUE}\" = \"{encoded}\"}}"),
                };
                let lines = self.tables.entry(self.table_path.clone()).or_default();
                _ = writeln!(lines, "{} = {value}", escape::toml_name(name));
                Ok(())
            }
        }
    }

    fn close_folder(&mut self) -> io::Result<()> {
        match self.syntax {
            Syntax::Yaml => {}
            Syntax::Json => write!(self.out, "\n{}}}", self.indent())?,
            Syntax::Toml => _ = self.table_path.pop(),
        }
        Ok(())
    }

    fn yaml_name(&self, name: &str) -> String {
        let (indent, name) = (self.indent(), escape::yaml_name(name));
        if name.len() > YAML_NAME_MAX {
            format!("{indent}? {name}\n{indent}:")
        } else {
            format!("{indent}{name}:")
        }
    }

    fn json_name(&self, name: &str, follows_entry: bool) -> String {
        let separator = if follows_entry { "," } else { "" };
        format!("{separator}\n{}{}:", self.indent(), escape::quoted(name))
    }

    fn indent(&self) -> String {
        let depth = self.folders.len() + usize::from(self.syntax == Syntax::Json);
        "  ".repeat(depth)
    }
}

fn encode_name(name: &[u8]) -> String {
    match str::from_utf8(name) {
        Ok(name) if !name.starts_with(BASE64_NAME) => name.to_owned(),
        _ => format!("{BASE64_NAME}{}", BASE64_URL_SAFE_NO_PAD.encode(name)),
    }
}

/// Returns the end of the first folder name in `key`. Leading slashes are part of the name.
fn end_of_folder(key: &[u8]) -> Option<usize> {
    let name = key.iter().position(|&byte| byte != b'/')?;
    key[name..].iter().position(|&byte| byte == b'/').map(|end| name + end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents::reader;

    fn written(syntax: Syntax, entries: &[(&[u8], &[u8])]) -> String {
        let mut writer = DocumentWriter::new(Vec::new(), syntax);
        for (key, value) in entries {
            writer.add(key, value).unwrap();
        }
        String::from_utf8(writer.finish().unwrap()).unwrap()
    }

    /// Each syntax with its format, or `None` for detecting the format as in a pipe.
    const SYNTAXES: [(Syntax, Option<DocumentFormat>); 3] =
        [(Syntax::Yaml, None), (Syntax::Json, None), (Syntax::Toml, Some(DocumentFormat::Toml))];

    const ENTRIES: [(&[u8], &[u8]); 11] = [
        (b"", b""),
        (b"/x", b" spaces "),
        (b"app", b"both"),
        (b"app-2", b"1.10"),
        (b"app/db/host", b"10.0.0.1:80"),
        (b"app/db/port", b"5432"),
        (b"b/$base64", b"x"),
        (b"b/c", b"a\n b\n"),
        (b"c/", b"\xff\x00"),
        (b"\xff/d", b"true"),
        (b"\xff/e", b"Yes"),
    ];

    #[test]
    fn folders_are_maps_in_yaml() {
        assert_eq!(
            written(Syntax::Yaml, &ENTRIES),
            r#""": ""
/x: " spaces "
app: both
app-2: "1.10"
app/:
  db:
    host: 10.0.0.1:80
    port: 5432
b/$base64: x
b:
  c: |
    a
     b
c:
  "": !!binary /wA=
$base64:_w:
  d: true
  e: "Yes"
"#
        );
        assert_eq!(written(Syntax::Yaml, &[]), "{}\n");
    }

    #[test]
    fn folders_are_maps_in_json() {
        assert_eq!(
            written(Syntax::Json, &ENTRIES[2..9]),
            r#"{
  "app": "both",
  "app-2": "1.10",
  "app/": {
    "db": {
      "host": "10.0.0.1:80",
      "port": "5432"
    }
  },
  "b/$base64": "x",
  "b": {
    "c": "a\n b\n"
  },
  "c": {
    "": {"$base64": "/wA="}
  }
}
"#
        );
        assert_eq!(written(Syntax::Json, &[]), "{}\n");
    }

    #[test]
    fn folders_are_tables_in_toml() {
        assert_eq!(
            written(Syntax::Toml, &ENTRIES[2..9]),
            r#"app = "both"
app-2 = "1.10"
"b/$base64" = "x"

["app/".db]
host = "10.0.0.1:80"
port = 5432

[b]
c = "a\n b\n"

[c]
"" = {"$base64" = "/wA="}
"#
        );
    }

    #[test]
    fn a_value_becomes_a_list_only_if_that_is_lossless() {
        for (syntax, value, expected) in [
            (Syntax::Yaml, r#"[1,{"b":null}]"#, "a: [1, {\"b\": null}]\n"),
            (Syntax::Json, "[1,2]", "{\n  \"a\": [1, 2]\n}\n"),
            (Syntax::Toml, r#"[{"b":"c"}]"#, "a = [{b = \"c\"}]\n"),
            (Syntax::Toml, "[null]", "a = \"[null]\"\n"),
            (Syntax::Yaml, "[1, 2]", "a: \"[1, 2]\"\n"),
        ] {
            assert_eq!(written(syntax, &[(b"a", value.as_bytes())]), expected);
        }
    }

    #[test]
    fn all_keys_and_values_survive_a_round_trip() {
        // Short strings of characters that are special in some context.
        let parts: [&[u8]; 30] = [
            b"a",
            b"/",
            b"\n",
            b" ",
            b":",
            b"#",
            b"\"",
            b"'",
            b"-",
            b"0",
            b"1",
            b".",
            b"\t",
            b"\r",
            b"\xff",
            b"|",
            b"~",
            b"$base64",
            b"$base64:",
            b"<<",
            b"\\",
            "\u{85}".as_bytes(),
            "é\u{202e}😀".as_bytes(),
            b"null",
            b"=",
            b"[",
            b"]",
            b"[1]",
            b"{}",
            "\u{a0}\u{e0001}".as_bytes(),
        ];
        let mut seed = 1_u64;
        let mut string = || {
            let mut next = |limit: usize| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (seed >> 33) as usize % limit
            };
            (0..next(6)).flat_map(|_| parts[next(parts.len())]).copied().collect::<Vec<u8>>()
        };
        for _ in 0..3000 {
            let mut entries: Vec<_> = (0..6).map(|_| (string(), string())).collect();
            entries.sort();
            entries.dedup_by(|(a, _), (b, _)| a == b);
            let borrowed: Vec<_> = entries.iter().map(|(k, v)| (&k[..], &v[..])).collect();
            for (syntax, format) in SYNTAXES {
                let text = written(syntax, &borrowed);
                let (document, _) = reader::read(text.as_bytes(), format, &[])
                    .unwrap_or_else(|error| panic!("{error:?}\n{text}"));
                let read: Vec<_> = document.entries.iter().map(|(k, v)| (&k[..], &v[..])).collect();
                assert_eq!(read, borrowed, "{text}");
            }
        }
    }

    #[test]
    fn long_names_and_deep_folders_survive_a_round_trip() {
        let (long, deep) = ("x".repeat(5000), "a/".repeat(500));
        let mut entries = [(deep.as_bytes(), &b"1"[..]), (long.as_bytes(), b"2")];
        entries.sort_unstable();
        for (syntax, format) in SYNTAXES {
            let (document, _) =
                reader::read(written(syntax, &entries).as_bytes(), format, &[]).unwrap();
            assert_eq!(document.entries.len(), 2);
            assert_eq!(document.entries[0].0, deep);
        }
    }
}
