//! A model of etcd's v2 store, written as simply as possible: a tree of nodes, where each directory
//! has its children by name. The operations follow etcd's `store.go`, the watchers etcd's
//! `watcher_hub.go`.
//!
//! Where Callboard deliberately differs from etcd, so does the model, with a comment.

use std::collections::BTreeMap;

use callboard::command::{V2Command, V2Compare, V2Op, V2Write};

/// A node of the tree.
#[derive(Clone, Debug)]
struct Node {
    path: String,
    created: u64,
    modified: u64,
    /// The expiry time, and the index of the write that set it.
    expires: Option<(u64, u64)>,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    File(Vec<u8>),
    Dir(BTreeMap<String, Node>),
}

/// A node as it appears in responses and events. The root has no key and no indexes.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeView {
    pub key: String,
    pub content: ViewContent,
    pub expires: Option<u64>,
    pub created: u64,
    pub modified: u64,
}

/// The content of a node in a response or event.
#[derive(Clone, Debug, PartialEq)]
pub enum ViewContent {
    File(Vec<u8>),
    /// A file without its value, in the event of its deletion.
    Gone,
    Dir,
    /// A directory with its children.
    Listed(Vec<NodeView>),
}

/// A change to the store.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub index: u64,
    pub action: &'static str,
    pub node: NodeView,
    pub prev: Option<NodeView>,
    /// Whether it was a refresh, which notifies no watcher.
    pub refresh: bool,
    /// The paths of a deleted directory and everything below it.
    pub removed: Vec<String>,
}

/// An error: code, cause and index.
#[derive(Clone, Debug, PartialEq)]
pub struct StoreError {
    pub code: u16,
    pub cause: String,
    pub index: u64,
}

/// The path that a watcher follows.
#[derive(Clone, Debug)]
pub struct Watch {
    pub path: String,
    pub recursive: bool,
}

/// The store and all its events so far.
#[derive(Clone, Debug)]
pub struct Store {
    root: Node,
    pub index: u64,
    pub events: Vec<Event>,
}

impl Node {
    fn new(path: &str, index: u64, expires: Option<(u64, u64)>, content: Content) -> Node {
        Node { path: path.to_owned(), created: index, modified: index, expires, content }
    }

    fn is_dir(&self) -> bool {
        matches!(self.content, Content::Dir(_))
    }

    fn children(&self) -> Option<&BTreeMap<String, Node>> {
        match &self.content {
            Content::Dir(children) => Some(children),
            Content::File(_) => None,
        }
    }

    /// Returns the node as in an event, without children.
    fn view(&self) -> NodeView {
        let content = match &self.content {
            Content::File(value) => ViewContent::File(value.clone()),
            Content::Dir(_) => ViewContent::Dir,
        };
        NodeView {
            key: if self.path == "/" { String::new() } else { self.path.clone() },
            content,
            expires: self.expires.map(|(at, _)| at),
            created: self.created,
            modified: self.modified,
        }
    }

    /// Returns the node as in a GET response, with visible children, and all levels if `recursive`.
    fn view_with_children(&self, recursive: bool) -> NodeView {
        let mut view = self.view();
        if let Some(children) = self.children() {
            let visible = children.iter().filter(|(name, _)| !name.starts_with('_'));
            let nodes =
                visible.map(
                    |(_, child)| {
                        if recursive { child.view_with_children(true) } else { child.view() }
                    },
                );
            view.content = ViewContent::Listed(nodes.collect());
        }
        view
    }

    /// Returns the path of the node and of everything below it.
    fn paths(&self) -> Vec<String> {
        let descendants =
            self.children().into_iter().flatten().flat_map(|(_, child)| child.paths());
        std::iter::once(self.path.clone()).chain(descendants).collect()
    }

