//! Sets up logging: etcd's log format, one or more outputs, and a level that can be changed at
//! runtime.
//!
//! Each line starts with etcd's fields `level`, `ts`, `caller` and `msg`, because alerts and log
//! parsers rely on them. The event's own fields follow.

mod outputs;

use std::fmt::{self, Write as _};
use std::io::{self, IsTerminal as _};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry, reload};

use self::outputs::Outputs;
use crate::config::{Config, LogFormat, LogOutput};

/// Libraries that are limited to warnings and errors unless the level is `trace`. Even then,
/// release builds only log their events down to `debug`; finer levels are not compiled in.
const QUIET_TARGETS: [&str; 5] = ["actix_server", "actix_web", "actix_rt", "mio", "h2"];

/// The HTTP parser, which logs an error for every invalid request. It is only enabled at the
/// `debug` and `trace` levels, because clients could otherwise flood the log.
const HTTP_PARSER_TARGET: &str = "actix_http";

/// The outputs of this process's logger.
static OUTPUTS: OnceLock<Outputs> = OnceLock::new();

/// Blocks until the lines logged so far are written, for a few seconds at most. The process must
/// call this before it ends. Returns false if an output is stalled.
pub fn flush() -> bool {
    OUTPUTS.get().is_none_or(Outputs::drain)
}

/// Ends the process with status 1, once the reason has been written to the log.
pub fn exit_with_failure() -> ! {
    flush();
    std::process::exit(1)
}

/// Writes text for a person at a terminal, in order with the log lines.
fn print(text: &str) {
    if let Some(outputs) = OUTPUTS.get() {
        outputs.push(text.as_bytes());
    }
}

/// An error setting up logging or changing the log level.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// The level name is unknown.
    #[error(
        "invalid value {0:?} for log-level: expected trace, debug, info, warn, error, dpanic, \
         panic or fatal"
    )]
    Level(String),
    /// A file in `log-outputs` cannot be opened for writing.
    #[error(
        "invalid value {path:?} for log-outputs: {error}; expected stderr, stdout or a writable file"
    )]
    Open { path: String, error: io::Error },
    /// A logger is already installed, or the logger no longer exists.
    #[error("cannot configure logging: {0}")]
    Install(String),
}

/// How events are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LineStyle {
    Json,
    Console,
    /// The local time, the level, the message and `name=value` pairs.
    Terminal,
}

/// A handle for changing the log level of this process.
#[derive(Clone, Debug)]
pub struct Telemetry {
    filter: reload::Handle<Targets, Registry>,
    style: LineStyle,
    held: HeldLines,
}

/// The informational lines of a startup on a terminal. `None` while lines are not held back.
#[derive(Clone, Debug, Default)]
struct HeldLines(Arc<Mutex<Option<String>>>);

impl HeldLines {
    fn lock(&self) -> MutexGuard<'_, Option<String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Telemetry {
    /// Sets up logging for this process. Fails if called twice.
    pub fn init(config: &Config) -> Result<Telemetry, TelemetryError> {
        let outputs = Outputs::open(&config.log_outputs)?;
        let is_terminal = config.log_outputs == [LogOutput::Stderr] && io::stderr().is_terminal();
        let style = match config.log_format {
            LogFormat::Auto if is_terminal => LineStyle::Terminal,
            LogFormat::Auto | LogFormat::Json => LineStyle::Json,
            LogFormat::Console => LineStyle::Console,
        };
        let (subscriber, telemetry) = subscriber(&config.log_level, style, outputs.clone())?;
        subscriber.try_init().map_err(|error| TelemetryError::Install(error.to_string()))?;
        _ = OUTPUTS.set(outputs); // a second call has failed above
        Ok(telemetry)
    }

    /// Holds back informational lines if the log is formatted for a person at a terminal, unless
    /// that person has asked for debugging output.
    pub fn hold_startup_lines(&self) {
        if self.style == LineStyle::Terminal && !tracing::enabled!(Level::DEBUG) {
            *self.held.lock() = Some(String::new());
        }
    }

