//! Output shared by the responses of several commands: the header and key-value pairs.

use std::fmt::Write as _;

use prost::Message;
use serde::Serialize;

use crate::{
    output::{Report, Text, to_json},
    rpc::api::{etcdserverpb::ResponseHeader, mvccpb::KeyValue},
};

/// A response that only confirms that a change was made.
pub struct Confirmation<R> {
    /// The line printed in the `simple` format.
    pub message: String,
    /// The header, for commands that support the `fields` format.
    pub header: Option<ResponseHeader>,
    pub response: R,
}

impl<R: Message + Serialize> Report for Confirmation<R> {
    fn simple(&self, text: &mut Text) {
        text.label(&self.message);
        _ = writeln!(text);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, Some(self.header.as_ref()?));
        Some(())
    }

    fn json(&self) -> Option<String> {
        to_json(&self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// Adds a key and its value, each on a line.
pub fn key_value_lines(text: &mut Text, key_value: &KeyValue) {
    text.key(&key_value.key);
    text.line("");
    text.data_line(&key_value.value);
}

/// Adds human-readable key-value pairs, in two columns if all values are short.
pub fn key_value_list(text: &mut Text, key_values: &[KeyValue]) {
    const KEY_WIDTH_MAX: usize = 60;
    let widths: Vec<usize> = key_values.iter().map(|kv| text.width(&kv.key)).collect();
    let widest = widths.iter().copied().max().unwrap_or_default();
    let is_list = key_values.len() > 1
        && widest <= KEY_WIDTH_MAX
        && key_values.iter().all(|kv| !kv.value.contains(&b'\n'));
    for (key_value, width) in key_values.iter().zip(widths) {
        if is_list {
            text.key(&key_value.key);
            _ = write!(text, "{:1$}", "", widest - width + 2);
            text.data_line(&key_value.value);
        } else {
            key_value_lines(text, key_value);
            if key_values.len() > 1 {
                text.line("");
            }
        }
    }
}

/// Adds a header in the `fields` format.
pub fn header_fields(text: &mut Text, header: Option<&ResponseHeader>) {
    let header = header.copied().unwrap_or_default();
    text.field("ClusterID", header.cluster_id);
    text.field("MemberID", header.member_id);
    text.field("Revision", header.revision);
    text.field("RaftTerm", header.raft_term);
}

/// Adds a key-value pair in the `fields` format. Field names start with `prefix`.
pub fn key_value_fields(text: &mut Text, prefix: &str, key_value: &KeyValue) {
    text.quoted_field(&format!("{prefix}Key"), &key_value.key);
    text.field(&format!("{prefix}CreateRevision"), key_value.create_revision);
    text.field(&format!("{prefix}ModRevision"), key_value.mod_revision);
    text.field(&format!("{prefix}Version"), key_value.version);
    text.quoted_field(&format!("{prefix}Value"), &key_value.value);
    text.field(&format!("{prefix}Lease"), key_value.lease);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_stand_beside_their_keys_if_they_have_one_line() {
        let key_value = |key: &'static str, value: &'static str| KeyValue {
            key: key.into(),
            value: value.into(),
            ..KeyValue::default()
        };
        for (key_values, expected) in [
            (vec![key_value("a", "1"), key_value("long", "2\x1b")], "a     1\nlong  2\\u{1b}\n"),
            (vec![key_value("a", "1"), key_value("b", "2\n3")], "a\n1\n\nb\n2\n3\n\n"),
            (vec![key_value("a", "1")], "a\n1\n"),
            (vec![], ""),
        ] {
            let mut text = Text::from(String::new());
            text.is_terminal = true;
            key_value_list(&mut text, &key_values);
            assert_eq!(String::from_utf8(text.into_bytes()).unwrap(), expected);
        }
    }
}