    /// Returns the next node to expire at or before `now`, ordered by expiry time and then by the
    /// index that set it.
    fn first_due(&self, now: u64) -> Option<((u64, u64), String)> {
        let own_expiry =
            self.expires.filter(|(at, _)| *at <= now).map(|expiry| (expiry, self.path.clone()));
        let descendants =
            self.children().into_iter().flatten().filter_map(|(_, c)| c.first_due(now));
        descendants.chain(own_expiry).min()
    }

    fn ttl_count(&self) -> usize {
        let descendants = self.children().into_iter().flatten().map(|(_, child)| child.ttl_count());
        usize::from(self.expires.is_some()) + descendants.sum::<usize>()
    }
}

/// Returns the names along a path; none for the root.
fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

fn join(dir: &str, name: &str) -> String {
    if dir == "/" { format!("/{name}") } else { format!("{dir}/{name}") }
}

impl Store {
    pub fn new() -> Store {
        let root = Node::new("/", 0, None, Content::Dir(BTreeMap::new()));
        Store { root, index: 1, events: Vec::new() }
    }

    /// Executes a GET.
    pub fn get(&self, path: &str, recursive: bool) -> Result<NodeView, StoreError> {
        self.find(path).map(|node| node.view_with_children(recursive))
    }

    /// Returns the value and modifiedIndex of the file at `path`.
    pub fn file_at(&self, path: &str) -> Option<(&[u8], u64)> {
        match self.find(path) {
            Ok(Node { content: Content::File(value), modified, .. }) => Some((value, *modified)),
            _ => None,
        }
    }

    /// Returns the number of nodes with a TTL.
    pub fn ttl_count(&self) -> usize {
        self.root.ttl_count()
    }

    /// Executes a write at the time `now`.
    pub fn apply(&mut self, command: &V2Command, now: u64) -> Result<Event, StoreError> {
        let path = std::str::from_utf8(&command.path).expect("the paths of these tests are text");
        let event = match &command.op {
            V2Op::Set(write) => self.set(path, write, now),
            V2Op::Create(write) => self.internal_create("create", path, write, false, now),
            V2Op::CreateInOrder(write) => {
                let path = join(path, &format!("{:020}", self.index + 1));
                self.internal_create("create", &path, write, false, now)
            }
            V2Op::Update(write) => self.update(path, write, now),
            V2Op::CompareAndSwap { compare, write } => {
                self.compare_and_swap(path, compare, write, now)
            }
            V2Op::Delete { dir, recursive } => self.delete(path, *dir, *recursive),
            V2Op::CompareAndDelete(compare) => self.compare_and_delete(path, compare),
        }?;
        self.index = event.index;
        self.events.push(event.clone());
        Ok(event)
    }

    /// Deletes all expired nodes, in the order of their expiry times.
    pub fn expire(&mut self, now: u64) -> Vec<Event> {
        let before = self.events.len();
        while let Some((_, path)) = self.root.first_due(now) {
            let node = self.find(&path).expect("an expired node exists").clone();
            let event = self.remove(&node, "expire");
            self.index = event.index;
            self.events.push(event);
        }
        self.events[before..].to_vec()
    }

    fn error(&self, code: u16, cause: &str) -> StoreError {
        StoreError { code, cause: cause.to_owned(), index: self.index }
    }

    /// Follows etcd's internalGet.
    fn find(&self, path: &str) -> Result<&Node, StoreError> {
        let mut node = &self.root;
        for name in names(path) {
            let children = node.children().ok_or_else(|| self.error(104, &node.path))?;
            let missing = || self.error(100, &join(&node.path, name));
            node = children.get(name).ok_or_else(missing)?;
        }
        Ok(node)
    }

    fn find_mut(&mut self, path: &str) -> &mut Node {
        names(path).fold(&mut self.root, |node, name| match &mut node.content {
            Content::Dir(children) => children.get_mut(name).expect("the node exists"),
            Content::File(_) => unreachable!("the node exists"),
        })
    }

