//! The template functions that read keys, services and environment variables, and `fail`.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, Mutex, OnceLock, PoisonError},
};

use bytes::Bytes;
use callboard_client::{
    output::shown,
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};
use callboard_common::services::{DRAINS_NAME, Instance};
use minijinja::{
    Environment, Error, ErrorKind, State, Value,
    value::{Kwargs, Rest, ValueKind},
};
use tokio::sync::{mpsc, oneshot};

use super::filters::{Binary, failed, require_defined};
use crate::{
    commands::services::{check_name, drain_folders, folder_of, parse_drains},
    keys::folders::{folder_prefix, range_of},
};

/// A request from the rendering thread, which blocks until it has the keys.
pub struct Fetch {
    /// The keys to read.
    pub request: RangeRequest,
    pub purpose: Purpose,
    /// Receives the keys. Dropping it aborts the rendering.
    pub reply: oneshot::Sender<Vec<KeyValue>>,
}

/// Why keys are read, which determines the effect of a missing permission.
#[derive(Clone, Copy)]
pub enum Purpose {
    /// The template has asked for them.
    Content,
    /// They are drains, of which the template's author may not know.
    Drains,
    /// They can only reveal a mistake, and count as none if the user may not read them.
    Diagnosis,
}

/// A call of a function, with its key or prefix.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Query {
    Key(Bytes),
    Keys(Bytes),
    Folder(Bytes),
    Service(ServiceQuery),
    Services,
}

/// The arguments of `service`.
#[derive(Clone, PartialEq, Eq, Hash)]
struct ServiceQuery {
    name: String,
    /// The tags that the instances must have.
    tags: Vec<String>,
    includes_drained: bool,
    /// Whether the name is known not to be a query of consul-template.
    is_literal: bool,
}

/// Reads keys on demand, once per rendering.
struct KeyReader {
    fetches: mpsc::Sender<Fetch>,
    services_prefix: String,
    /// The result of each query; `None` for a key that does not exist.
    results: Mutex<HashMap<Query, Option<Value>>>,
    binary_misuse: Arc<OnceLock<String>>,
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
                self.fetch(request, Purpose::Content)?.first().map(|found| self.value_of(found))
            }
            Query::Keys(prefix) => Some(self.list(prefix)?),
            Query::Folder(prefix) => Some(self.tree(prefix)?),
            Query::Services => Some(self.service_names()?),
            // A template may have found this name among the keys.
            Query::Service(query) if query.name == DRAINS_NAME => Some(Vec::<Value>::new().into()),
            Query::Service(query) => Some(self.service(query)?),
        };
        results.insert(query, result.clone());
        Ok(result)
    }

    fn fetch(&self, request: RangeRequest, purpose: Purpose) -> Result<Vec<KeyValue>, Error> {
        let (reply, keys) = oneshot::channel();
        _ = self.fetches.blocking_send(Fetch { request, purpose, reply });
        keys.blocking_recv().map_err(|_| failed("the keys could not be read".to_owned()))
    }

    /// Converts bytes to text if possible. `subject` describes them in an error.
    fn to_value(&self, bytes: &[u8], subject: impl FnOnce() -> String) -> Value {
        if let Ok(text) = str::from_utf8(bytes) {
            return text.into();
        }
        Value::from_object(Binary {
            bytes: bytes.to_vec(),
            message: format!("{} is not UTF-8 text; only b64encode accepts it", subject()),
            misuse: Arc::clone(&self.binary_misuse),
        })
    }

    fn value_of(&self, found: &KeyValue) -> Value {
        self.to_value(&found.value, || format!("the value of {}", shown(&found.key)))
    }

    fn list(&self, prefix: &Bytes) -> Result<Value, Error> {
        let keys = self.fetch(range_of(prefix), Purpose::Content)?;
        let entries = keys.iter().map(|found| {
            let subject = || format!("the name {}", shown(&found.key));
            BTreeMap::from([
                ("key", self.to_value(&found.key, subject)),
                ("name", self.to_value(&found.key[prefix.len()..], subject)),
                ("value", self.value_of(found)),
            ])
        });
        Ok(entries.map(Value::from).collect())
    }

    fn tree(&self, prefix: &Bytes) -> Result<Value, Error> {
        let mut root = Node::default();
        for found in self.fetch(range_of(prefix), Purpose::Content)? {
            let path = str::from_utf8(&found.key[prefix.len()..]).map_err(|_| {
                failed(format!("the name {} is not UTF-8 text; use keys()", shown(&found.key)))
            })?;
            let mut node = &mut root;
            for name in path.split('/') {
                node = node.children.entry(name.to_owned()).or_default();
            }
            node.value = Some(self.value_of(&found));
        }
        Ok(root.into())
    }

    /// Returns the sorted names of the services that have a valid instance. A drain removes no name,
    /// because other parts of a configuration may refer to it.
    fn service_names(&self) -> Result<Value, Error> {
        let prefix = Bytes::from(self.services_prefix.clone());
        let keys = self.fetch(range_of(&prefix), Purpose::Content)?;
        let names = keys.iter().filter_map(|found| {
            let (name, id) = str::from_utf8(&found.key[prefix.len()..]).ok()?.split_once('/')?;
            let is_instance = !id.is_empty() && Instance::parse(&found.value).is_ok();
            (is_instance && check_name(name).is_ok()).then_some(name)
        });
        Ok(names.collect::<BTreeSet<_>>().into_iter().map(Value::from).collect())
    }

    /// Fails if a name without instances looks like `TAG.NAME@DATACENTER~NEAR|FILTER`, as in
    /// consul-template. A dot is common in names, so it counts only if `NAME` has instances.
    fn reject_consul_query(&self, query: &str) -> Result<(), Error> {
        let tagged = query.split(['@', '~', '|']).next().unwrap_or_default();
        let (name, call) = match tagged.rsplit_once('.') {
            Some((tag, name)) => (name, format!("service({name:?}, tag={tag:?})")),
            None => (tagged, format!("service({tagged:?})")),
        };
        let request = range_of(&folder_of(&self.services_prefix, name));
        if tagged == query && (name == query || self.fetch(request, Purpose::Diagnosis)?.is_empty())
        {
            return Ok(());
        }
        Err(failed(format!(
            "there is no service named {query:?}; write {call}, or add literal=true if that is its name"
        )))
    }

    /// Returns the valid instances of a service that match the query.
    fn service(&self, query: &ServiceQuery) -> Result<Value, Error> {
        let ServiceQuery { name, tags, includes_drained, is_literal } = query;
        check_name(name).map_err(|error| failed(error.message))?;
        let prefix = &self.services_prefix;
        let folder = folder_of(prefix, name);
        let keys = self.fetch(range_of(&folder), Purpose::Content)?;
        if keys.is_empty() && !is_literal {
            if name.contains(['*', '?']) {
                return Err(failed(format!(
                    "there is no service named {name:?}, because * and ? are not wildcards; loop \
                     over services(), or add literal=true if that is its name"
                )));
            }
            self.reject_consul_query(name)?;
        }
        let mut drains = Vec::new();
        if !includes_drained {
            for folder in drain_folders(prefix, Some(name)) {
                drains.extend(self.fetch(range_of(&folder), Purpose::Drains)?);
            }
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
            Some(value) => Ok(value),
            None => default.ok_or_else(|| {
                failed(format!(
                    "there is no key {name}; key() accepts a default as its second argument"
                ))
            }),
        }
    }
}

