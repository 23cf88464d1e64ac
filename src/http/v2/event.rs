//! Encodes v2 nodes and events as JSON, byte for byte as etcd does: fields appear in the same
//! order, and empty ones are omitted, except for a file's value.

use std::sync::OnceLock;

use bytes::Bytes;

use crate::{
    http::{
        chunked::{Chunks, EncodedResponse, StepEncoder, WHOLE_BYTES_MAX},
        json::{push_i64, push_string, push_time, push_u64},
    },
    storage::{
        mvcc::{
            record::{Action, RevisionRecord},
            watch::{EventSelector, SharedRecord},
        },
        v2_tree::{V2Event, V2Kind, V2Node, node::ttl_left},
    },
    types::{Revision, UnixNanos},
};

const GET_START: &[u8] = br#"{"action":"get","node":"#;

/// Encodes the response to a GET. `ttl` is relative to `now`.
pub fn node_json(node: V2Node, now: UnixNanos) -> EncodedResponse {
    let hint = size_hint(&node);
    if hint > WHOLE_BYTES_MAX && !children_of(&node).is_empty() {
        return Chunks::measure(Listing { root: node, now, open_dirs: None }).into();
    }
    let mut out = Vec::with_capacity(64 + hint);
    out.extend_from_slice(GET_START);
    push_node(&mut out, &node, now);
    out.extend_from_slice(b"}\n");
    Bytes::from(out).into()
}

/// The response to a GET of a large directory.
struct Listing {
    root: V2Node,
    now: UnixNanos,
    /// The number of children started in each open directory, from the root down. Initially `None`.
    open_dirs: Option<Vec<usize>>,
}

impl StepEncoder for Listing {
    fn held_bytes(&self) -> usize {
        fn bytes_of(node: &V2Node) -> usize {
            size_of::<V2Node>()
                + node.key.len()
                + children_of(node).iter().map(bytes_of).sum::<usize>()
        }
        bytes_of(&self.root)
    }
    fn encode_next(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(open_dirs) = &mut self.open_dirs else {
            out.extend_from_slice(GET_START);
            push_node_start(out, &self.root, self.now);
            self.open_dirs = Some(vec![0]);
            return true;
        };
        let Some((begun, parents)) = open_dirs.split_last_mut() else { return false };
        let dir = parents.iter().fold(&self.root, |dir, begun| &children_of(dir)[begun - 1]);
        let Some(child) = children_of(dir).get(*begun) else {
            push_node_end(out, dir);
            if parents.is_empty() {
                out.extend_from_slice(b"}\n");
            }
            open_dirs.pop();
            return true;
        };
        if *begun > 0 {
            out.push(b',');
        }
        *begun += 1;
        push_node_start(out, child, self.now);
        if children_of(child).is_empty() {
            push_node_end(out, child);
        } else {
            open_dirs.push(0);
        }
        true
    }

    fn rewind(&mut self) {
        self.open_dirs = None;
    }
}

