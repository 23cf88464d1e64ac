//! The writes of the v2 API, and the end of its TTLs.

use std::rc::Rc;

use callboard::command::{AlarmKind, V2Compare, V2Op, V2Write};

use super::events::Event;
use super::tree::{Node, V2Error, ancestors, relative};
use super::{Dir, Key, Model, text};

/// The lease of a TTL has this ID plus the revision that set it.
pub const FIRST_TTL_LEASE: i64 = 1 << 62;

/// What a request addresses at a path that has a key.
#[derive(Clone, Copy, PartialEq)]
pub enum Target {
    Key,
    Dir,
    Error(u16),
}

impl Model {
    /// The table of docs/internals/keyspace.md. `None` if the path has no key.
    pub(super) fn target(&self, path: &str, op: &V2Op) -> Option<Target> {
        let key = self.file(path)?;
        Some(match (op, self.dirs.get(path)) {
            _ if !self.is_raised => Target::Key,
            (V2Op::Set(write) | V2Op::Create(write) | V2Op::Update(write), Some(_))
                if write.dir =>
            {
                Target::Dir
            }
            (V2Op::Set(write), None) if write.dir && self.has_contents(path) => Target::Error(102),
            (V2Op::Update(write), None) if write.dir && self.has_contents(path) => {
                Target::Error(104)
            }
            (V2Op::Update(write), Some(dir)) if write.value.is_empty() && dir.lease != 0 => {
                if key.lease == 0 { Target::Dir } else { Target::Error(102) }
            }
            (V2Op::Delete { dir: true, .. } | V2Op::Delete { recursive: true, .. }, _)
                if self.is_shown_with_key(path) =>
            {
                Target::Dir
            }
            _ => Target::Key,
        })
    }

    pub(super) fn v2(&mut self, path: &str, op: &V2Op) -> Result<Rc<Event>, V2Error> {
        let is_refresh = matches!(op,
            V2Op::Set(write) | V2Op::Update(write) | V2Op::CompareAndSwap { write, .. }
                if write.refresh);
        let is_deletion = matches!(op, V2Op::Delete { .. } | V2Op::CompareAndDelete(_));
        if self.has_alarm(AlarmKind::NoSpace) && !is_refresh && !is_deletion {
            return Err(self.error(300, "etcdserver: mvcc: database space exceeded"));
        }
        let event = Rc::new(Event { is_refresh, ..self.write(path, op)? });
        self.commit(vec![Rc::clone(&event)]);
        Ok(event)
    }

    fn write(&mut self, path: &str, op: &V2Op) -> Result<Event, V2Error> {
        let file = match self.target(path, op) {
            Some(Target::Key) => self.key(path).cloned(),
            Some(Target::Error(code)) => return Err(self.error(code, path)),
            Some(Target::Dir) | None => None,
        };
        match (op, file.as_deref()) {
            (V2Op::CreateInOrder(write), _) => {
                let child = format!("{}/{:020}", path.trim_end_matches('/'), self.revision + 1);
                self.write(&child, &V2Op::Create(write.clone()))
            }
            (V2Op::CompareAndDelete(_), _) if path == "/" => Err(self.error(102, "")),
            _ if path == "/" => Err(self.error(107, "/")),
            (V2Op::Set(write), file) => {
                if write.refresh && file.is_none() {
                    self.find_dir(path)?;
                }
                self.check_ancestors(path)?;
                if file.is_none() && self.dir(path).is_some() {
                    return Err(self.error(102, path));
                }
                Ok(self.create("set", path, write, file))
            }
            (V2Op::Create(write), file) => {
                self.check_ancestors(path)?;
                if file.is_some() || self.dir(path).is_some() {
                    return Err(self.error(105, path));
                }
                Ok(self.create("create", path, write, None))
            }
            (V2Op::Update(write), Some(file)) => Ok(self.write_file("update", file, write)),
            (V2Op::Update(write), None) => {
                let dir = self.find_dir(path)?;
                if !write.value.is_empty() {
                    return Err(self.error(102, path));
                }
                if self.is_raised {
                    self.check_ancestors(path)?;
                    self.store_parents(path);
                }
                Ok(self.update_dir(path, dir, write.ttl))
            }
            (V2Op::CompareAndSwap { compare, write }, Some(file)) => {
                self.compare(file, compare)?;
                Ok(self.write_file("compareAndSwap", file, write))
            }
            (V2Op::CompareAndDelete(compare), Some(file)) => {
                self.compare(file, compare)?;
                Ok(self.remove_file("compareAndDelete", path))
            }
            (V2Op::Delete { .. }, Some(_)) => Ok(self.remove_file("delete", path)),
            (
                V2Op::CompareAndSwap { .. }
                | V2Op::CompareAndDelete(_)
                | V2Op::Delete { dir: false, recursive: false },
                None,
            ) => self.find_dir(path).and(Err(self.error(102, path))),
            (V2Op::Delete { recursive, .. }, None) => {
                let dir = self.find_dir(path)?;
                if !recursive && self.has_contents(path) {
                    return Err(self.error(108, path));
                }
                Ok(self.remove_dir("delete", path, dir))
            }
        }
    }

