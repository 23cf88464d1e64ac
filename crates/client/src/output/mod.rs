//! Command output in each of etcdctl's formats.

pub mod diff;
pub mod json_format;
pub mod kv_responses;
pub mod paging;
pub mod responses;

use std::{
    fmt::{self, Write as _},
    io::{self, IsTerminal as _, Write as _},
};

use callboard_common::quoting::{go_quoted, is_printable};
use comfy_table::{Attribute, Cell, CellAlignment, Color, ContentArrangement, presets};
use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};

use crate::{
    error::{CommandError, ExitStatus},
    settings::Format,
};

/// The minimum terminal width for wrapping table cells. Some terminals report a width of zero.
const WRAPPED_WIDTH_MIN: u16 = 40;

/// The result of a command. A format whose method returns `None` is rejected, as in etcdctl.
pub trait Report {
    /// Prints the `simple` format, for both users and scripts.
    fn simple(&self, text: &mut Text);

    /// Prints to a terminal when invoked as `callboard`.
    fn terminal(&self, text: &mut Text) {
        match self.table() {
            Some(table) => text.table(&table, |_, _| None),
            None => self.simple(text),
        }
    }

    /// Prints one field per line.
    fn fields(&self, _text: &mut Text) -> Option<()> {
        None
    }

    fn table(&self) -> Option<Table> {
        None
    }

    /// Returns a table for a result that has none in etcdctl. Rejected when invoked as `etcdctl`.
    fn callboard_table(&self) -> Option<Table> {
        None
    }

    /// Returns the JSON document.
    fn json(&self) -> Option<String> {
        None
    }

    /// Returns the encoded response.
    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }
}

/// Serializes a response for [`Report::json`], with Go's escaping.
pub fn to_json(response: &impl Serialize) -> Option<String> {
    let mut json = Vec::new();
    response.serialize(&mut Serializer::with_formatter(&mut json, GoEscapes)).ok()?;
    String::from_utf8(json).ok()
}

/// Adjusts serde's JSON escaping to match Go's wherever the two differ.
struct GoEscapes;

impl Formatter for GoEscapes {
    fn write_string_fragment<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let is_escaped = |c| matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}');
        for part in fragment.split_inclusive(is_escaped) {
            let plain = part.trim_end_matches(is_escaped);
            writer.write_all(plain.as_bytes())?;
            if let Some(c) = part[plain.len()..].chars().next() {
                write!(writer, "\\u{:04x}", c as u32)?;
            }
        }
        Ok(())
    }

    fn write_char_escape<W: ?Sized + io::Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        match escape {
            CharEscape::Backspace => writer.write_all(b"\\u0008"),
            CharEscape::FormFeed => writer.write_all(b"\\u000c"),
            escape => CompactFormatter.write_char_escape(writer, escape),
        }
    }
}

/// A table with a heading for each column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    pub headings: Vec<String>,
    pub rows: Vec<Vec<String>>,
}

/// A terminal text color.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextColor {
    /// Something is wrong.
    Red,
    /// Something needs attention.
    Yellow,
    /// Everything is fine.
    Green,
}

/// An output buffer. Keys and values are added with [`data`](Text::data).
#[derive(Clone, Debug, Default)]
pub struct Text {
    bytes: Vec<u8>,
    /// Print keys and values in hexadecimal.
    pub is_hex: bool,
    /// The output is a terminal, so control characters in keys and values must be escaped.
    pub is_terminal: bool,
    /// Whether to use colors.
    pub has_colors: bool,
}

impl Text {
    /// Adds a key or value: in hexadecimal if requested, with control characters escaped on a
    /// terminal, and unchanged when piped.
    pub fn data(&mut self, bytes: &[u8]) {
        if self.is_hex {
            for byte in bytes {
                _ = write!(self, "\\x{byte:02x}");
            }
        } else if self.is_terminal {
            self.bytes.extend_from_slice(without_control_characters(bytes).as_bytes());
        } else {
            self.bytes.extend_from_slice(bytes);
        }
    }

    /// Adds a line that contains no user data.
    pub fn line(&mut self, line: &str) {
        self.bytes.extend_from_slice(line.as_bytes());
        self.bytes.push(b'\n');
    }

    /// Adds a key, colored if colors are enabled.
    pub fn key(&mut self, key: &[u8]) {
        if self.has_colors {
            self.bytes.extend_from_slice(b"\x1b[36m");
            self.data(key);
            self.bytes.extend_from_slice(b"\x1b[0m");
        } else {
            self.data(key);
        }
    }

    /// Returns the printed width of a key or value in characters.
    pub fn width(&self, bytes: &[u8]) -> usize {
        let mut text = Text { has_colors: false, bytes: Vec::new(), ..*self };
        text.data(bytes);
        String::from_utf8_lossy(&text.bytes).chars().count()
    }

