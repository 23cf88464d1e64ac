//! `callboard edit`: edits a value in the user's editor.

use std::{
    ffi::OsString,
    fmt::Write as _,
    fs::{self, Permissions},
    io::{self, BufRead as _, Write as _},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
    thread,
};

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::to_bytes,
    output::{
        diff::KeyDiff,
        json_format::{compact, is_document, pretty_print},
        shown,
    },
    rpc::api::mvccpb::KeyValue,
    system::{
        signals::StopSignals,
        subprocess::{self, Input},
        supervisor,
    },
};
use callboard_common::text::{BYTE_ORDER_MARK, decode};
use similar::TextMerge;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::keys::{
    folders::last_part,
    transactions::{Outcome, Transaction, Write, WriteLease, read_keys},
    write_limits::WriteLimits,
};

/// Single-line JSON documents longer than this are pretty-printed.
const LINE_LENGTH_MAX: usize = 80;
/// The marker that starts a merge conflict.
const CONFLICT_MARKER: &str = "<<<<<<< ";

/// Edit a value in your editor
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  callboard edit /app/config.yaml
  EDITOR='code --wait' callboard edit /app/config.yaml

The value is stored only if the key has not changed since it was opened.")]
pub struct EditArgs {
    /// The key. It is created if it does not exist
    key: OsString,
}

pub async fn run(context: &Context, args: EditArgs) -> Result<(), CommandError> {
    let key = to_bytes(&args.key);
    if key.is_empty() || key.ends_with(b"/") {
        let message = format!("{} is not a key", shown(&key));
        let hint = "`callboard ls` lists the keys in a folder";
        return Err(CommandError::arguments(message).with_hint(hint));
    }
    let base = read(context, &key).await?;
    let format = EditFormat::of(base.as_ref())?;
    let file = EditedFile::create(&key, format, base.as_ref())?;
    let signals = StopSignals::new().map_err(|error| CommandError::io("signals", &error))?;
    let mut key_edit = KeyEdit { context, key, base, format, file, signals };
    match key_edit.run().await {
        Ok(()) => Ok(()),
        Err(error) => match key_edit.file.keep() {
            Some(path) => {
                Err(error.with_hint(format!("your text was saved in {}", path.display())))
            }
            None => Err(error),
        },
    }
}

async fn read(context: &Context, key: &Bytes) -> Result<Option<KeyValue>, CommandError> {
    Ok(read_keys(context, [key.clone()], 0).await?.pop().flatten())
}

struct KeyEdit<'a> {
    context: &'a Context,
    key: Bytes,
    /// The key's state when the text was last loaded from it.
    base: Option<KeyValue>,
    format: EditFormat,
    file: EditedFile,
    signals: StopSignals,
}

/// What to do with text that cannot be stored as is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Edit,
    Store,
    Stop,
}