    fn expires(&self, write: &V2Write, now: u64) -> Option<(u64, u64)> {
        // Callboard limits a TTL to the year 2262. In etcd the time overflows.
        let expiry = |ttl: u64| now.saturating_add(ttl.saturating_mul(1_000_000_000));
        write.ttl.map(|ttl| (expiry(ttl).min(i64::MAX as u64), self.index + 1))
    }

    fn set(&mut self, path: &str, write: &V2Write, now: u64) -> Result<Event, StoreError> {
        let mut write = write.clone();
        let before = match self.find(path) {
            Ok(node) => Some(node.clone()),
            Err(error) if error.code != 100 => return Err(error),
            Err(error) if write.refresh => return Err(error),
            Err(_) => None,
        };
        if write.refresh
            && let Some(Node { content: Content::File(value), .. }) = &before
        {
            write.value = value.clone().into();
        }
        let event = self.internal_create("set", path, &write, true, now)?;
        Ok(Event { refresh: write.refresh, ..event })
    }

    fn internal_create(
        &mut self,
        action: &'static str,
        path: &str,
        write: &V2Write,
        replace: bool,
        now: u64,
    ) -> Result<Event, StoreError> {
        let Some((dir_path, name)) = path.rsplit_once('/').filter(|(_, name)| !name.is_empty())
        else {
            return Err(self.error(107, "/"));
        };
        let index = self.index + 1;
        let expires = self.expires(write, now);
        let (not_file, exists) = (self.error(102, path), self.error(105, path));
        let children = self.check_dirs(dir_path)?;
        let before = children.get(name).map(Node::view);
        match &before {
            Some(NodeView { content: ViewContent::Dir, .. }) if replace => return Err(not_file),
            Some(_) if !replace => return Err(exists),
            _ => {}
        }
        let content = if write.dir {
            Content::Dir(BTreeMap::new())
        } else {
            Content::File(write.value.to_vec())
        };
        let node = Node::new(path, index, expires, content);
        let view = node.view();
        children.insert(name.to_owned(), node);
        let (prev, removed) = (before, Vec::new());
        Ok(Event { index, action, node: view, prev, refresh: false, removed })
    }

    /// Follows etcd's walk with checkDir: returns the children of the directory at `path`, which is
    /// created if missing.
    fn check_dirs(&mut self, path: &str) -> Result<&mut BTreeMap<String, Node>, StoreError> {
        let index = self.index;
        let mut node = &mut self.root;
        for name in names(path) {
            let child_path = join(&node.path, name);
            let Content::Dir(children) = &mut node.content else {
                return Err(StoreError { code: 104, cause: node.path.clone(), index });
            };
            node = children.entry(name.to_owned()).or_insert_with(|| {
                Node::new(&child_path, index + 1, None, Content::Dir(BTreeMap::new()))
            });
        }
        match &mut node.content {
            Content::Dir(children) => Ok(children),
            Content::File(_) => Err(StoreError { code: 104, cause: node.path.clone(), index }),
        }
    }

    fn update(&mut self, path: &str, write: &V2Write, now: u64) -> Result<Event, StoreError> {
        if path == "/" {
            return Err(self.error(107, "/"));
        }
        let before = self.find(path)?.clone();
        if before.is_dir() && !write.value.is_empty() {
            return Err(self.error(102, path));
        }
        Ok(self.rewrite("update", &before, write, now))
    }

    fn compare_and_swap(
        &mut self,
        path: &str,
        compare: &V2Compare,
        write: &V2Write,
        now: u64,
    ) -> Result<Event, StoreError> {
        if path == "/" {
            return Err(self.error(107, "/"));
        }
        let before = self.find_compared(path, path, compare)?.clone();
        Ok(self.rewrite("compareAndSwap", &before, write, now))
    }

    fn compare_and_delete(&mut self, path: &str, compare: &V2Compare) -> Result<Event, StoreError> {
        let cause = if path == "/" { "" } else { path }; // etcd gives the root an empty path here
        let before = self.find_compared(path, cause, compare)?.clone();
        Ok(self.remove(&before, "compareAndDelete"))
    }

