//! The v2 and v3 events of a revision, and the watchers that receive them.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::tree::{Content, Node, relative};
use super::v2::FIRST_TTL_LEASE;
use super::{Key, Model};

/// A revision.
#[derive(Debug, PartialEq)]
pub struct Record {
    pub revision: u64,
    pub changes: Vec<Change>,
    pub events: Vec<Rc<Event>>,
}

/// A v3 event.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub before: Option<Rc<Key>>,
    pub after: Option<Rc<Key>>,
}

/// A v2 event, which is also the response to a write.
#[derive(Debug, PartialEq)]
pub struct Event {
    pub action: &'static str,
    pub node: Node,
    pub previous: Option<Node>,
    pub is_refresh: bool,
    /// The paths of a removed directory and its contents.
    pub removed: BTreeSet<String>,
}

impl Change {
    pub fn key(&self) -> &Key {
        self.after.as_ref().or(self.before.as_ref()).expect("a change has a version")
    }
}

impl Event {
    pub(super) fn new(action: &'static str, node: Node, previous: Option<Node>) -> Event {
        Event { action, node, previous, is_refresh: false, removed: BTreeSet::new() }
    }

    /// Returns whether a watcher of `path` receives the event. As in etcd, a replay sends the
    /// removal of a directory to all paths below it, whether they existed or not.
    pub fn reaches(&self, path: &str, is_recursive: bool, is_replay: bool) -> bool {
        let is_visible = |rest: &str| rest.split('/').all(|name| !name.starts_with('_'));
        let is_below_removed =
            !self.removed.is_empty() && relative(&self.node.path, path).is_some();
        let is_watched = |it: &String| it == path || is_recursive && relative(path, it).is_some();
        !self.is_refresh
            && (path == self.node.path
                || is_recursive && relative(path, &self.node.path).is_some_and(is_visible)
                || is_below_removed && (is_replay || self.removed.iter().any(is_watched)))
    }
}

impl Model {
    /// Returns the v2 event for a change of the next revision.
    pub(super) fn key_event(&self, action: &'static str, change: &Change) -> Event {
        let mut node = Node::file(change.key());
        if change.after.is_none() {
            (node.content, node.expires, node.modified) =
                (Content::Deleted, None, self.revision + 1);
        }
        let previous = change.before.as_ref().map(|key| {
            // A v3 lease that has outlived its recorded expiry was renewed at an unknown time.
            let is_known = |&at: &u64| key.lease >= FIRST_TTL_LEASE || at > self.now;
            Node { expires: key.expires.filter(is_known), ..Node::file(key) }
        });
        Event::new(action, node, previous)
    }
}