impl KeyEdit<'_> {
    async fn run(&mut self) -> Result<(), CommandError> {
        loop {
            self.edit().await?;
            let text = self.file.read()?;
            let is_new = self.base.is_none();
            let value = self.format.to_value(&text);
            let before = self.base.as_ref().map(|base| &base.value[..]);
            if before.unwrap_or_default() == value {
                let state =
                    if is_new { "the text is empty; nothing was stored" } else { "no changes" };
                return self.context.output.write(format!("{state}\n").as_bytes());
            }
            self.print_difference(before, Some(&value))?;
            if let Some(problem) = self.format.problem(&value) {
                let question = format!("The text {problem}.");
                match self.choose(&question, "store it").await? {
                    Choice::Edit => continue,
                    Choice::Store => {}
                    Choice::Stop => {
                        return Err(CommandError::failure(format!("the text {problem}")));
                    }
                }
            }
            if self.store(value.into()).await? {
                return Ok(());
            }
        }
    }

    async fn edit(&mut self) -> Result<(), CommandError> {
        let variable = |name| self.context.variable(name).filter(|value| !value.trim().is_empty());
        let editor = variable("VISUAL").or_else(|| variable("EDITOR")).unwrap_or("vi");
        // As in Git, the variable holds a command line that may contain quotes.
        let mut command: Vec<OsString> =
            ["sh", "-c", &format!("{editor} \"$@\""), editor].map(OsString::from).to_vec();
        command.push(self.file.path.clone().into());
        let failed = |error: &dyn std::fmt::Display| {
            CommandError::failure(format!("the editor {editor:?} failed: {error}"))
                .with_hint("set VISUAL or EDITOR to choose an editor")
        };
        let program =
            subprocess::start(&command, &[], Input::Inherited).map_err(|error| failed(&error))?;
        loop {
            tokio::select! {
                status = program.wait() => {
                    return subprocess::to_result(status).map_err(|error| failed(&error));
                }
                // After Ctrl-C, the editor decides whether to exit.
                signal = self.signals.next() => supervisor::forward(signal),
            }
        }
    }

    /// Stores a value unless the key has changed since editing began. Returns `false` if the user
    /// wants to edit again.
    async fn store(&mut self, value: Bytes) -> Result<bool, CommandError> {
        loop {
            let mut transaction = Transaction::new(WriteLimits::ETCD);
            transaction.add(&[Write {
                key: self.key.clone(),
                value: Some(value.clone()),
                lease: WriteLease::of(self.base.as_ref()),
                expected_revision: Some(self.base.as_ref().map_or(0, |base| base.mod_revision)),
            }]);
            if let Outcome::Written { revision } = transaction.commit(self.context).await? {
                let line = format!("stored {} at revision {revision}\n", shown(&self.key));
                return self.context.output.write(line.as_bytes()).map(|()| true);
            }
            let current = read(self.context, &self.key).await?;
            if current.as_ref().is_some_and(|current| current.value == value) {
                let line = format!("{} already has this value\n", shown(&self.key));
                return self.context.output.write(line.as_bytes()).map(|()| true);
            }
            let base_value = self.base.as_ref().map(|base| base.value.clone());
            let current_value = current.as_ref().map(|current| current.value.clone());
            let key = shown(&self.key);
            let state = if current.is_some() { "changed" } else { "deleted" };
            let conflict = format!("{key} was {state} by another client while you were editing");
            if self.context.is_interactive() {
                self.context.note(format_args!("{conflict}:"));
                self.print_difference(base_value.as_deref(), current_value.as_deref())?;
            }
            let choice = self.choose("", "overwrite it with yours").await?;
            let base = std::mem::replace(&mut self.base, current);
            match choice {
                Choice::Store => {}
                Choice::Stop => return Err(CommandError::failure(conflict)),
                Choice::Edit => {
                    let text = |value: Option<&[u8]>| {
                        self.format.to_text(&String::from_utf8_lossy(value.unwrap_or_default()))
                    };
                    let base = text(base.as_ref().map(|base| &base.value[..]));
                    let (mine, theirs) = (text(Some(&value)), text(current_value.as_deref()));
                    let mut merge = TextMerge::from_lines(&base[..], &mine[..], &theirs[..]);
                    merge.labels("before", "yours", "current");
                    self.file.write(&merge.to_string())?;
                    return Ok(false);
                }
            }
        }
    }

    fn print_difference(
        &self,
        before: Option<&[u8]>,
        after: Option<&[u8]>,
    ) -> Result<(), CommandError> {
        let output = &self.context.output;
        let mut text = output.text();
        KeyDiff { key: &self.key, before, after }.print(output, &mut text);
        output.write(&text.into_bytes())
    }

    /// Prompts for what to do. Aborts when not interactive.
    async fn choose(&mut self, question: &str, store: &str) -> Result<Choice, CommandError> {
        if !self.context.is_interactive() {
            return Ok(Choice::Stop);
        }
        loop {
            let mut prompt = question.to_owned();
            _ = write!(
                prompt,
                "{}e: edit again, o: {store}, s: stop ",
                if question.is_empty() { "" } else { "\n" }
            );
            let mut stderr = io::stderr();
            let written = stderr.write_all(prompt.as_bytes()).and_then(|()| stderr.flush());
            written.map_err(|error| CommandError::io("the terminal", &error))?;
            // The thread may block on input forever; it does not prevent the process from exiting.
            let (sender, receiver) = oneshot::channel();
            thread::spawn(move || {
                let mut line = String::new();
                let length = io::stdin().lock().read_line(&mut line);
                _ = sender.send(length.ok().filter(|&length| length > 0).map(|_| line));
            });
            let line = tokio::select! {
                line = receiver => line.ok().flatten(),
                _ = self.signals.next() => None,
            };
            match line.map(|line| line.trim().to_lowercase()).as_deref() {
                Some("e" | "edit") => return Ok(Choice::Edit),
                Some("o" | "overwrite") => return Ok(Choice::Store),
                Some("s" | "stop" | "q") | None => return Ok(Choice::Stop),
                Some(_) => {}
            }
        }
    }
}

