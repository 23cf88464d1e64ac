//! The template functions that read keys, services and environment variables, and `fail`.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use callboard_client::{
    output::shown,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};
use callboard_common::services::{DRAINS_NAME, Instance};
use minijinja::{
    Environment, Error, ErrorKind, Value,
    value::{Kwargs, Rest, ValueKind},
};
use tokio::sync::{mpsc, oneshot};

use super::filters::failed;
use crate::{
    commands::services::{check_name, drain_folders, folder_of, parse_drains},
    keys::folders::{folder_prefix, range_of},
};

/// A request from the rendering thread, which blocks until it has the keys.
pub struct Fetch {
    /// The keys to read.
    pub request: RangeRequest,
    /// Whether these are the drains, which count as none if the user may not read them.
    pub is_drains: bool,
    /// Receives the keys. Dropping it aborts the rendering.
    pub reply: oneshot::Sender<Vec<KeyValue>>,
}

/// The warnings of one rendering.
pub type Warnings = Arc<Mutex<BTreeSet<String>>>;

/// A call of a function, with its key or prefix.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Query {
    Key(Bytes),
    Keys(Bytes),
    Folder(Bytes),
    /// The name of a service, and the tags that its instances must have.
    Service(String, Vec<String>),
    Services,
}

/// Reads keys on demand, once per rendering.
struct KeyReader {
    fetches: mpsc::Sender<Fetch>,
    services_prefix: String,
    /// The result of each query; `None` for a key that does not exist.
    results: Mutex<HashMap<Query, Option<Value>>>,
    warnings: Warnings,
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
                self.fetch(request, false)?.first().map(|found| to_value(&found.value))
            }
            Query::Keys(prefix) => Some(list(&self.folder(prefix)?, prefix)),
            Query::Folder(prefix) => Some(tree(&self.folder(prefix)?, prefix)),
            Query::Services => Some(self.service_names()?),
            // A template may have found this name among the keys.
            Query::Service(name, _) if name == DRAINS_NAME => Some(Vec::<Value>::new().into()),
            Query::Service(name, tags) => Some(self.service(name, tags)?),
        };
        results.insert(query, result.clone());
        Ok(result)
    }

    fn fetch(&self, request: RangeRequest, is_drains: bool) -> Result<Vec<KeyValue>, Error> {
        let (reply, keys) = oneshot::channel();
        _ = self.fetches.blocking_send(Fetch { request, is_drains, reply });
        keys.blocking_recv().map_err(|_| failed("the keys could not be read".to_owned()))
    }

    fn warn(&self, message: String) {
        self.warnings.lock().unwrap_or_else(PoisonError::into_inner).insert(message);
    }

    /// Returns the keys in a folder. confd accepts patterns here, but they are also valid names.
    fn folder(&self, prefix: &Bytes) -> Result<Vec<KeyValue>, Error> {
        let keys = self.fetch(range_of(prefix), false)?;
        if keys.is_empty()
            && let Some(wildcard) = prefix.iter().position(|byte| b"*?".contains(byte))
        {
            let slash = prefix[..wildcard].iter().rposition(|&byte| byte == b'/');
            self.warn(format!(
                "there are no keys in {}, because * and ? are not wildcards; keys(\"{}\") lists a \
                 whole folder",
                shown(prefix),
                shown(&prefix[..slash.map_or(0, |slash| slash + 1)]),
            ));
        }
        Ok(keys)
    }

    /// Returns the sorted names of the services that have a valid instance. A drain removes no name,
    /// because other parts of a configuration may refer to it.
    fn service_names(&self) -> Result<Value, Error> {
        let prefix = Bytes::from(self.services_prefix.clone());
        let keys = self.fetch(range_of(&prefix), false)?;
        let names = keys.iter().filter_map(|found| {
            let (name, id) = str::from_utf8(&found.key[prefix.len()..]).ok()?.split_once('/')?;
            let is_instance = !id.is_empty() && Instance::parse(&found.value).is_ok();
            (is_instance && check_name(name).is_ok()).then_some(name)
        });
        Ok(names.collect::<BTreeSet<_>>().into_iter().map(Value::from).collect())
    }

    /// Returns the valid instances of a service that have the tags and are not drained.
    fn service(&self, name: &str, tags: &[String]) -> Result<Value, Error> {
        check_name(name).map_err(|error| failed(error.message))?;
        let prefix = &self.services_prefix;
        let folder = folder_of(prefix, name);
        let keys = self.fetch(range_of(&folder), false)?;
        if keys.is_empty()
            && let Some(call) = call_for_consul_query(name)
        {
            self.warn(format!(
                "there is no service named {name:?}; if that is a query of consul-template, write {call}"
            ));
        }
        let mut drains = Vec::new();
        for folder in drain_folders(prefix, Some(name)) {
            drains.extend(self.fetch(range_of(&folder), true)?);
        }
        let drains = parse_drains(prefix, &drains);
        let instances = keys.iter().filter_map(|found| {
            let id = str::from_utf8(&found.key[folder.len()..]).ok().filter(|id| !id.is_empty())?;
            let instance = Instance::parse(&found.value).ok()?;
            let is_selected = tags.iter().all(|tag| instance.has_tag(tag))
                && drains.keys_for(name, id, &instance.host).next().is_none();
            is_selected.then(|| instance_value(id, instance))
        });
        Ok(instances.collect())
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
    services_prefix: String,
    warnings: Warnings,
) {
    let results = Mutex::default();
    let shared = Arc::new(KeyReader { fetches, services_prefix, results, warnings });
    let reader = Arc::clone(&shared);
    environment.add_function("key", move |key: String, rest: Rest<Value>, named: Kwargs| {
        let by_name = named.has("default").then(|| named.get::<Value>("default")).transpose()?;
        let default = default_of(&rest, by_name.as_ref())?;
        named.assert_all_used()?;
        reader.key(key, default)
    });
    for (name, query) in [("keys", Query::Keys as fn(Bytes) -> Query), ("folder", Query::Folder)] {
        let reader = Arc::clone(&shared);
        environment.add_function(name, move |folder: String| {
            reader.get(query(folder_prefix(&folder.into()))).map(Option::unwrap_or_default)
        });
    }
    let reader = Arc::clone(&shared);
    environment.add_function("services", move || {
        reader.get(Query::Services).map(Option::unwrap_or_default)
    });
    environment.add_function("service", move |name: String, named: Kwargs| {
        let tags: Vec<String> = match named.get::<Option<Value>>("tag")? {
            Some(list) if matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable) => {
                list.try_iter()?.map(|tag| tag.to_string()).collect()
            }
            tags => tags.iter().map(Value::to_string).collect(),
        };
        named.assert_all_used()?;
        let tags = tags.iter().flat_map(|tags| tags.split(',')).map(|tag| tag.trim().to_owned());
        let query = Query::Service(name, tags.filter(|tag| !tag.is_empty()).collect());
        shared.get(query).map(Option::unwrap_or_default)
    });
    environment.add_function("env", move |name: String, rest: Rest<Value>| {
        let default = default_of(&rest, None)?;
        let value = variables.get(&name).map(Value::from).or(default);
        value.ok_or_else(|| failed(format!("the environment variable {name} is not set")))
    });
    environment.add_function("fail", |message: String| Err::<Value, _>(failed(message)));
}