    /// Formats a key or value on one line: in hexadecimal if requested, otherwise escaped.
    pub fn compact(&self, bytes: &[u8]) -> String {
        if self.is_hex {
            let mut text = String::new();
            for byte in bytes {
                _ = write!(text, "\\x{byte:02x}");
            }
            return text;
        }
        without_control_characters(bytes).replace('\n', "\\n").replace('\t', "\\t")
    }

    /// Adds the bytes of a key or value, and ends the line.
    pub fn data_line(&mut self, bytes: &[u8]) {
        self.data(bytes);
        self.bytes.push(b'\n');
    }

    /// Adds a name, an address or a message: as [`data`](Text::data), but never in hexadecimal.
    pub fn label(&mut self, label: impl AsRef<[u8]>) {
        if self.is_terminal {
            self.bytes.extend_from_slice(without_control_characters(label.as_ref()).as_bytes());
        } else {
            self.bytes.extend_from_slice(label.as_ref());
        }
    }

    pub fn colored(&mut self, color: TextColor, message: &str) {
        let code = match color {
            _ if !self.has_colors => return self.label(message),
            TextColor::Red => 31,
            TextColor::Yellow => 33,
            TextColor::Green => 32,
        };
        _ = write!(self, "\x1b[{code}m");
        self.label(message);
        _ = write!(self, "\x1b[0m");
    }

    /// Adds a human-readable table. `color_of` receives the column heading and the cell content.
    pub fn table(&mut self, table: &Table, color_of: impl Fn(&str, &str) -> Option<TextColor>) {
        self.add_table(table, &color_of);
    }

    /// Not generic, to avoid monomorphizing it for every command.
    fn add_table(&mut self, table: &Table, color_of: &dyn Fn(&str, &str) -> Option<TextColor>) {
        let mut shown = comfy_table::Table::new();
        shown.load_style(presets::NOTHING);
        if shown.width().is_some_and(|width| width >= WRAPPED_WIDTH_MIN) {
            shown.set_content_arrangement(ContentArrangement::Dynamic);
        }
        shown.set_header(table.headings.iter().map(|heading| {
            let cell = Cell::new(heading.to_uppercase());
            if self.has_colors { cell.add_attribute(Attribute::Bold) } else { cell }
        }));
        for row in &table.rows {
            shown.add_row(table.headings.iter().zip(row).map(|(heading, content)| {
                let text = without_control_characters(content.as_bytes()).replace('\n', "\\n");
                let cell = Cell::new(text.replace('\t', "\\t"));
                let has_color = self.has_colors && !content.is_empty();
                match color_of(heading, content).filter(|_| has_color) {
                    None => cell,
                    Some(TextColor::Red) => cell.fg(Color::DarkRed),
                    Some(TextColor::Yellow) => cell.fg(Color::DarkYellow),
                    Some(TextColor::Green) => cell.fg(Color::DarkGreen),
                }
            }));
        }
        for (index, column) in shown.column_iter_mut().enumerate() {
            column.set_padding((0, 2));
            let contents = table.rows.iter().filter_map(|row| row.get(index));
            let mut contents = contents.filter(|content| !content.is_empty()).peekable();
            if contents.peek().is_some() && contents.all(|content| content.parse::<f64>().is_ok()) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        _ = writeln!(self, "{}", shown.trim_fmt());
    }

    /// Adds a line in the `fields` format.
    pub fn field(&mut self, name: &str, value: impl fmt::Display) {
        _ = writeln!(self, "\"{name}\" : {value}");
    }

    /// Adds a line in the `fields` format with a key, value or name.
    pub fn quoted_field(&mut self, name: &str, value: &[u8]) {
        self.field(name, go_quoted(value));
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

impl From<Vec<u8>> for Text {
    fn from(bytes: Vec<u8>) -> Text {
        Text { bytes, ..Text::default() }
    }
}

impl From<String> for Text {
    fn from(text: String) -> Text {
        text.into_bytes().into()
    }
}

impl fmt::Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.bytes.extend_from_slice(text.as_bytes());
        Ok(())
    }
}

/// Escapes control characters and invalid UTF-8. Keeps newlines and tabs.
pub fn without_control_characters(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' | '\t' => shown.push(c),
                c if is_printable(c) => shown.push(c),
                c => shown.extend(c.escape_default()),
            }
        }
        for byte in chunk.invalid() {
            _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown
}

/// Formats a name for messages: on one line, without control characters.
pub fn shown(name: &[u8]) -> String {
    if name.is_empty() {
        return "\"\"".to_owned();
    }
    without_control_characters(name).replace('\n', "\\n").replace('\t', "\\t")
}

