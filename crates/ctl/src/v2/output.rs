//! Prints `/v2/keys` responses.

use std::fmt::Write as _;

use callboard_client::{
    output::Text,
    v2::node::{Response, to_go_json},
};

use super::context::{V2CommandError, V2Context};

/// Prints a response in the selected format.
pub fn print(context: &V2Context, response: &Response) -> Result<(), V2CommandError> {
    let format = context.format();
    match format.as_str() {
        "simple" => context.print(|text| simple(text, response)),
        "extended" => context.print(|text| extended(text, response)),
        "json" => context.print(|text| text.data_line(to_go_json(response).as_bytes())),
        _ => {
            eprintln!("Unsupported output format: {format}");
            Ok(())
        }
    }
}

fn simple(text: &mut Text, response: &Response) {
    if response.action == "delete" {
        previous_value(text, response);
    } else {
        text.data_line(response.node.value.as_bytes());
    }
}

fn extended(text: &mut Text, response: &Response) {
    let node = &response.node;
    text.data_line(format!("Key: {}", node.key).as_bytes());
    _ = writeln!(text, "Created-Index: {}", node.created_index);
    _ = writeln!(text, "Modified-Index: {}", node.modified_index);
    if response.prev_node.is_some() {
        previous_value(text, response);
    }
    _ = writeln!(text, "TTL: {}\nIndex: {}", node.ttl, response.index);
    if response.action != "delete" {
        _ = writeln!(text);
        text.data_line(node.value.as_bytes());
    }
}

fn previous_value(text: &mut Text, response: &Response) {
    let value = response.prev_node.as_ref().map_or("", |node| &node.value);
    text.data_line(format!("PrevNode.Value: {value}").as_bytes());
}