    /// Removes the key or directory that has this TTL. Returns whether there was one.
    pub(super) fn end_ttl(&mut self, id: i64) -> bool {
        if id < FIRST_TTL_LEASE || self.orphans.remove(&id) {
            return false;
        }
        let event = if let Some(key) = self.keys.iter().find(|key| key.lease == id).cloned() {
            self.remove_file("expire", &key.name)
        } else if let Some((path, dir)) = self.dirs.clone().iter().find(|it| it.1.lease == id) {
            self.remove_dir("expire", path, *dir)
        } else {
            return false;
        };
        self.commit(vec![Rc::new(event)]);
        true
    }

    /// Ends the TTL of a directory whose whole prefix v3 has deleted.
    pub(super) fn end_covered_dir(&mut self, path: &str) {
        let Some(&dir) = self.dirs.get(path).filter(|dir| dir.lease != 0) else { return };
        let event = match self.first_key_below(path) {
            Some(_) => self.update_dir(path, dir, None),
            None => self.remove_dir("delete", path, dir),
        };
        self.commit(vec![Rc::new(event)]);
    }

    fn compare(&self, file: &Key, compare: &V2Compare) -> Result<(), V2Error> {
        let mut mismatches = Vec::new();
        if !["", &file.value].contains(&text(&compare.prev_value)) {
            mismatches.push(format!("[{} != {}]", text(&compare.prev_value), file.value));
        }
        if ![0, file.modified].contains(&compare.prev_index) {
            mismatches.push(format!("[{} != {}]", compare.prev_index, file.modified));
        }
        if mismatches.is_empty() { Ok(()) } else { Err(self.error(101, &mismatches.join(" "))) }
    }

    /// Returns the ancestors that a write checks and stores.
    fn parents<'a>(&self, path: &'a str) -> Vec<&'a str> {
        let is_stored = |parent: &str| self.dirs.contains_key(parent);
        let are_skipped = !self.is_raised && ancestors(path).last().is_some_and(is_stored);
        ancestors(path).filter(|_| !are_skipped).collect()
    }

    fn check_ancestors(&self, path: &str) -> Result<(), V2Error> {
        let file = self.parents(path).into_iter().find(|parent| self.is_in_the_way(parent));
        file.map_or(Ok(()), |file| Err(self.error(104, file)))
    }

    /// Stores the parents of a node, unless a key is in the way. Implied ones keep their index.
    fn store_parents(&mut self, path: &str) {
        if self.check_ancestors(path).is_ok() {
            for parent in self.parents(path) {
                let new = Dir { created: self.revision + 1, ..Dir::default() };
                self.dirs.insert(parent.to_owned(), self.dir(parent).unwrap_or(new));
            }
        }
    }

    /// Returns the lease and the expiry of a TTL that the next revision sets.
    fn start_ttl(&self, ttl: Option<u64>) -> (i64, Option<u64>) {
        let lease = FIRST_TTL_LEASE + self.revision as i64 + 1;
        ttl.map_or((0, None), |ttl| (lease, Some(self.expiry(ttl))))
    }

    fn create(
        &mut self,
        action: &'static str,
        path: &str,
        write: &V2Write,
        replaced: Option<&Key>,
    ) -> Event {
        self.store_parents(path);
        let created = self.revision + 1;
        if !write.dir {
            let value = replaced.map_or(text(&write.value), |file| &file.value).to_owned();
            let new = Key { name: path.to_owned(), value, created, ..Key::default() };
            return self.write_file(action, &new, write);
        }
        self.delete_keys(|key| key.name == path);
        let (lease, expires) = self.start_ttl(write.ttl);
        let dir = Dir { created, lease, expires };
        let hidden = self.dirs.insert(path.to_owned(), dir);
        self.orphans.extend(hidden.map(|dir| dir.lease).filter(|&id| id != 0));
        Event::new(action, Node::dir(path, dir), replaced.map(Node::file))
    }

    /// Writes the version that follows `file`.
    fn write_file(&mut self, action: &'static str, file: &Key, write: &V2Write) -> Event {
        let mut key =
            Key { modified: self.revision + 1, version: file.version + 1, ..file.clone() };
        (key.lease, key.expires) = self.start_ttl(write.ttl);
        if !write.refresh {
            text(&write.value).clone_into(&mut key.value);
        }
        self.write_key(key);
        self.key_event(action, &self.changes[0])
    }

    fn update_dir(&mut self, path: &str, before: Dir, ttl: Option<u64>) -> Event {
        let (lease, expires) = self.start_ttl(ttl);
        let dir = Dir { lease, expires, ..before };
        self.dirs.insert(path.to_owned(), dir);
        // As in etcd, only the event has the new index.
        let node = Node { modified: self.revision + 1, ..Node::dir(path, dir) };
        Event::new("update", node, Some(Node::dir(path, before)))
    }

    fn remove_file(&mut self, action: &'static str, path: &str) -> Event {
        if action != "expire" {
            self.store_parents(path);
        }
        self.delete_keys(|key| key.name == path);
        self.key_event(action, &self.changes[0])
    }

    fn remove_dir(&mut self, action: &'static str, path: &str, dir: Dir) -> Event {
        if action != "expire" {
            self.store_parents(path);
        }
        let removed = self.contents(path).chain([path]).map(str::to_owned).collect();
        self.delete_keys(|key| relative(path, &key.name).is_some());
        self.dirs.retain(|other, _| other != path && relative(path, other).is_none());
        let node = Node { modified: self.revision + 1, expires: None, ..Node::dir(path, dir) };
        Event { removed, ..Event::new(action, node, Some(Node::dir(path, dir))) }
    }
}