/// Encodes the response to a write, or an event for watchers.
pub fn event_json(event: &V2Event) -> Vec<u8> {
    let hint = size_hint(&event.node) + event.prev_node.as_ref().map_or(0, size_hint);
    let mut out = Vec::with_capacity(96 + hint);
    out.extend_from_slice(br#"{"action":""#);
    out.extend_from_slice(event.action.name().as_bytes());
    out.extend_from_slice(br#"","node":"#);
    push_node(&mut out, &event.node, event.time);
    if let Some(prev_node) = &event.prev_node {
        out.extend_from_slice(br#","prevNode":"#);
        push_node(&mut out, prev_node, event.time);
    }
    out.extend_from_slice(b"}\n");
    out
}

/// Encodes the response to a write with `noValueOnSuccess`.
pub fn action_json(action: Action) -> Vec<u8> {
    [br#"{"action":""#, action.name().as_bytes(), b"\"}\n"].concat()
}

/// Returns the JSON of an event. It is encoded once for all watchers, unless a revision has very many.
pub fn shared_event_json(shared: &SharedRecord, part: EventSelector) -> Bytes {
    const SHARED_EVENTS_MAX: usize = 1024;
    let encode = || Bytes::from(event_json(&V2Event::from_record(&shared.record, part)));
    let (at, len) = match part {
        EventSelector::Dir => (0, 1),
        EventSelector::Change(at) => (at, shared.record.changes.len().min(SHARED_EVENTS_MAX)),
    };
    let encoded = shared.v2_events.get_or_init(|| vec![OnceLock::new(); len].into());
    encoded.get(at).map_or_else(encode, |json| json.get_or_init(encode).clone())
}

/// Returns the JSON of an event that a long poll gets although its revision has more for it. The
/// node has `index` as its `modifiedIndex`, and `revision` and `nextEvent` locate the next event.
pub fn one_of_several_json(record: &RevisionRecord, at: usize, index: Revision) -> Bytes {
    let mut event = V2Event::from_record(record, EventSelector::Change(at));
    event.node.modified = index;
    let (mut out, revision, next) = (event_json(&event), record.revision, at + 1);
    out.truncate(out.len() - b"}\n".len());
    out.extend_from_slice(format!(",\"revision\":{revision},\"nextEvent\":{next}}}\n").as_bytes());
    Bytes::from(out)
}

fn size_hint(node: &V2Node) -> usize {
    /// Space for the field names and the indexes.
    const OVERHEAD_BYTES: usize = 80;
    OVERHEAD_BYTES
        + match &node.kind {
            V2Kind::File(record) => record.len(),
            _ => node.key.len() + children_of(node).iter().map(size_hint).sum::<usize>(),
        }
}

fn children_of(node: &V2Node) -> &[V2Node] {
    match &node.kind {
        V2Kind::Dir(Some(children)) => children,
        _ => &[],
    }
}

fn push_node(out: &mut Vec<u8>, node: &V2Node, now: UnixNanos) {
    push_node_start(out, node, now);
    for (at, child) in children_of(node).iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        push_node(out, child, now);
    }
    push_node_end(out, node);
}

/// Appends everything that precedes the first child.
fn push_node_start(out: &mut Vec<u8>, node: &V2Node, now: UnixNanos) {
    let start = out.len();
    if !node.key.is_empty() {
        out.extend_from_slice(br#","key":"#);
        push_string(out, &node.key);
    }
    match &node.kind {
        V2Kind::File(record) => {
            out.extend_from_slice(br#","value":"#);
            push_string(out, record.value());
        }
        V2Kind::Deleted => {}
        V2Kind::Dir(_) => out.extend_from_slice(br#","dir":true"#),
    }
    if let Some(mut expires) = node.expires {
        if let Some(ttl) = node.v3_lease_ttl.filter(|_| expires <= now) {
            let end = now.0.saturating_add(ttl.saturating_mul(1_000_000_000));
            expires = UnixNanos(end.min(i64::MAX as u64)); // the year 2262, the latest possible time
        }
        out.extend_from_slice(br#","expiration":""#);
        push_time(out, expires);
        out.push(b'"');
        let ttl = ttl_left(expires, now);
        if ttl != 0 {
            out.extend_from_slice(br#","ttl":"#);
            push_i64(out, ttl);
        }
    }
    if !children_of(node).is_empty() {
        out.extend_from_slice(br#","nodes":["#);
    }
    out[start] = b'{'; // each field starts with a comma, and every node has `key` or `dir`
}

/// Appends everything that follows the last child.
fn push_node_end(out: &mut Vec<u8>, node: &V2Node) {
    if !children_of(node).is_empty() {
        out.push(b']');
    }
    for (name, revision) in
        [(&br#","modifiedIndex":"#[..], node.modified), (br#","createdIndex":"#, node.created)]
    {
        if revision.0 != 0 {
            out.extend_from_slice(name);
            push_u64(out, revision.0);
        }
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::mvcc::record::{DirRecord, KeyHead, KeyRecord},
        types::LeaseId,
    };

    const SECOND: u64 = 1_000_000_000;

    fn file(key: &[u8], value: &[u8], expires: u64) -> V2Node {
        let head = KeyHead {
            mod_revision: Revision(5),
            create_revision: Revision(4),
            expires: UnixNanos(expires),
            ..KeyHead::default()
        };
        V2Node::file(&KeyRecord::new(key, value, head))
    }

    fn dir(path: &'static str, children: Option<Vec<V2Node>>) -> V2Node {
        let record = DirRecord {
            path: Bytes::from_static(path.as_bytes()),
            create_revision: Revision(3),
            mod_revision: Revision(3),
            lease: LeaseId(0),
            expires: UnixNanos(0),
        };
        V2Node { kind: V2Kind::Dir(children), ..V2Node::dir(&record) }
    }

    fn root(children: Option<Vec<V2Node>>) -> V2Node {
        let (modified, created) = (Revision(0), Revision(0));
        V2Node {
            key: Bytes::new(),
            kind: V2Kind::Dir(children),
            expires: None,
            v3_lease_ttl: None,
            modified,
            created,
        }
    }

    #[test]
    fn nodes() {
        for (node, expected) in [
            (
                file(b"/a", b"v<", 0),
                r#"{"key":"/a","value":"v\u003c","modifiedIndex":5,"createdIndex":4}"#,
            ),
            (file(b"/a", b"", 0), r#"{"key":"/a","value":"","modifiedIndex":5,"createdIndex":4}"#),
            (
                file(b"/t", b"x", 100 * SECOND + 500_000_000),
                r#"{"key":"/t","value":"x","expiration":"1970-01-01T00:01:40.5Z","ttl":91,"modifiedIndex":5,"createdIndex":4}"#,
            ),
            (
                file(b"/t", b"x", 10 * SECOND),
                r#"{"key":"/t","value":"x","expiration":"1970-01-01T00:00:10Z","modifiedIndex":5,"createdIndex":4}"#,
            ),
            (root(None), r#"{"dir":true}"#),
            (root(Some(vec![])), r#"{"dir":true}"#),
            (
                dir("/d", Some(vec![dir("/d/e", None), file(b"/d/f", b"1", 0)])),
                concat!(
                    r#"{"key":"/d","dir":true,"nodes":["#,
                    r#"{"key":"/d/e","dir":true,"modifiedIndex":3,"createdIndex":3},"#,
                    r#"{"key":"/d/f","value":"1","modifiedIndex":5,"createdIndex":4}"#,
                    r#"],"modifiedIndex":3,"createdIndex":3}"#,
                ),
            ),
        ] {
            let now = UnixNanos(10 * SECOND);
            let EncodedResponse::Whole(got) = node_json(node, now) else {
                panic!("expected a whole response")
            };
            let expected = format!("{{\"action\":\"get\",\"node\":{expected}}}\n");
            assert_eq!(String::from_utf8_lossy(&got), expected);
        }
    }

    #[test]
    fn a_large_directory_is_the_same_in_chunks() {
        let files = || Some(vec![file(b"/f", &[b'v'; 1000], 0); 600]);
        let inner = vec![dir("/a", files()), dir("/b", Some(Vec::new())), dir("/c", files())];
        let node = root(Some(vec![dir("/d", Some(inner)), file(b"/t", b"<", SECOND)]));
        let mut expected = GET_START.to_vec();
        push_node(&mut expected, &node, UnixNanos(0));
        expected.extend_from_slice(b"}\n");
        let EncodedResponse::Chunked(chunks) = node_json(node, UnixNanos(0)) else {
            panic!("expected a chunked response")
        };
        assert_eq!(chunks.message_len, expected.len());
        assert!(chunks.collect::<Vec<_>>().concat() == expected);
    }

    #[test]
    fn events() {
        let gone = V2Node { kind: V2Kind::Deleted, modified: Revision(6), ..file(b"/a", b"", 0) };
        let event = V2Event {
            action: Action::Delete,
            node: gone,
            prev_node: Some(file(b"/a", b"1", 0)),
            time: UnixNanos(0),
        };
        let expected = concat!(
            r#"{"action":"delete","node":{"key":"/a","modifiedIndex":6,"createdIndex":4},"#,
            r#""prevNode":{"key":"/a","value":"1","modifiedIndex":5,"createdIndex":4}}"#,
            "\n",
        );
        assert_eq!(String::from_utf8_lossy(&event_json(&event)), expected);
        assert_eq!(action_json(Action::Set), b"{\"action\":\"set\"}\n");
    }
}
