//! The parsed content of a configuration file, before its keys are matched with options.

use std::collections::BTreeSet;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

/// A value in a file. Unlike [`serde_json::Value`], a table keeps repeated keys.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Tree {
    Null,
    Bool(bool),
    Number(serde_json::Number),
    Text(String),
    List(Vec<Tree>),
    Table(Vec<(String, Tree)>),
}

impl Tree {
    /// Returns the value as JSON, for messages.
    pub(super) fn json(&self) -> serde_json::Value {
        match self {
            Tree::Null => serde_json::Value::Null,
            Tree::Bool(truth) => (*truth).into(),
            Tree::Number(number) => number.clone().into(),
            Tree::Text(text) => text.as_str().into(),
            Tree::List(items) => items.iter().map(Tree::json).collect(),
            Tree::Table(keys) => {
                keys.iter().map(|(key, value)| (key.clone(), value.json())).collect()
            }
        }
    }
}

/// Returns the last occurrence of each key, and the names of the occurrences that were overridden.
/// As in etcd, keys are case-insensitive.
pub(super) fn last_of_each(keys: Vec<(String, Tree)>) -> (Vec<(String, Tree)>, Vec<String>) {
    let (mut seen, mut last, mut overridden) = (BTreeSet::new(), Vec::new(), Vec::new());
    for (key, value) in keys.into_iter().rev() {
        if seen.insert(key.to_ascii_lowercase()) {
            last.push((key, value));
        } else {
            overridden.push(key);
        }
    }
    last.reverse();
    overridden.reverse();
    (last, overridden)
}

impl<'de> Deserialize<'de> for Tree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Tree, D::Error> {
        deserializer.deserialize_any(TreeVisitor)
    }
}

struct TreeVisitor;

impl<'de> Visitor<'de> for TreeVisitor {
    type Value = Tree;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("key-value pairs")
    }
    fn visit_unit<E>(self) -> Result<Tree, E> {
        Ok(Tree::Null)
    }
    fn visit_bool<E>(self, truth: bool) -> Result<Tree, E> {
        Ok(Tree::Bool(truth))
    }
    fn visit_i64<E>(self, number: i64) -> Result<Tree, E> {
        Ok(Tree::Number(number.into()))
    }
    fn visit_u64<E>(self, number: u64) -> Result<Tree, E> {
        Ok(Tree::Number(number.into()))
    }
    fn visit_f64<E>(self, number: f64) -> Result<Tree, E> {
        let finite = serde_json::Number::from_f64(number);
        Ok(finite.map_or_else(|| Tree::Text(number.to_string()), Tree::Number))
    }
    fn visit_str<E>(self, text: &str) -> Result<Tree, E> {
        Ok(Tree::Text(text.to_owned()))
    }
    fn visit_string<E>(self, text: String) -> Result<Tree, E> {
        Ok(Tree::Text(text))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Tree, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Tree::List(list))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Tree, A::Error> {
        let mut table = Vec::new();
        while let Some(entry) = entries.next_entry()? {
            table.push(entry);
        }
        Ok(Tree::Table(table))
    }
}
