//! Templates with functions that read keys.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use minijinja::{
    Environment, Error, ErrorKind, UndefinedBehavior, Value,
    syntax::SyntaxConfig,
    value::{Kwargs, Serde},
};

use crate::{
    context::Context,
    error::CommandError,
    keys::{
        folders::{folder_prefix, range_of, shown},
        range::Pages,
    },
    rpc::api::{etcdserverpb::RangeRequest, mvccpb::KeyValue},
};

/// A template that is ready to be rendered.
pub struct Template {
    environment: Environment<'static>,
    store: Arc<KeyCache>,
}

/// The result of rendering a template.
pub struct Rendered {
    /// The rendered text, or the rendering error.
    pub text: Result<String, CommandError>,
    /// The revision of all keys; 0 if the template reads none.
    pub revision: i64,
}

/// What a template reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Query {
    /// One key.
    Key(Bytes),
    /// All keys that start with a prefix.
    Folder(Bytes),
}

impl Query {
    /// Returns the request for the keys.
    pub fn request(&self) -> RangeRequest {
        match self {
            Query::Key(key) => RangeRequest { key: key.clone(), ..RangeRequest::default() },
            Query::Folder(prefix) => range_of(prefix),
        }
    }
}

/// The keys read for the current rendering. A template reveals its keys only while rendering, so
/// missing keys are fetched afterwards and the template is rendered again.
#[derive(Default)]
struct KeyCache {
    keys: Mutex<HashMap<Query, Option<Vec<KeyValue>>>>,
}

impl KeyCache {
    fn lock(&self) -> MutexGuard<'_, HashMap<Query, Option<Vec<KeyValue>>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the keys, or `None` if they must be read first.
    fn get(&self, query: Query) -> Option<Vec<KeyValue>> {
        self.lock().entry(query).or_default().clone()
    }
}

impl Template {
    /// Parses a template. `name` is used in error messages.
    pub fn parse(
        name: &str,
        text: String,
        variables: BTreeMap<String, String>,
    ) -> Result<Template, Error> {
        let store = Arc::new(KeyCache::default());
        let mut environment = Environment::new();
        // As in most configuration templating tools, a tag on its own line leaves no blank line.
        let syntax = SyntaxConfig::builder()
            .trim_blocks(true)
            .lstrip_blocks(true)
            .keep_trailing_newline(true)
            .build()?;
        environment.set_syntax(syntax);
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        environment.set_auto_escape_callback(|_| minijinja::AutoEscape::None);
        let reader = Arc::clone(&store);
        environment.add_function(
            "key",
            move |key: String, default: Option<Value>, named: Kwargs| {
                let default = default.or(named.get("default")?);
                named.assert_all_used()?;
                find_key(&reader, key, default)
            },
        );
        let reader = Arc::clone(&store);
        environment.add_function("keys", move |folder: String| list(&reader, folder));
        let reader = Arc::clone(&store);
        environment.add_function("folder", move |folder: String| tree(&reader, folder));
        environment.add_function("env", move |name: String, default: Option<Value>| {
            let value = variables.get(&name).map(Value::from).or(default);
            value.ok_or_else(|| failed(format!("the variable {name} is not set")))
        });
        environment.add_filter("from_json", |text: String| {
            let value: serde_json::Value = serde_json::from_str(&text)
                .map_err(|error| failed(format!("from_json: {error}")))?;
            Ok::<_, Error>(Value::from(Serde(value)))
        });
        environment.add_template_owned(name.to_owned(), text)?;
        Ok(Template { environment, store })
    }

    /// Renders the template with the current keys. Fails if they cannot be read.
    pub async fn render(&self, context: &Context) -> Result<Rendered, CommandError> {
        self.store.lock().clear();
        let mut revision = 0;
        loop {
            let (_, template) = self.environment.templates().next().expect("added by parse");
            let result = template.render(());
            let is_missing =
                |(query, keys): (&Query, &Option<_>)| keys.is_none().then(|| query.clone());
            let missing: Vec<Query> = self.store.lock().iter().filter_map(is_missing).collect();
            if missing.is_empty() {
                return Ok(Rendered { text: result.map_err(|error| describe(&error)), revision });
            }
            for query in missing {
                let keys = read(context, &query, &mut revision).await?;
                self.store.lock().insert(query, Some(keys));
            }
        }
    }

    /// Returns the queries made during the last rendering.
    pub fn queries(&self) -> Vec<Query> {
        let mut queries: Vec<Query> = self.store.lock().keys().cloned().collect();
        queries.sort();
        queries
    }
}

/// Reads keys at `revision`. If it is 0, reads at the current revision and sets `revision` to it.
async fn read(
    context: &Context,
    query: &Query,
    revision: &mut i64,
) -> Result<Vec<KeyValue>, CommandError> {
    let request = RangeRequest { revision: *revision, ..query.request() };
    let (mut pages, mut keys) = (Pages::new(context, request), Vec::new());
    while let Some(page) = pages.next().await? {
        if *revision == 0 {
            *revision = page.header.map_or(0, |header| header.revision);
        }
        keys.extend(page.kvs);
    }
    Ok(keys)
}

fn failed(message: String) -> Error {
    Error::new(ErrorKind::InvalidOperation, message)
}

/// Formats an error with its location in the template.
pub fn describe(error: &Error) -> CommandError {
    let message = match (error.kind(), error.detail()) {
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    CommandError::input(match (error.name(), error.line()) {
        (Some(name), Some(line)) => format!("{name}, line {line}: {message}"),
        _ => message,
    })
}

/// Returns a value for templates: text, or bytes if it is not UTF-8.
fn to_value(bytes: &[u8]) -> Value {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => Value::from_bytes(bytes.to_vec()),
    }
}

fn find_key(store: &KeyCache, key: String, default: Option<Value>) -> Result<Value, Error> {
    let Some(found) = store.get(Query::Key(key.clone().into())) else {
        return Ok("".into());
    };
    match (found.first(), default) {
        (Some(found), _) => match str::from_utf8(&found.value) {
            Ok(text) => Ok(text.into()),
            Err(_) => Err(failed(format!("the value of {} is not text", shown(key.as_bytes())))),
        },
        (None, Some(default)) => Ok(default),
        (None, None) => {
            let key = shown(key.as_bytes());
            Err(failed(format!("there is no key {key}; a default is the second argument of key()")))
        }
    }
}

fn list(store: &KeyCache, folder: String) -> Value {
    let prefix = folder_prefix(&folder.into());
    let keys = store.get(Query::Folder(prefix.clone())).unwrap_or_default();
    let entries = keys.iter().map(|found| {
        BTreeMap::from([
            ("key", to_value(&found.key)),
            ("name", to_value(&found.key[prefix.len()..])),
            ("value", to_value(&found.value)),
        ])
    });
    entries.map(Value::from).collect()
}

fn tree(store: &KeyCache, folder: String) -> Value {
    let prefix = folder_prefix(&folder.into());
    let keys = store.get(Query::Folder(prefix.clone())).unwrap_or_default();
    let mut root = Node::default();
    for found in &keys {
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
