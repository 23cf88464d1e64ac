//! The template functions that read keys and environment variables.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use minijinja::{Environment, Error, Value, value::Kwargs};
use tokio::sync::{mpsc, oneshot};

use super::filters::failed;
use crate::{
    keys::folders::{folder_prefix, range_of, shown},
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};

/// A request from the rendering thread, which blocks until it has the keys.
pub struct Fetch {
    /// The keys to read.
    pub request: RangeRequest,
    /// Receives the keys. Dropping it aborts the rendering.
    pub reply: oneshot::Sender<Vec<KeyValue>>,
}

/// A call of a function, with its key or prefix.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Query {
    Key(Bytes),
    Keys(Bytes),
    Folder(Bytes),
}

/// Reads keys on demand, once per rendering.
struct KeyReader {
    fetches: mpsc::Sender<Fetch>,
    /// The result of each query; `None` for a key that does not exist.
    results: Mutex<HashMap<Query, Option<Value>>>,
}

impl KeyReader {
    fn get(&self, query: Query) -> Result<Option<Value>, Error> {
        let mut results = self.results.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(result) = results.get(&query) {
            return Ok(result.clone());
        }
        let result = match &query {
            // The name may come from another key, and servers reject an empty one.
            Query::Key(key) if key.is_empty() => None,
            Query::Key(key) => {
                let request = RangeRequest { key: key.clone(), ..RangeRequest::default() };
                self.fetch(request)?.first().map(|found| to_value(&found.value))
            }
            Query::Keys(prefix) => Some(list(&self.fetch(range_of(prefix))?, prefix)),
            Query::Folder(prefix) => Some(tree(&self.fetch(range_of(prefix))?, prefix)),
        };
        results.insert(query, result.clone());
        Ok(result)
    }

    fn fetch(&self, request: RangeRequest) -> Result<Vec<KeyValue>, Error> {
        let (reply, keys) = oneshot::channel();
        _ = self.fetches.blocking_send(Fetch { request, reply });
        keys.blocking_recv().map_err(|_| failed("the keys could not be read".to_owned()))
    }

    fn key(&self, key: String, default: Option<Value>) -> Result<Value, Error> {
        let name = shown(key.as_bytes());
        match self.get(Query::Key(key.into()))? {
            Some(value) if value.as_str().is_some() => Ok(value),
            Some(_) => Err(failed(format!("the value of {name} is not UTF-8 text"))),
            None => default.ok_or_else(|| {
                failed(format!(
                    "there is no key {name}; key() accepts a default as its second argument"
                ))
            }),
        }
    }
}

/// Adds the functions. They block, so the template must be rendered on a separate thread.
pub fn add_to(
    environment: &mut Environment<'_>,
    fetches: mpsc::Sender<Fetch>,
    variables: Arc<BTreeMap<String, String>>,
) {
    let shared = Arc::new(KeyReader { fetches, results: Mutex::default() });
    let reader = Arc::clone(&shared);
    environment.add_function("key", move |key: String, default: Option<Value>, named: Kwargs| {
        let default = default.or(named.get("default")?);
        named.assert_all_used()?;
        reader.key(key, default)
    });
    for (name, query) in [("keys", Query::Keys as fn(Bytes) -> Query), ("folder", Query::Folder)] {
        let reader = Arc::clone(&shared);
        environment.add_function(name, move |folder: String| {
            reader.get(query(folder_prefix(&folder.into()))).map(Option::unwrap_or_default)
        });
    }
    environment.add_function("env", move |name: String, default: Option<Value>| {
        let value = variables.get(&name).map(Value::from).or(default);
        value.ok_or_else(|| failed(format!("the environment variable {name} is not set")))
    });
}

/// Returns a value for templates: text, or bytes if it is not UTF-8.
fn to_value(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => Value::from_bytes(bytes.to_vec()),
    }
}

fn list(keys: &[KeyValue], prefix: &[u8]) -> Value {
    let entries = keys.iter().map(|found| {
        BTreeMap::from([
            ("key", to_value(&found.key)),
            ("name", to_value(&found.key[prefix.len()..])),
            ("value", to_value(&found.value)),
        ])
    });
    entries.map(Value::from).collect()
}

fn tree(keys: &[KeyValue], prefix: &[u8]) -> Value {
    let mut root = Node::default();
    for found in keys {
        let mut node = &mut root;
        for name in String::from_utf8_lossy(&found.key[prefix.len()..]).split('/') {
            node = node.children.entry(name.to_owned()).or_default();
        }
        node.value = Some(to_value(&found.value));
    }
    root.into()
}

/// A folder, a key, or both.
#[derive(Default)]
struct Node {
    value: Option<Value>,
    children: BTreeMap<String, Node>,
}

impl From<Node> for Value {
    /// A key that is also a folder has its value under the empty name.
    fn from(node: Node) -> Value {
        match node.value {
            Some(value) if node.children.is_empty() => value,
            value => {
                let own = value.map(|value| (String::new(), value));
                let children = node.children.into_iter().map(|(name, node)| (name, node.into()));
                children.chain(own).collect::<BTreeMap<String, Value>>().into()
            }
        }
    }
}
