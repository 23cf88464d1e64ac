//! Output of `watch`.

use std::fmt::Write as _;

use callboard_client::{
    output::{
        Report, Table, Text, TextColor,
        responses::{header_fields, key_value_fields, key_value_lines},
        to_json,
    },
    rpc::api::{
        etcdserverpb::{ResponseHeader, WatchResponse},
        mvccpb::{Event, event::EventType},
    },
};
use prost::Message as _;
use serde::Serialize;

/// A watch response, with the fields that etcdctl prints.
pub struct WatchReport<'a>(pub &'a WatchResponse);

/// The response in etcdctl's JSON format.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct JsonResponse<'a> {
    header: ResponseHeader,
    /// `None` if etcdctl's client would have generated the response itself.
    events: Option<&'a [Event]>,
    compact_revision: i64,
    canceled: bool,
    created: bool,
}

impl Report for WatchReport<'_> {
    fn simple(&self, text: &mut Text) {
        for event in &self.0.events {
            text.line(event.r#type().as_str_name());
            for key_value in event.prev_kv.iter().chain(&event.kv) {
                key_value_lines(text, key_value);
            }
        }
    }

    fn terminal(&self, text: &mut Text) {
        for event in &self.0.events {
            terminal_event(text, event);
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.0.header.as_ref());
        for event in &self.0.events {
            text.field("Type", event.r#type().as_str_name());
            if let Some(previous) = &event.prev_kv {
                key_value_fields(text, "Prev", previous);
            }
            key_value_fields(text, "", &event.kv.clone().unwrap_or_default());
        }
        Some(())
    }

    fn callboard_table(&self) -> Option<Table> {
        let headings = ["Revision", "Event", "Key", "Value"].map(str::to_owned).to_vec();
        let row = |event: &Event| {
            let key_value = event.kv.clone().unwrap_or_default();
            let [key, value] = [key_value.key, key_value.value]
                .map(|bytes| String::from_utf8_lossy(&bytes).escape_debug().to_string());
            vec![
                key_value.mod_revision.to_string(),
                event.r#type().as_str_name().into(),
                key,
                value,
            ]
        };
        Some(Table { headings, rows: self.0.events.iter().map(row).collect() })
    }

    fn json(&self) -> Option<String> {
        let WatchResponse { header, events, compact_revision, canceled, created, .. } = self.0;
        let is_from_server = !canceled || *compact_revision != 0;
        to_json(&JsonResponse {
            header: header.unwrap_or_default(),
            events: is_from_server.then_some(events),
            compact_revision: *compact_revision,
            canceled: *canceled,
            created: *created,
        })
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        let WatchResponse { header, events, compact_revision, canceled, created, .. } = self.0;
        let response = WatchResponse {
            header: Some(header.unwrap_or_default()),
            events: events.clone(),
            compact_revision: *compact_revision,
            canceled: *canceled,
            created: *created,
            ..WatchResponse::default()
        };
        Some(response.encode_to_vec())
    }
}

/// Adds a human-readable event: the revision, type and key, with the value on the same line if it
/// is a single line.
fn terminal_event(text: &mut Text, event: &Event) {
    let key_value = event.kv.clone().unwrap_or_default();
    let is_put = event.r#type() == EventType::Put;
    let color = if is_put { TextColor::Green } else { TextColor::Red };
    _ = write!(text, "{:>8}  ", key_value.mod_revision);
    text.colored(color, &format!("{:<6}", event.r#type().as_str_name()));
    text.label("  ");
    text.key(&key_value.key);
    match &event.prev_kv {
        Some(previous) => {
            text.line("");
            marked_lines(text, "  - ", &previous.value);
            if is_put {
                marked_lines(text, "  + ", &key_value.value);
            }
        }
        None if !is_put => text.line(""),
        None => {
            text.label(if key_value.value.contains(&b'\n') { "\n" } else { "  " });
            text.data_line(&key_value.value);
        }
    }
}

/// Adds the lines of a value, each prefixed with a marker.
fn marked_lines(text: &mut Text, mark: &str, value: &[u8]) {
    for line in value.strip_suffix(b"\n").unwrap_or(value).split(|&byte| byte == b'\n') {
        text.label(mark);
        text.data_line(line);
    }
}
