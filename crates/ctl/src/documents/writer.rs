//! Streams keys into a YAML or JSON document, without holding the whole document in memory.

use std::io::{self, Write};

use base64::{Engine as _, prelude::BASE64_STANDARD, prelude::BASE64_URL_SAFE_NO_PAD};

use super::{BASE64_NAME, BASE64_VALUE, escape};

/// Deeper folders are flattened into names with slashes, because parsers limit nesting depth.
const DEPTH_MAX: usize = 50;
/// Longer names need YAML's explicit key indicator `?`.
const YAML_NAME_MAX: usize = 1000;

/// The syntax of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// YAML.
    Yaml,
    /// JSON.
    Json,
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
    beginnings: Vec<Vec<u8>>,
    is_empty: bool,
}

impl<W: Write> DocumentWriter<W> {
    /// Begins a document.
    pub fn new(out: W, syntax: Syntax) -> DocumentWriter<W> {
        let (folders, last, beginnings) = (Vec::new(), Vec::new(), Vec::new());
        DocumentWriter { out, syntax, folders, last, beginnings, is_empty: true }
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
        self.beginnings.retain(|beginning| key.starts_with(beginning));
        let mut start = self.folders.last().copied().unwrap_or(0);
        while let Some(end) = end_of_folder(&key[start..]).map(|end| start + end)
            && self.folders.len() < DEPTH_MAX
            && key[end + 1..] != *BASE64_VALUE.as_bytes()
        {
            let has_value = self.beginnings.iter().any(|beginning| *beginning == key[..end]);
            let name = &key[start..if has_value { end + 1 } else { end }];
            self.write_name(name, follows_entry)?;
            match self.syntax {
                Syntax::Yaml => writeln!(self.out)?,
                Syntax::Json => write!(self.out, " {{")?,
            }
            start = end + 1;
            self.folders.push(start);
            follows_entry = false;
        }
        self.write_name(&key[start..], follows_entry)?;
        self.write_value(value)?;
        key.clone_into(&mut self.last);
        self.beginnings.push(key.to_owned());
        Ok(())
    }

    /// Finishes the document and returns the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        while self.folders.pop().is_some() {
            self.close_folder()?;
        }
        match (self.syntax, self.is_empty) {
            (_, true) => writeln!(self.out, "{{}}")?,
            (Syntax::Json, false) => writeln!(self.out, "\n}}")?,
            (Syntax::Yaml, false) => {}
        }
        Ok(self.out)
    }

    fn write_name(&mut self, name: &[u8], follows_entry: bool) -> io::Result<()> {
        let name = match str::from_utf8(name) {
            Ok(name) if !name.starts_with(BASE64_NAME) => name.to_owned(),
            _ => format!("{BASE64_NAME}{}", BASE64_URL_SAFE_NO_PAD.encode(name)),
        };
        let indent = self.indent();
        match self.syntax {
            Syntax::Yaml => {
                let name = escape::yaml_string(&name);
                if name.len() > YAML_NAME_MAX {
                    write!(self.out, "{indent}? {name}\n{indent}:")
                } else {
                    write!(self.out, "{indent}{name}:")
                }
            }
            Syntax::Json => {
                let separator = if follows_entry { "," } else { "" };
                write!(self.out, "{separator}\n{indent}{}:", escape::quoted(&name))
            }
        }
    }

    fn write_value(&mut self, value: &[u8]) -> io::Result<()> {
        match (self.syntax, str::from_utf8(value)) {
            (Syntax::Yaml, Ok(text)) => {
                match escape::yaml_block(text, &format!("{}  ", self.indent())) {
                    Some(block) => write!(self.out, " {block}"),
                    None => writeln!(self.out, " {}", escape::yaml_string(text)),
                }
            }
            (Syntax::Yaml, Err(_)) => {
                writeln!(self.out, " !!binary {}", BASE64_STANDARD.encode(value))
            }
            (Syntax::Json, Ok(text)) => write!(self.out, " {}", escape::quoted(text)),
            (Syntax::Json, Err(_)) => {
                write!(self.out, " {{\"{BASE64_VALUE}\": \"{}\"}}", BASE64_STANDARD.encode(value))
            }
        }
    }

    fn close_folder(&mut self) -> io::Result<()> {
        let indent = self.indent();
        match self.syntax {
            Syntax::Yaml => Ok(()),
            Syntax::Json => write!(self.out, "\n{indent}}}"),
        }
    }

    fn indent(&self) -> String {
        let depth = self.folders.len() + usize::from(self.syntax == Syntax::Json);
        "  ".repeat(depth)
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
    fn all_keys_and_values_can_be_read_again() {
        // Short strings of characters that are special in some context.
        let parts: [&[u8]; 24] = [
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
            for syntax in [Syntax::Yaml, Syntax::Json] {
                let text = written(syntax, &borrowed);
                let document =
                    reader::read(text.as_bytes()).unwrap_or_else(|error| panic!("{error}\n{text}"));
                let read: Vec<_> = document.entries.iter().map(|(k, v)| (&k[..], &v[..])).collect();
                assert_eq!(read, borrowed, "{text}");
            }
        }
    }

    #[test]
    fn long_names_and_deep_folders_can_be_read_again() {
        let (long, deep) = ("x".repeat(5000), "a/".repeat(500));
        let mut entries = [(deep.as_bytes(), &b"1"[..]), (long.as_bytes(), b"2")];
        entries.sort_unstable();
        for syntax in [Syntax::Yaml, Syntax::Json] {
            let document = reader::read(written(syntax, &entries).as_bytes()).unwrap();
            assert_eq!(document.entries.len(), 2);
            assert_eq!(document.entries[0].0, deep);
        }
    }
}