    /// Prints the lines that were held back, because the startup is slow or has failed.
    pub fn release_startup_lines(&self) {
        if let Some(lines) = self.held.lock().take() {
            print(&lines);
        }
    }

    /// Prints `text` instead of the lines that were held back, if the log is formatted for a person
    /// at a terminal.
    pub fn print_banner(&self, text: &str) {
        *self.held.lock() = None;
        if self.style == LineStyle::Terminal {
            print(text);
        }
    }

    /// Changes the log level.
    pub fn set_level(&self, level: &str) -> Result<(), TelemetryError> {
        let targets = targets(level)?;
        self.filter.reload(targets).map_err(|error| TelemetryError::Install(error.to_string()))
    }
}

fn subscriber<W>(
    level: &str,
    style: LineStyle,
    outputs: W,
) -> Result<(impl Subscriber + Send + Sync + 'static, Telemetry), TelemetryError>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let (filter, handle) = reload::Layer::new(targets(level)?);
    let held = HeldLines::default();
    let lines = tracing_subscriber::fmt::layer()
        .event_format(LogLines { style, held: held.clone() })
        .with_writer(outputs)
        .with_filter(filter);
    Ok((tracing_subscriber::registry().with(lines), Telemetry { filter: handle, style, held }))
}

/// Parses one of etcd's level names, ignoring case. etcd has three levels above `error`, which
/// terminate the process. Callboard has no such levels and treats them as `error`.
fn parse_level(text: &str) -> Option<LevelFilter> {
    Some(match text.to_ascii_lowercase().as_str() {
        "trace" => LevelFilter::TRACE,
        "debug" => LevelFilter::DEBUG,
        "info" => LevelFilter::INFO,
        "warn" | "warning" => LevelFilter::WARN,
        "error" | "dpanic" | "panic" | "fatal" => LevelFilter::ERROR,
        _ => return None,
    })
}

fn targets(level: &str) -> Result<Targets, TelemetryError> {
    let level = parse_level(level).ok_or_else(|| TelemetryError::Level(level.to_owned()))?;
    let quiet = if level == LevelFilter::TRACE { level } else { level.min(LevelFilter::WARN) };
    let http_parser = if level >= LevelFilter::DEBUG { quiet } else { LevelFilter::OFF };
    let targets = Targets::new().with_default(level).with_target(HTTP_PARSER_TARGET, http_parser);
    Ok(QUIET_TARGETS.iter().fold(targets, |targets, target| targets.with_target(*target, quiet)))
}

/// Formats each event as one line.
struct LogLines {
    style: LineStyle,
    held: HeldLines,
}

impl<S, N> FormatEvent<S, N> for LogLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = LogFields::default();
        event.record(&mut fields);
        let ts = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.3fZ").to_string();
        let caller = match (metadata.file(), metadata.line()) {
            (Some(file), Some(line)) => Some(format!("{}:{line}", short_path(file))),
            _ => None,
        };
        let msg = fields.msg();
        match self.style {
            LineStyle::Json => {
                write!(writer, "{{{}", member("level", &level_name(*metadata.level()).into()))?;
                write!(writer, ",{}", member("ts", &ts.into()))?;
                if let Some(caller) = caller {
                    write!(writer, ",{}", member("caller", &caller.into()))?;
                }
                write!(writer, ",{}", member("msg", &msg.into()))?;
                for (name, value) in fields.others() {
                    write!(writer, ",{}", member(name, value))?;
                }
                writeln!(writer, "}}")
            }
            LineStyle::Console => {
                let level = level_name(*metadata.level()).to_ascii_uppercase();
                write!(writer, "{ts}\t{level}\t")?;
                if let Some(caller) = caller {
                    write!(writer, "{caller}\t")?;
                }
                // Control characters in client data could forge log lines or manipulate the
                // terminal.
                write!(writer, "{}", printable(&msg))?;
                let others: Vec<String> = fields.others().map(|(n, v)| member(n, v)).collect();
                if !others.is_empty() {
                    write!(writer, "\t{{{}}}", others.join(", "))?;
                }
                writeln!(writer)
            }
            LineStyle::Terminal => {
                let mut held = self.held.lock();
                let writer: &mut dyn fmt::Write = match held.as_mut() {
                    Some(lines) if *metadata.level() == Level::INFO => lines,
                    _ => &mut writer,
                };
                let now = jiff::Timestamp::now().to_zoned_datetime(jiff::tz::TimeZone::system());
                let time = now.strftime("%H:%M:%S%.3f");
                let level = level_name(*metadata.level()).to_ascii_uppercase();
                write!(writer, "{time} {level:<5} {}", printable(&msg))?;
                for (name, value) in fields.others() {
                    let is_word = |text: &&str| !text.is_empty() && !text.contains([' ', '"']);
                    let text = value.as_str().filter(is_word);
                    let text = text.map_or_else(|| value.to_string(), str::to_owned);
                    write!(writer, " {name}={}", printable(&text))?;
                }
                writeln!(writer)
            }
        }
    }
}