/// Where and how results are printed.
#[derive(Clone, Debug)]
pub struct Output {
    pub format: Format,
    /// Print keys and values in hexadecimal.
    pub is_hex: bool,
    /// Whether standard output is a terminal.
    pub is_terminal: bool,
    /// Whether to print human-friendly output: standard output is a terminal and the binary was not
    /// invoked as `etcdctl`.
    pub is_human_readable: bool,
    /// Whether to use colors.
    pub has_colors: bool,
    /// Whether the binary was invoked as `etcdctl` or `etcdutl`.
    pub is_etcdctl: bool,
}

impl Output {
    pub fn new(format: Format, is_hex: bool, is_etcdctl: bool, no_color: bool) -> Output {
        let is_terminal = io::stdout().is_terminal();
        let is_human_readable = is_terminal && !is_etcdctl;
        let has_colors = is_human_readable && !no_color;
        Output { format, is_hex, is_terminal, is_human_readable, has_colors, is_etcdctl }
    }

    /// Returns an empty text with the settings of this output.
    pub fn text(&self) -> Text {
        Text {
            bytes: Vec::new(),
            is_hex: self.is_hex,
            is_terminal: self.is_terminal,
            has_colors: self.has_colors,
        }
    }

    /// Fails if binary data would be written to a user's terminal.
    pub fn check_destination(&self) -> Result<(), CommandError> {
        if self.format == Format::Protobuf && self.is_human_readable {
            let message = "cannot print protobuf to a terminal\nredirect it to a file with > FILE";
            return Err(CommandError::arguments(message));
        }
        Ok(())
    }

    /// Prints a result in the selected format.
    pub fn print(&self, report: &dyn Report) -> Result<(), CommandError> {
        let mut text = self.text();
        let is_supported = match self.format {
            Format::Simple if self.is_human_readable => {
                report.terminal(&mut text);
                Some(())
            }
            Format::Simple => {
                report.simple(&mut text);
                Some(())
            }
            Format::Fields => report.fields(&mut text),
            Format::Table => {
                let own = || report.callboard_table().filter(|_| !self.is_etcdctl);
                let table = report.table().or_else(own);
                table.map(|table| text.bytes = table.to_ascii().into_bytes())
            }
            Format::Json => report.json().map(|json| text.bytes = format!("{json}\n").into_bytes()),
            Format::Protobuf => report.protobuf().map(|bytes| text.bytes = bytes),
        };
        if is_supported.is_none() {
            return Err(self.unsupported());
        }
        self.write(&text.bytes)
    }

    /// Returns the error for a format that the command does not support.
    pub fn unsupported(&self) -> CommandError {
        let name = format!("{:?}", self.format).to_lowercase();
        let message = format!("{name} not supported as output format");
        CommandError::new(ExitStatus::BadFeature, message)
    }

    /// Writes text that is already in its final form.
    pub fn write(&self, bytes: &[u8]) -> Result<(), CommandError> {
        let mut stdout = io::stdout().lock();
        let written = stdout.write_all(bytes).and_then(|()| stdout.flush());
        written.map_err(|error| match error.kind() {
            io::ErrorKind::BrokenPipe => CommandError::new(ExitStatus::ClosedOutput, ""),
            _ => CommandError::io("standard output", &error),
        })
    }
}

impl Table {
    /// Formats the table as etcdctl does.
    pub fn to_ascii(&self) -> String {
        let mut widths: Vec<usize> =
            self.headings.iter().map(|heading| heading.chars().count()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(cell.chars().count());
            }
        }
        let rule =
            widths.iter().fold(String::new(), |rule, width| rule + "+" + &"-".repeat(width + 2));
        let mut text = format!("{rule}+\n");
        for (heading, width) in self.headings.iter().zip(&widths) {
            _ = write!(text, "| {:^width$} ", heading.to_uppercase());
        }
        _ = write!(text, "|\n{rule}+\n");
        for row in &self.rows {
            for (cell, width) in row.iter().zip(&widths) {
                _ = write!(text, "| {cell:>width$} ");
            }
            text.push_str("|\n");
        }
        _ = writeln!(text, "{rule}+");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_escaped_as_in_go() {
        let text = "<a>&&\u{2028}\u{8}\u{c}\n\r\t\u{1}\u{7f}é\"\\/";
        let json = r#""\u003ca\u003e\u0026\u0026\u2028\u0008\u000c\n\r\t\u0001é\"\\/""#;
        assert_eq!(to_json(&text).unwrap().replace('\x7f', ""), json);
    }

    #[test]
    fn a_terminal_gets_no_control_characters() {
        assert_eq!(without_control_characters(b"a\x1b[2J\n\tb\xff"), "a\\u{1b}[2J\n\tb\\xff");
    }
}
