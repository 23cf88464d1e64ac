//! Encodes an event as one line of JSON. Absent values are omitted. A key that is not valid UTF-8
//! is written in base64, under a different field name.

use std::net::SocketAddr;

use base64::{Engine as _, engine::general_purpose::STANDARD};

use super::operation::{AuditedKeys, AuditedOperation, FAILED_WRITES_MAX};
use crate::types::UnixNanos;

/// A change or a rejected request.
#[derive(Clone, Debug)]
pub struct AuditEvent<'a> {
    /// When the request completed.
    pub time: UnixNanos,
    /// The API that received the request.
    pub api: &'a str,
    /// The user. Empty if the client did not authenticate.
    pub user: &'a str,
    /// The common name of the client's certificate.
    pub certificate: Option<&'a str>,
    /// The client's address.
    pub remote: Option<SocketAddr>,
    pub operation: &'a AuditedOperation,
    /// Whether a transaction's comparisons succeeded, if known.
    pub succeeded: Option<bool>,
    /// `ok`, or an error code.
    pub result: &'a str,
    /// The store's revision in the response.
    pub revision: Option<u64>,
}

impl Default for AuditEvent<'_> {
    fn default() -> Self {
        static NONE: AuditedOperation = AuditedOperation {
            op: "",
            is_logged: false,
            keys: None,
            detail: Vec::new(),
            success_writes: Vec::new(),
            failure_writes: Vec::new(),
        };
        AuditEvent {
            time: UnixNanos(0),
            api: "",
            user: "",
            certificate: None,
            remote: None,
            operation: &NONE,
            succeeded: None,
            result: "",
            revision: None,
        }
    }
}

/// Encodes an event, including the trailing newline.
pub fn encode(event: &AuditEvent<'_>) -> Vec<u8> {
    let mut line = Object(Vec::with_capacity(256));
    line.text("time", &rfc3339(event.time));
    line.text("door", event.api);
    line.text("user", event.user);
    if let Some(name) = event.certificate {
        line.text("certificate", name);
    }
    if let Some(remote) = event.remote {
        line.text("remote", &remote.to_string());
    }
    line.text("op", event.operation.op);
    if let Some(keys) = &event.operation.keys {
        line.keys(keys);
    }
    for (name, value) in &event.operation.detail {
        line.text(name, value);
    }
    let lists = [(&event.operation.success_writes, true), (&event.operation.failure_writes, false)];
    let writes: Vec<&AuditedKeys> = lists
        .iter()
        .filter(|(_, on_success)| event.succeeded.is_none_or(|succeeded| succeeded == *on_success))
        .flat_map(|(writes, _)| writes.iter())
        .collect();
    if let Some(succeeded) = event.succeeded {
        line.raw("succeeded", if succeeded { "true" } else { "false" });
    }
    if !writes.is_empty() {
        let listed = if event.result == "ok" { writes.len() } else { FAILED_WRITES_MAX };
        line.name("writes");
        line.0.push(b'[');
        for (at, write) in writes.iter().take(listed).enumerate() {
            if at > 0 {
                line.0.push(b',');
            }
            let mut inner = Object(Vec::new());
            inner.text("op", write.op);
            inner.keys(write);
            line.0.extend(inner.finish());
        }
        line.0.push(b']');
        if writes.len() > listed {
            line.raw("writes_left_out", &(writes.len() - listed).to_string());
        }
    }
    line.text("result", event.result);
    if let Some(revision) = event.revision {
        line.raw("revision", &revision.to_string());
    }
    line.finish_line()
}

/// Encodes a line that reports how many preceding lines were dropped.
pub fn lost(time: UnixNanos, lines: u64) -> Vec<u8> {
    let mut line = Object(Vec::new());
    line.text("time", &rfc3339(time));
    line.text("op", "lines-lost");
    line.raw("lost", &lines.to_string());
    line.finish_line()
}

fn rfc3339(UnixNanos(nanos): UnixNanos) -> String {
    let time = jiff::Timestamp::from_nanosecond(i128::from(nanos)).unwrap_or_default();
    time.strftime("%Y-%m-%dT%H:%M:%S%.6fZ").to_string()
}

/// A JSON object under construction.
struct Object(Vec<u8>);