/// Returns the call that corresponds to consul-template's `TAG.NAME@DATACENTER~NEAR|FILTER`, or `None`
/// for a plain name.
fn call_for_consul_query(query: &str) -> Option<String> {
    let name = query.split(['@', '~', '|']).next()?;
    match name.rsplit_once('.') {
        Some((tag, name)) => Some(format!("service({name:?}, tag={tag:?})")),
        None => (name != query).then(|| format!("service({name:?})")),
    }
}

/// Returns the default argument, which may be `none`. A parameter of type `Option` cannot tell that
/// from a missing argument. If both forms are given, any other value takes precedence over `none`.
fn default_of(rest: &[Value], by_name: Option<&Value>) -> Result<Option<Value>, Error> {
    if rest.len() > 1 {
        return Err(ErrorKind::TooManyArguments.into());
    }
    let defined = rest.iter().chain(by_name).filter(|value| !value.is_undefined());
    Ok(defined.min_by_key(|value| value.is_none()).cloned())
}

/// Returns a value for templates: text, or bytes if it is not UTF-8.
fn to_value(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => Value::from_bytes(bytes.to_vec()),
    }
}

fn instance_value(id: &str, instance: Instance) -> Value {
    let (address, is_ip) = (instance.address(), instance.ip().is_some());
    let Instance { host, port, scheme, weight, tags, meta } = instance;
    Value::from(BTreeMap::from([
        ("id", Value::from(id)),
        ("address", address.into()),
        ("host", host.into()),
        ("is_ip", is_ip.into()),
        ("port", port.into()),
        ("scheme", scheme.unwrap_or_default().into()),
        ("weight", weight.into()),
        ("tags", tags.into()),
        ("meta", meta.into()),
    ]))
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