    fn find_compared(
        &self,
        path: &str,
        cause: &str,
        compare: &V2Compare,
    ) -> Result<&Node, StoreError> {
        let node = self.find(path)?;
        let Content::File(value) = &node.content else { return Err(self.error(102, cause)) };
        let text = String::from_utf8_lossy;
        let mut mismatches = Vec::new();
        if !compare.prev_value.is_empty() && compare.prev_value != *value {
            mismatches.push(format!("[{} != {}]", text(&compare.prev_value), text(value)));
        }
        if compare.prev_index != 0 && compare.prev_index != node.modified {
            mismatches.push(format!("[{} != {}]", compare.prev_index, node.modified));
        }
        if mismatches.is_empty() { Ok(node) } else { Err(self.error(101, &mismatches.join(" "))) }
    }

    /// Writes to an existing node, which keeps its createdIndex.
    fn rewrite(&mut self, action: &'static str, before: &Node, write: &V2Write, now: u64) -> Event {
        let index = self.index + 1;
        let expires = self.expires(write, now);
        let node = self.find_mut(&before.path);
        node.expires = expires;
        if let Content::File(value) = &mut node.content {
            if !write.refresh {
                *value = write.value.to_vec();
            }
            node.modified = index; // etcd does not change it for a directory
        }
        let view = NodeView { modified: index, ..node.view() };
        let (prev, refresh) = (Some(before.view()), write.refresh);
        Event { index, action, node: view, prev, refresh, removed: Vec::new() }
    }

    fn delete(&mut self, path: &str, dir: bool, recursive: bool) -> Result<Event, StoreError> {
        if path == "/" {
            return Err(self.error(107, "/"));
        }
        let node = self.find(path)?.clone();
        if let Some(children) = node.children() {
            if !dir && !recursive {
                return Err(self.error(102, path));
            }
            if !children.is_empty() && !recursive {
                return Err(self.error(108, path));
            }
        }
        Ok(self.remove(&node, "delete"))
    }

    /// Removes a node from the tree. Its parents stay.
    fn remove(&mut self, before: &Node, action: &'static str) -> Event {
        let (dir, name) = before.path.rsplit_once('/').expect("the root is never deleted");
        if let Content::Dir(children) = &mut self.find_mut(dir).content {
            children.remove(name);
        }
        let index = self.index + 1;
        let content = if before.is_dir() { ViewContent::Dir } else { ViewContent::Gone };
        let node = NodeView { content, expires: None, modified: index, ..before.view() };
        let mut removed = if before.is_dir() { before.paths() } else { Vec::new() };
        removed.sort();
        Event { index, action, node, prev: Some(before.view()), refresh: false, removed }
    }
}

impl Watch {
    /// Returns whether the watcher gets this event when it happens.
    pub fn sees_live(&self, event: &Event) -> bool {
        let key = &event.node.key;
        let hidden = |descendants: &str| names(descendants).any(|name| name.starts_with('_'));
        !event.refresh
            && (self.path == *key
                || self.recursive
                    && self.below(key).is_some_and(|descendants| !hidden(descendants))
                || event.removed.contains(&self.path))
    }

    /// Returns whether the watcher gets this event from the history. There, the deletion of a
    /// directory is sent to watchers of all paths below it, whether they existed or not.
    pub fn sees_in_history(&self, event: &Event) -> bool {
        let dir = Watch { path: event.node.key.clone(), recursive: true };
        let below_removed = !event.removed.is_empty() && dir.below(&self.path).is_some();
        self.sees_live(event) || below_removed && !event.refresh
    }

    /// Returns the part of `key` below the watched path.
    fn below<'a>(&self, key: &'a str) -> Option<&'a str> {
        let dir = if self.path == "/" { "" } else { &self.path };
        key.strip_prefix(dir).filter(|rest| rest.len() > 1 && rest.starts_with('/'))
    }
}
