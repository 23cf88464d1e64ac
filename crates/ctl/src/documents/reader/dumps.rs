//! Reads the JSON dumps of `etcdctl get -w json` and `consul kv export`.

use std::{collections::BTreeMap, rc::Rc};

use bytes::Bytes;

use super::{
    problems::Problems,
    tree::{Node, from_base64},
};
use crate::documents::Document;

/// Returns the keys of a dump, or `None` if `root` is an ordinary document.
pub fn read(root: &Node, problems: &mut Problems<'_>) -> Option<Document> {
    let cluster_id = root.field("header").and_then(|header| header.field("cluster_id"));
    let v2_nodes =
        root.field("action").and(root.field("node")).and_then(|node| node.field("nodes"));
    let mut leased = 0;
    let entries = match (root, cluster_id, root.field("kvs")) {
        (_, Some(_), Some(Node::List(items))) => read_etcd(root, items, &mut leased, problems),
        // An export has a string here.
        (_, Some(Node::Literal(_)), None) => read_etcd(root, &[], &mut leased, problems),
        (Node::List(items), ..) if is_consul_dump(items) => read_consul(items, problems),
        _ if matches!(v2_nodes, Some(Node::List(_))) => {
            problems.file_error("this is a response of etcd's v2 API; use `callboard migrate-v2`");
            BTreeMap::new()
        }
        _ => return None,
    };
    Some(Document {
        entries: entries.into_iter().collect(),
        leased,
        is_dump: true,
        ..Document::default()
    })
}

fn read_etcd(
    root: &Node,
    items: &[Rc<Node>],
    leased: &mut usize,
    problems: &mut Problems<'_>,
) -> BTreeMap<Bytes, Bytes> {
    // Empty values are omitted, so importing such a dump could erase every value.
    if !items.is_empty() && items.iter().all(|item| item.field("value").is_none()) {
        problems.file_error("this etcdctl dump has no values; create it without --keys-only");
    }
    if is_set(root, "more") {
        problems.file_error("this etcdctl dump is incomplete; create it without --limit");
    }
    let mut entries = BTreeMap::new();
    for item in items {
        if is_set(item, "lease") {
            // Without its lease, a lock or a service instance would never expire.
            *leased += 1;
        } else if item.field("key").is_some() {
            entries.insert(decode(item, "key", problems), decode(item, "value", problems));
        } else {
            problems.file_error("an entry of this etcdctl dump has no key");
            break;
        }
    }
    entries
}

/// Consul requires only the keys, but a list without any value is probably something else.
fn is_consul_dump(items: &[Rc<Node>]) -> bool {
    items.iter().all(|item| item.field("key").is_some())
        && (items.is_empty() || items.iter().any(|item| item.field("value").is_some()))
}

fn read_consul(items: &[Rc<Node>], problems: &mut Problems<'_>) -> BTreeMap<Bytes, Bytes> {
    let flagged = items.iter().filter(|item| is_set(item, "flags")).count();
    if flagged > 0 {
        problems.file_warning(format_args!("keys whose Consul flags are not imported: {flagged}"));
    }
    let entries = items.iter().map(|item| {
        let key = item.field("key").and_then(Node::scalar).cloned().unwrap_or_default();
        (key, decode(item, "value", problems))
    });
    // Consul's UI creates an empty key for each folder.
    entries.filter(|(key, value)| !(key.ends_with(b"/") && value.is_empty())).collect()
}

/// Whether a field is present, and neither zero nor false.
fn is_set(node: &Node, name: &str) -> bool {
    node.field(name).and_then(Node::scalar).is_some_and(|text| text != "0" && text != "false")
}

/// Decodes a base64 field. A missing or null field is empty.
fn decode(item: &Node, name: &str, problems: &mut Problems<'_>) -> Bytes {
    let Node::Map(entries) = item else { return Bytes::new() };
    let Some(entry) = entries.iter().find(|entry| entry.name.eq_ignore_ascii_case(name)) else {
        return Bytes::new();
    };
    let decoded = match &*entry.node {
        Node::Null => Some(Bytes::new()),
        Node::Text(text) => from_base64(text).ok(),
        _ => None,
    };
    decoded.unwrap_or_else(|| {
        problems.error(entry.offset, format_args!("the {name} in a dump must be base64"));
        Bytes::new()
    })
}
