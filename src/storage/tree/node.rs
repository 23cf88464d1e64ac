//! The nodes of a tree: search, insertion, removal, and rebalancing.
//!
//! All changes use `Arc::make_mut`: a node that is shared with another tree is copied first, an
//! unshared node is changed in place. This `Arc` has no weak references, so that check is a plain
//! load instead of an atomic exchange.

use std::borrow::Borrow;
use std::ops::Bound;

use smallvec::SmallVec;
use triomphe::Arc;

use super::leaf::{LEAF_MAX, Leaf};
use super::separators::Separators;
use super::{INNER_MAX, Item};

/// The minimum number of items in a leaf that is neither the root nor on the right edge. It is well
/// below half, so that alternating insertions and removals do not repeatedly split and merge the
/// same leaf.
pub(super) const LEAF_MIN: usize = LEAF_MAX / 3;
/// The minimum number of children of an inner node that is not on the right edge. The root and
/// nodes on the right edge have at least two.
pub(super) const INNER_MIN: usize = INNER_MAX / 3;

type Children<T> = SmallVec<Node<T>, INNER_MAX>;

pub(super) enum Node<T: Item> {
    Leaf(Arc<Leaf<T>>),
    Inner(Arc<Inner<T>>),
}

/// An inner node. The separator between two children is greater than every key on its left, and
/// less than or equal to every key on its right. An item with that key may no longer exist.
pub(super) struct Inner<T: Item> {
    /// Kept in a separate `Arc`, because replacing an item copies the children of all its ancestors
    /// but not their separators.
    pub(super) separators: Arc<Separators<T>>,
    pub(super) children: Children<T>,
    /// The number of items in the subtree, which allows counting a range without visiting it.
    pub(super) items: usize,
}

/// The result of an insertion into a subtree.
pub(super) enum Inserted<T: Item> {
    Replaced(T),
    Added,
    /// The node was full and was split. This is its right part, whose keys start at the separator.
    Split(T::Separator, Node<T>),
}

impl<T: Item> Clone for Node<T> {
    fn clone(&self) -> Self {
        match self {
            Node::Leaf(items) => Node::Leaf(Arc::clone(items)),
            Node::Inner(inner) => Node::Inner(Arc::clone(inner)),
        }
    }
}

impl<T: Item> Clone for Inner<T> {
    fn clone(&self) -> Self {
        let (separators, children) = (Arc::clone(&self.separators), self.children.clone());
        Self { separators, children, items: self.items }
    }
}

impl<T: Item> Default for Node<T> {
    fn default() -> Self {
        Node::Leaf(Arc::default())
    }
}

