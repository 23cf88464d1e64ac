//! Writes the Prometheus text exposition format.

use std::fmt::Write as _;

/// A document in the Prometheus exposition format.
pub struct PrometheusText(pub String);

impl PrometheusText {
    pub fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "gauge");
        self.line(format_args!("{name} {value}"));
    }

    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "counter");
        self.line(format_args!("{name} {value}"));
    }

    /// Writes a sample with one label. The label value must not require escaping.
    pub fn labelled(&mut self, name: &str, label: &str, value: &str, number: u64) {
        self.line(format_args!("{name}{{{label}=\"{value}\"}} {number}"));
    }

    pub fn line(&mut self, line: std::fmt::Arguments<'_>) {
        _ = writeln!(self.0, "{line}"); // writing to a String does not fail
    }
}