/// How a value is shown in the editor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct EditFormat {
    /// The value ends with a newline.
    has_final_newline: bool,
    /// The value has Windows line endings.
    has_carriage_returns: bool,
    has_byte_order_mark: bool,
    is_json: bool,
    /// The value is a long line of JSON that is pretty-printed for editing.
    is_pretty_printed: bool,
}

impl EditFormat {
    fn of(key_value: Option<&KeyValue>) -> Result<EditFormat, CommandError> {
        let Some(KeyValue { key, value, .. }) = key_value else { return Ok(EditFormat::default()) };
        let Some(text) = str::from_utf8(value).ok().filter(|text| !text.contains('\0')) else {
            let key = shown(key);
            let message = format!("the value of {key} is not text");
            let hint = format!(
                "use callboard get --print-value-only {key} >FILE, and then callboard put {key} <FILE"
            );
            return Err(CommandError::input(message).with_hint(hint));
        };
        let is_json = is_document(text);
        Ok(EditFormat {
            has_final_newline: text.ends_with('\n'),
            has_carriage_returns: text.contains('\r'),
            has_byte_order_mark: text.starts_with(BYTE_ORDER_MARK),
            is_json,
            is_pretty_printed: is_json
                && text.len() > LINE_LENGTH_MAX
                && compact(&pretty_print(text)) == text,
        })
    }

    /// Returns the text for the editor, with the trailing newline that editors expect.
    fn to_text(self, value: &str) -> String {
        let mut text = if self.is_pretty_printed && is_document(value) {
            pretty_print(value)
        } else {
            value.to_owned()
        };
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        text
    }

    /// Converts edited text back to a value, removing what editors add automatically.
    fn to_value(self, file: &[u8]) -> Vec<u8> {
        let Ok(text) = decode(file) else { return file.to_vec() };
        let mut text = text.into_owned();
        if self.has_byte_order_mark && file.starts_with(BYTE_ORDER_MARK.as_bytes()) {
            text.insert_str(0, BYTE_ORDER_MARK);
        }
        if !self.has_carriage_returns && text.lines().count() == text.matches("\r\n").count() {
            text = text.replace("\r\n", "\n");
        }
        if !self.has_final_newline && text.ends_with('\n') {
            text.pop();
        }
        if self.is_pretty_printed && is_document(&text) {
            text = compact(&text);
        }
        text.into_bytes()
    }

    /// Describes a likely mistake in a new value.
    fn problem(self, value: &[u8]) -> Option<&'static str> {
        let Ok(text) = decode(value) else { return Some("is not UTF-8 text") };
        if text.lines().any(|line| line.starts_with(CONFLICT_MARKER)) {
            return Some("still contains conflict markers (<<<<<<<)");
        }
        (self.is_json && !text.is_empty() && !is_document(&text))
            .then_some("is no longer valid JSON")
    }
}