impl<T: Item> Node<T> {
    /// Returns the number of items in a leaf, or of children of an inner node.
    pub(super) fn len(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(inner) => inner.children.len(),
        }
    }

    /// Returns the number of items in the subtree.
    pub(super) fn items(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(inner) => inner.items,
        }
    }

    pub(super) fn len_min(&self) -> usize {
        match self {
            Node::Leaf(_) => LEAF_MIN,
            Node::Inner(_) => INNER_MIN,
        }
    }

    pub(super) fn first(&self) -> Option<&T> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(items) => return items.first(),
                Node::Inner(inner) => node = inner.children.first()?,
            }
        }
    }

    pub(super) fn last(&self) -> Option<&T> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(items) => return items.last(),
                Node::Inner(inner) => node = inner.children.last()?,
            }
        }
    }

    pub(super) fn get(&self, key: &T::Key) -> Option<&T> {
        let mut node = self;
        loop {
            match node {
                Node::Leaf(items) => return items.find(key).map(|at| &items[at]),
                Node::Inner(inner) => node = inner.child_for(key),
            }
        }
    }

    /// Returns the number of items before the start of a range.
    pub(super) fn items_before(&self, start: Bound<&T::Key>) -> usize {
        let (mut node, mut before) = (self, 0);
        loop {
            match node {
                Node::Leaf(items) => return before + start_in(items, start),
                Node::Inner(inner) => {
                    let at = inner.start_for(start);
                    before += inner.items_left_of(at);
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Returns the number of items before the end of a range.
    pub(super) fn items_until(&self, end: Bound<&T::Key>) -> usize {
        let (mut node, mut before) = (self, 0);
        loop {
            match node {
                Node::Leaf(items) => return before + end_in(items, end),
                Node::Inner(inner) => {
                    let at = inner.end_for(end);
                    before += inner.items_left_of(at);
                    node = &inner.children[at];
                }
            }
        }
    }

    /// Inserts an item. `right_edge` is true if no node of the tree is to the right of this one.
    pub(super) fn insert(&mut self, item: T, right_edge: bool) -> Inserted<T> {
        // Appending, as the history always does, needs no search.
        match self {
            Node::Leaf(items) => {
                let items = Arc::make_mut(items);
                if right_edge && items.last().is_some_and(|last| last.key() < item.key()) {
                    return add_item(items, items.len(), item, right_edge);
                }
                match items.search(item.key()) {
                    Ok(at) => Inserted::Replaced(items.replace(at, item)),
                    Err(at) => add_item(items, at, item, right_edge),
                }
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let last = inner.children.len() - 1;
                let right_edge = right_edge && inner.separator(last - 1) <= item.key();
                let at = if right_edge { last } else { inner.index_for(item.key()) };
                match inner.children[at].insert(item, right_edge) {
                    Inserted::Split(separator, right) => {
                        inner.items += 1;
                        inner.add_child(at, separator, right, right_edge)
                    }
                    Inserted::Added => {
                        inner.items += 1;
                        Inserted::Added
                    }
                    replaced @ Inserted::Replaced(_) => replaced,
                }
            }
        }
    }

    /// Removes an item. This node may be underfull afterward, in which case the caller must
    /// rebalance it. Its descendants are already balanced.
    pub(super) fn remove(&mut self, key: &T::Key) -> Option<T> {
        match self {
            Node::Leaf(items) => {
                let at = items.find(key)?;
                Some(Arc::make_mut(items).remove(at))
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let at = inner.index_for(key);
                let removed = inner.children[at].remove(key)?;
                inner.items -= 1;
                if inner.children[at].len() < inner.children[at].len_min() {
                    inner.rebalance(at);
                }
                Some(removed)
            }
        }
    }

    /// Moves the lowest items, those less than `key`, into `pruned` until it holds `max` items.
    /// Afterward this node may be empty, and nodes on the left edge may be underfull until
    /// `rebalance_left_edge` is called.
    pub(super) fn prune(&mut self, key: &T::Key, max: usize, pruned: &mut Vec<T>) {
        match self {
            Node::Leaf(items) => {
                let count = end_in(items, Bound::Excluded(key)).min(max - pruned.len());
                if count == items.len() {
                    // The whole leaf is removed. It may be shared, so avoid copying it just to
                    // empty it.
                    pruned.extend(std::mem::take(items).iter().cloned());
                } else if count > 0 {
                    let items = Arc::make_mut(items);
                    let rest = items.split_off(count);
                    pruned.extend(std::mem::replace(items, rest).take_items());
                }
            }
            Node::Inner(inner) => {
                let inner = Arc::make_mut(inner);
                let pruned_before = pruned.len();
                let mut emptied = 0;
                while emptied < inner.children.len()
                    && pruned.len() < max
                    && (emptied == 0 || inner.separator(emptied - 1) < key)
                {
                    inner.children[emptied].prune(key, max, pruned);
                    if inner.children[emptied].len() > 0 {
                        break;
                    }
                    emptied += 1;
                }
                if emptied > 0 {
                    inner.children.drain(..emptied);
                    Arc::make_mut(&mut inner.separators)
                        .edit(|keys| drop(keys.drain(..emptied.min(keys.len()))));
                }
                inner.items -= pruned.len() - pruned_before;
            }
        }
    }

    /// Rebalances the nodes on the left edge below this one, which must have two children or be a
    /// leaf.
    pub(super) fn rebalance_left_edge(&mut self) {
        let mut node = self;
        while let Node::Inner(inner) = node {
            // One more than the minimum, because rebalancing the next level may remove a child from
            // this one.
            if inner.children[0].len() <= inner.children[0].len_min() {
                Arc::make_mut(inner).rebalance(0);
            }
            node = &mut Arc::make_mut(inner).children[0];
        }
    }
}

impl<T: Item> Inner<T> {
    pub(super) fn new(
        separators: impl IntoIterator<Item = T::Separator>,
        children: impl IntoIterator<Item = Node<T>>,
    ) -> Self {
        let children: Children<T> = children.into_iter().collect();
        let items = children.iter().map(Node::items).sum();
        Self { separators: Arc::new(Separators::new(separators)), children, items }
    }

    /// Returns the number of items under the children before `at`. Sums whichever side has fewer
    /// children.
    fn items_left_of(&self, at: usize) -> usize {
        let (left, right) = self.children.split_at(at);
        if left.len() <= right.len() {
            left.iter().map(Node::items).sum()
        } else {
            self.items - right.iter().map(Node::items).sum::<usize>()
        }
    }

    fn separator(&self, at: usize) -> &T::Key {
        self.separators[at].borrow()
    }

    /// Returns the child whose subtree may contain `key`.
    fn index_for(&self, key: &T::Key) -> usize {
        self.separators.count_up_to(key)
    }

    fn child_for(&self, key: &T::Key) -> &Node<T> {
        &self.children[self.index_for(key)]
    }

    /// Returns the child in which a range starts; the start may be just past that child's last
    /// item.
    pub(super) fn start_for(&self, start: Bound<&T::Key>) -> usize {
        match start {
            Bound::Included(key) | Bound::Excluded(key) => self.index_for(key),
            Bound::Unbounded => 0,
        }
    }

    /// Returns the child in which a range ends; the end may be just before that child's first item.
    pub(super) fn end_for(&self, end: Bound<&T::Key>) -> usize {
        match end {
            Bound::Included(key) | Bound::Excluded(key) => self.index_for(key),
            Bound::Unbounded => self.children.len() - 1,
        }
    }

    /// Adds the right part of child `at`, which was split at `separator`.
    fn add_child(
        &mut self,
        at: usize,
        separator: T::Separator,
        right: Node<T>,
        right_edge: bool,
    ) -> Inserted<T> {
        if self.children.len() < INNER_MAX {
            Arc::make_mut(&mut self.separators).edit(|keys| keys.insert(at, separator));
            self.children.insert(at + 1, right);
            return Inserted::Added;
        }
        let mut separators = self.separators.to_vec();
        let mut children: Vec<_> = self.children.drain(..).collect();
        separators.insert(at, separator);
        children.insert(at + 1, right);
        // Nothing will be added to a node left of the right edge, so the left part keeps as many
        // children as possible. The right part gets two: with one, that child would have no sibling
        // for rebalancing.
        let left_len = if right_edge { children.len() - 2 } else { children.len() / 2 };
        let (left, separator, right) = split_children(separators, children, left_len);
        *self = left;
        Inserted::Split(separator, Node::Inner(Arc::new(right)))
    }

    /// Merges child `at` with a sibling or, if they are too large for one node, distributes their
    /// contents evenly. The node must have at least two children.
    fn rebalance(&mut self, at: usize) {
        let at = at.min(self.children.len() - 2);
        let [left, right] = &mut self.children[at..at + 2] else { unreachable!("two children") };
        match (left, right) {
            (Node::Leaf(left), Node::Leaf(right)) => {
                let (left, right) = (Arc::make_mut(left), Arc::make_mut(right));
                if left.len() + right.len() <= LEAF_MAX {
                    left.extend(right.take_items());
                    self.remove_child_after(at);
                    return;
                }
                let mut items: Vec<_> = left.take_items().chain(right.take_items()).collect();
                right.extend(items.drain(items.len() / 2..));
                left.extend(items);
                let separator = right[0].separator();
                Arc::make_mut(&mut self.separators).edit(|keys| keys[at] = separator);
            }
            (Node::Inner(left), Node::Inner(right)) => {
                let (left, right) = (Arc::make_mut(left), Arc::make_mut(right));
                let between = self.separators[at].clone();
                let mut separators: Vec<_> = left.separators.to_vec();
                separators.push(between);
                separators.extend(right.separators.iter().cloned());
                let children: Vec<_> =
                    left.children.drain(..).chain(right.children.drain(..)).collect();
                if children.len() <= INNER_MAX {
                    *left = Inner::new(separators, children);
                    self.remove_child_after(at);
                    return;
                }
                let left_len = children.len() / 2;
                let (new_left, separator, new_right) =
                    split_children(separators, children, left_len);
                (*left, *right) = (new_left, new_right);
                Arc::make_mut(&mut self.separators).edit(|keys| keys[at] = separator);
            }
            _ => unreachable!("all leaves are at one depth"),
        }
    }

    fn remove_child_after(&mut self, at: usize) {
        Arc::make_mut(&mut self.separators).edit(|keys| drop(keys.remove(at)));
        self.children.remove(at + 1);
    }
}

/// Splits children into two nodes, of which the left one gets `left_len` children. Also returns the
/// separator between them.
fn split_children<T: Item>(
    mut separators: Vec<T::Separator>,
    mut children: Vec<Node<T>>,
    left_len: usize,
) -> (Inner<T>, T::Separator, Inner<T>) {
    let right = Inner::new(separators.drain(left_len..), children.drain(left_len..));
    let between = separators.pop().expect("both parts have children");
    (Inner::new(separators, children), between, right)
}

fn add_item<T: Item>(items: &mut Leaf<T>, at: usize, item: T, right_edge: bool) -> Inserted<T> {
    if items.len() < LEAF_MAX {
        items.insert(at, item);
        return Inserted::Added;
    }
    // When appending, keep the left leaf full, because nothing more will be added to it.
    let left_len = if right_edge && at == LEAF_MAX { LEAF_MAX } else { LEAF_MAX / 2 };
    let mut right = items.split_off(left_len);
    if at < left_len {
        items.insert(at, item);
    } else {
        right.insert(at - left_len, item);
    }
    Inserted::Split(right[0].separator(), Node::Leaf(Arc::new(right)))
}

/// Returns the index in a leaf at which a range starts.
pub(super) fn start_in<T: Item>(items: &[T], start: Bound<&T::Key>) -> usize {
    match start {
        Bound::Included(key) => items.partition_point(|item| item.key() < key),
        Bound::Excluded(key) => items.partition_point(|item| item.key() <= key),
        Bound::Unbounded => 0,
    }
}

/// Returns the index in a leaf before which a range ends.
pub(super) fn end_in<T: Item>(items: &[T], end: Bound<&T::Key>) -> usize {
    match end {
        Bound::Included(key) => items.partition_point(|item| item.key() <= key),
        Bound::Excluded(key) => items.partition_point(|item| item.key() < key),
        Bound::Unbounded => items.len(),
    }
}