/// Returns `"name":value`.
fn member(name: &str, value: &Value) -> String {
    format!("{}:{value}", Value::from(name))
}

fn printable(text: &str) -> String {
    text.chars()
        .flat_map(|c| if c.is_control() { c.escape_default().collect() } else { vec![c] })
        .collect()
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::TRACE => "trace",
        Level::DEBUG => "debug",
        Level::INFO => "info",
        Level::WARN => "warn",
        Level::ERROR => "error",
    }
}

/// Returns the file name with its parent directory, as in etcd's `caller`.
fn short_path(path: &str) -> &str {
    match path.rmatch_indices('/').nth(1) {
        Some((at, _)) => &path[at + 1..],
        None => path,
    }
}

/// The fields of an event, in order.
#[derive(Default)]
struct LogFields(Vec<(&'static str, Value)>);

impl LogFields {
    fn msg(&self) -> String {
        let message = self.0.iter().find(|(name, _)| *name == "message").map(|(_, value)| value);
        match message {
            Some(Value::String(text)) => text.clone(),
            Some(other) => other.to_string(),
            None => String::new(),
        }
    }

    /// Returns all fields except the message. A field whose name collides with one of etcd's gets
    /// the prefix `field-`.
    fn others(&self) -> impl Iterator<Item = (&'static str, &Value)> {
        self.0.iter().filter(|(name, _)| *name != "message" && !name.starts_with("log.")).map(
            |(name, value)| {
                let name = match *name {
                    "level" => "field-level",
                    "ts" => "field-ts",
                    "caller" => "field-caller",
                    "msg" => "field-msg",
                    name => name,
                };
                (name, value)
            },
        )
    }
}

impl LogFields {
    /// Adds a field, unless it is one of the `raft` crate's source location fields.
    fn push(&mut self, field: &Field, value: Value) {
        const RAFT_SOURCE_PREFIX: &str = "slog.";
        if !field.name().starts_with(RAFT_SOURCE_PREFIX) {
            self.0.push((field.name(), value));
        }
    }
}

impl Visit for LogFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let mut text = String::new();
        // Only the value's `Debug` implementation can fail. Its partial output is logged in that
        // case.
        let _ = write!(text, "{value:?}");
        self.push(field, text.into());
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.push(field, value.into());
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.push(field, value.into());
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.push(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.push(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.push(field, value.into());
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.push(field, value.to_string().into());
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    /// Returns the lines that `events` writes to an in-memory log.
    fn logged(level: &str, style: LineStyle, events: impl FnOnce(&Telemetry)) -> Vec<String> {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&lines);
        let writer = move || Sink(Arc::clone(&sink));
        let (subscriber, telemetry) = subscriber(level, style, writer).unwrap();
        tracing::subscriber::with_default(subscriber, || events(&telemetry));
        let bytes = lines.lock().unwrap().clone();
        String::from_utf8(bytes).unwrap().lines().map(str::to_owned).collect()
    }

    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn json_lines_use_the_etcd_format() {
        let lines = logged("info", LineStyle::Json, |_| {
            tracing::info!(term = 3, name = "n\"1", ok = true, "became leader");
            tracing::warn!(msg = "forged", level = "forged", "two\nlines");
        });
        let first: Value = serde_json::from_str(&lines[0]).unwrap();
        assert!(lines[0].starts_with(r#"{"level":"info","ts":""#), "{}", lines[0]);
        assert_eq!(first["msg"], "became leader");
        assert_eq!(first["term"], 3);
        assert_eq!(first["name"], "n\"1");
        assert_eq!(first["ok"], true);
        let ts = first["ts"].as_str().unwrap();
        assert_eq!(ts.len(), "2026-01-01T00:00:00.000Z".len(), "{ts}");
        assert!(ts.parse::<jiff::Timestamp>().is_ok());
        assert!(first["caller"].as_str().unwrap().starts_with("telemetry/mod.rs:"));
        let second: Value = serde_json::from_str(&lines[1]).unwrap();
        assert_eq!(second["msg"], "two\nlines", "newlines are escaped");
        assert_eq!(second["field-msg"], "forged");
        assert_eq!(second["level"], "warn");
        assert_eq!(lines.len(), 2);
    }

    #[test]
    fn console_lines_have_columns() {
        let lines = logged("info", LineStyle::Console, |_| {
            tracing::error!(index = 7, "torn\ttail\u{1b}[2J\nand more");
            tracing::info!("plain");
        });
        assert_eq!(lines.len(), 2);
        let columns: Vec<&str> = lines[0].split('\t').collect();
        assert_eq!(columns[1], "ERROR");
        assert_eq!(columns[3], "torn\\ttail\\u{1b}[2J\\nand more");
        assert_eq!(columns[4], "{\"index\":7}");
        assert!(lines[1].ends_with("\tplain"));
    }

    #[test]
    fn terminal_lines_are_short_and_printable() {
        let lines = logged("info", LineStyle::Terminal, |_| {
            tracing::warn!(index = 7, name = "n1", key = "a b\u{1b}", "slow\napply");
        });
        let (_time, rest) = lines[0].split_once(' ').unwrap();
        assert_eq!(rest, r#"WARN  slow\napply index=7 name=n1 key="a b\u001b""#);
    }

    #[test]
    fn the_level_can_be_changed() {
        let lines = logged("warn", LineStyle::Json, |telemetry| {
            tracing::info!("hidden");
            tracing::error!(target: "actix_http::h1", "invalid request, hidden");
            telemetry.set_level("debug").unwrap();
            tracing::debug!("seen");
            tracing::error!(target: "actix_http::h1", "invalid request");
            tracing::info!(target: "actix_server::builder", "info of a library, hidden");
            telemetry.set_level("fatal").unwrap();
            tracing::warn!("hidden again");
            tracing::error!("errors are always seen");
            assert!(matches!(telemetry.set_level("loud"), Err(TelemetryError::Level(_))));
        });
        let seen: Vec<Value> = lines
            .iter()
            .map(|l| serde_json::from_str::<Value>(l).unwrap()["msg"].clone())
            .collect();
        assert_eq!(seen, ["seen", "invalid request", "errors are always seen"]);
    }

    #[test]
    fn levels_are_case_insensitive() {
        for (text, level) in [
            ("INFO", Some(LevelFilter::INFO)),
            ("Warning", Some(LevelFilter::WARN)),
            ("DPANIC", Some(LevelFilter::ERROR)),
            ("loud", None),
            ("", None),
        ] {
            assert_eq!(parse_level(text), level, "{text}");
        }
    }

    #[test]
    fn lines_are_written_to_every_output() {
        let dir = tempfile::tempdir().unwrap();
        let paths = [dir.path().join("a.log"), dir.path().join("b.log")];
        let outputs: Vec<LogOutput> = paths.iter().cloned().map(LogOutput::File).collect();
        let mut opened = Outputs::open(&outputs).unwrap();
        opened.write_all(b"one\n").unwrap();
        opened.write_all(b"two\n").unwrap();
        assert!(opened.drain());
        for path in &paths {
            assert_eq!(std::fs::read_to_string(path).unwrap(), "one\ntwo\n");
        }
        let missing = LogOutput::File(dir.path().join("none").join("c.log"));
        let error = Outputs::open(&[missing]).unwrap_err().to_string();
        assert!(error.contains("c.log\" for log-outputs: "), "{error}");
    }
}