/// Adds the functions. They block, so the template must be rendered on a separate thread.
/// `binary_misuse` receives an error if the template uses binary data as text.
pub fn add_to(
    environment: &mut Environment<'_>,
    fetches: mpsc::Sender<Fetch>,
    variables: Arc<BTreeMap<String, String>>,
    services_prefix: String,
    binary_misuse: Arc<OnceLock<String>>,
) {
    let results = Mutex::default();
    let shared = Arc::new(KeyReader { fetches, services_prefix, results, binary_misuse });
    let reader = Arc::clone(&shared);
    environment.add_function("key", move |key: String, rest: Rest<Value>, named: Kwargs| {
        let by_name = named.has("default").then(|| named.get::<Value>("default")).transpose()?;
        let default = default_of(&rest, by_name.as_ref())?;
        named.assert_all_used()?;
        reader.key(key, default)
    });
    for (name, query) in [("keys", Query::Keys as fn(Bytes) -> Query), ("folder", Query::Folder)] {
        let reader = Arc::clone(&shared);
        environment.add_function(name, move |folder: String, named: Kwargs| {
            let is_literal = flag(&named, "literal")?;
            named.assert_all_used()?;
            let keys =
                reader.get(query(folder_prefix(&folder.clone().into())))?.unwrap_or_default();
            if !is_literal && keys.len() == Some(0) {
                reject_wildcards(&folder)?;
            }
            Ok::<_, Error>(keys)
        });
    }
    let reader = Arc::clone(&shared);
    environment.add_function("services", move || {
        reader.get(Query::Services).map(Option::unwrap_or_default)
    });
    environment.add_function("service", move |state: &State, name: String, named: Kwargs| {
        // An undefined tag would select all instances.
        if named.has("tag") {
            require_defined(state, &named.peek::<Value>("tag")?)?;
        }
        let tags: Vec<String> = match named.get::<Option<Value>>("tag")? {
            Some(list) if matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable) => {
                list.try_iter()?.map(|tag| tag.to_string()).collect()
            }
            tags => tags.iter().map(Value::to_string).collect(),
        };
        let includes_drained = flag(&named, "all")?;
        let is_literal = flag(&named, "literal")?;
        named.assert_all_used()?;
        let tags = tags.iter().flat_map(|tags| tags.split(',')).map(|tag| tag.trim().to_owned());
        let tags = tags.filter(|tag| !tag.is_empty()).collect();
        let query = Query::Service(ServiceQuery { name, tags, includes_drained, is_literal });
        shared.get(query).map(Option::unwrap_or_default)
    });
    environment.add_function("env", move |name: String, rest: Rest<Value>| {
        let default = default_of(&rest, None)?;
        let value = variables.get(&name).map(Value::from).or(default);
        value.ok_or_else(|| failed(format!("the environment variable {name} is not set")))
    });
    environment.add_function("fail", |message: String| Err::<Value, _>(failed(message)));
}

fn flag(named: &Kwargs, name: &str) -> Result<bool, Error> {
    Ok(named.get::<Option<bool>>(name)?.unwrap_or(false))
}

/// Fails if the name of an empty folder is a pattern for confd, although it is a valid name too.
fn reject_wildcards(folder: &str) -> Result<(), Error> {
    let Some(wildcard) = folder.find(['*', '?']) else { return Ok(()) };
    let parent = &folder[..folder[..wildcard].rfind('/').map_or(0, |slash| slash + 1)];
    Err(failed(format!(
        "there are no keys in {folder:?}, because * and ? are not wildcards; write keys({parent:?}), \
         or add literal=true if that is the folder's name"
    )))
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