impl Object {
    fn name(&mut self, name: &str) {
        self.0.push(if self.0.is_empty() { b'{' } else { b',' });
        self.string(name);
        self.0.push(b':');
    }

    fn string(&mut self, text: &str) {
        // Writing to memory cannot fail.
        _ = serde_json::to_writer(&mut self.0, text);
    }

    fn text(&mut self, name: &str, text: &str) {
        self.name(name);
        self.string(text);
    }

    fn raw(&mut self, name: &str, value: &str) {
        self.name(name);
        self.0.extend_from_slice(value.as_bytes());
    }

    fn bytes(&mut self, name: &str, name_base64: &str, bytes: &[u8]) {
        match std::str::from_utf8(bytes) {
            Ok(text) => self.text(name, text),
            Err(_) => self.text(name_base64, &STANDARD.encode(bytes)),
        }
    }

    fn keys(&mut self, part: &AuditedKeys) {
        self.bytes("key", "key_base64", &part.key);
        if part.key_bytes > part.key.len() {
            self.raw("key_bytes", &part.key_bytes.to_string());
        }
        if !part.range_end.is_empty() {
            self.bytes("range_end", "range_end_base64", &part.range_end);
        }
    }

    fn finish(mut self) -> Vec<u8> {
        self.0.push(b'}');
        self.0
    }

    fn finish_line(self) -> Vec<u8> {
        let mut line = self.finish();
        line.push(b'\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(event: &AuditEvent<'_>) -> String {
        String::from_utf8(encode(event)).unwrap()
    }

    #[test]
    fn events_are_encoded_as_json() {
        let operation = AuditedOperation::of("put").key(b"/a \"b\"\n\x01\xc3\xa4");
        let event = AuditEvent {
            time: UnixNanos(1_700_000_000_123_456_789),
            api: "grpc",
            user: "ann",
            remote: Some("192.0.2.1:4000".parse().unwrap()),
            operation: &operation,
            result: "ok",
            revision: Some(7),
            ..AuditEvent::default()
        };
        assert_eq!(
            encoded(&event),
            concat!(
                r#"{"time":"2023-11-14T22:13:20.123456Z","door":"grpc","user":"ann","remote":"192.0.2.1:4000","#,
                r#""op":"put","key":"/a \"b\"\n\u0001ä","result":"ok","revision":7}"#,
                "\n"
            )
        );
        let operation =
            AuditedOperation::of("delete").range(b"\xff", b"\xff\xff").details("user", "x");
        let event = AuditEvent {
            certificate: Some("cn"),
            operation: &operation,
            result: "Unknown",
            ..event
        };
        assert!(
            encoded(&event).contains(
                r#""certificate":"cn","remote":"192.0.2.1:4000","op":"delete","key_base64":"/w==","range_end_base64":"//8=","user":"x""#
            ),
            "{}",
            encoded(&event)
        );
        assert_eq!(
            String::from_utf8(lost(UnixNanos(0), 3)).unwrap(),
            "{\"time\":\"1970-01-01T00:00:00.000000Z\",\"op\":\"lines-lost\",\"lost\":3}\n"
        );
    }

    #[test]
    fn transaction_lists_the_writes_of_the_executed_branch() {
        let mut operation = AuditedOperation::of("txn");
        operation.success_writes = (0..2000).map(|_| AuditedKeys::new("put", b"a", b"")).collect();
        operation.failure_writes = vec![AuditedKeys::new("delete", b"b", b"c")];
        let event =
            AuditEvent { operation: &operation, succeeded: Some(false), ..AuditEvent::default() };
        let text = encoded(&event);
        assert!(
            text.contains(
                r#""succeeded":false,"writes":[{"op":"delete","key":"b","range_end":"c"}],"result""#
            ),
            "{text}"
        );
        let text = encoded(&AuditEvent { succeeded: Some(true), result: "ok", ..event.clone() });
        assert_eq!((text.matches("put").count(), text.matches("delete").count()), (2000, 0));
        let text = encoded(&AuditEvent { succeeded: None, result: "PermissionDenied", ..event });
        assert!(text.contains(r#""writes_left_out":1873"#), "{text}");
        let parsed: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(parsed["writes"].as_array().unwrap().len(), FAILED_WRITES_MAX);
    }
}