struct EditedFile {
    folder: Option<TempDir>,
    path: PathBuf,
    /// The initial text.
    original: String,
}

impl EditedFile {
    fn create(
        key: &[u8],
        format: EditFormat,
        base: Option<&KeyValue>,
    ) -> Result<EditedFile, CommandError> {
        // The directory is inaccessible to other users.
        let folder = tempfile::Builder::new()
            .prefix("callboard-edit-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir()
            .map_err(|error| CommandError::io("cannot create a temporary directory", &error))?;
        let path = folder.path().join(file_name(key, format.is_json));
        let value = String::from_utf8_lossy(base.map_or(b"", |base| &base.value));
        let file = EditedFile { folder: Some(folder), path, original: format.to_text(&value) };
        file.write(&file.original)?;
        Ok(file)
    }

    fn write(&self, text: &str) -> Result<(), CommandError> {
        let written = fs::write(&self.path, text);
        written.map_err(|error| CommandError::io(self.path.display(), &error))
    }

    fn read(&self) -> Result<Vec<u8>, CommandError> {
        fs::read(&self.path).map_err(|error| CommandError::io(self.path.display(), &error))
    }

    /// Keeps the file if deleting it would lose the user's work, and returns its path.
    fn keep(&mut self) -> Option<PathBuf> {
        fs::read(&self.path).ok().filter(|text| *text != self.original.as_bytes())?;
        _ = self.folder.take()?.keep();
        Some(self.path.clone())
    }
}

/// Returns a file name from which editors can detect the file type.
fn file_name(key: &[u8], is_json: bool) -> String {
    let is_allowed = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    let name = String::from_utf8_lossy(last_part(key));
    let mut name: String = name.chars().filter(is_allowed).collect();
    // Keep the end, which has the extension.
    name = name.split_off(name.len().saturating_sub(100));
    let mut name = name.trim_start_matches(['.', '-']).to_owned();
    if name.is_empty() {
        name.push_str("value");
    }
    if is_json && !name.contains('.') {
        name.push_str(".json");
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_of(value: &str) -> EditFormat {
        let value = Bytes::copy_from_slice(value.as_bytes());
        EditFormat::of(Some(&KeyValue { value, ..KeyValue::default() })).unwrap()
    }

    #[test]
    fn editor_artifacts_are_removed() {
        for (before, text, after) in [
            ("a", "b\n", "b"),
            ("a", "b", "b"),
            ("a", "b\n\n", "b\n"),
            ("a\n", "b\n", "b\n"),
            ("a\n", "b", "b"),
            ("", "\n", ""),
            ("a\nb\n", "\u{feff}a\r\nc\r\n", "a\nc\n"),
            ("\u{feff}a", "\u{feff}b\n", "\u{feff}b"),
            ("a\r\n", "b\r\n", "b\r\n"),
        ] {
            let value = format_of(before).to_value(text.as_bytes());
            assert_eq!(String::from_utf8(value).unwrap(), after, "{before:?} {text:?}");
        }
        assert_eq!(format_of("a").to_value(b"\xff\xfeb\0\n\0"), b"b", "saved as UTF-16");
    }

    #[test]
    fn a_long_json_document_is_pretty_printed_for_editing() {
        let document = format!(r#"{{"a":"{}"}}"#, "x".repeat(80));
        let format = format_of(&document);
        let text = format.to_text(&document);
        assert!(text.starts_with("{\n  \"a\": \"x"), "{text}");
        assert_eq!(format.to_value(text.as_bytes()), document.as_bytes());
        assert_eq!(format.problem(b"{"), Some("is no longer valid JSON"));
    }

    #[test]
    fn the_file_is_named_after_the_key() {
        assert_eq!(file_name(b"/app/config.yaml", false), "config.yaml");
        assert_eq!(file_name(b"/app/a b$(x)", true), "abx.json");
        assert_eq!(file_name(b"/app/..", false), "value");
    }
}
