//! Encodes the selected instances as Callboard's JSON, for Prometheus, or for Traefik.

use std::{borrow::Cow, collections::BTreeMap, fmt::Write as _};

use callboard_common::services::{DEFAULT_WEIGHT, Instance};
use serde::{Serialize, Serializer as _};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::query::{Format, Selection, is_traefik_name};
use crate::storage::{
    catalog::{Registration, ServiceCatalog, is_in_spans},
    mvcc::auth::KeySpan,
};

/// The maximum number of skipped keys that a response names.
const SKIPPED_KEYS_MAX: usize = 100;
/// Longer skipped keys are cut off.
const SKIPPED_KEY_BYTES_MAX: usize = 1024;

/// A response body.
pub struct Rendered {
    /// The JSON document. Callboard's own format lacks the opening brace and the revision.
    pub body: Vec<u8>,
    /// A hash of the document, which is the same on all members and unaffected by writes to other
    /// keys.
    pub etag: String,
}

#[derive(Serialize)]
struct ServiceListJson<'a> {
    prefix: &'a str,
    services: Vec<ServiceJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<SkippedJson<'a>>,
}

#[derive(Serialize)]
struct ServiceJson<'a> {
    name: &'a str,
    instances: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    drained: Option<usize>,
}

#[derive(Serialize)]
struct InstanceListJson<'a> {
    instances: Vec<InstanceJson<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped: Option<SkippedJson<'a>>,
}

#[derive(Serialize)]
struct InstanceJson<'a> {
    id: &'a str,
    host: &'a str,
    port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    scheme: Option<&'a str>,
    weight: u16,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    drained_by: Vec<&'a str>,
}

#[derive(Serialize)]
struct SkippedJson<'a> {
    count: usize,
    keys: Vec<SkippedKeyJson<'a>>,
}

#[derive(Serialize)]
struct SkippedKeyJson<'a> {
    key: Cow<'a, str>,
    error: String,
}

#[derive(Serialize)]
struct TargetGroupJson {
    targets: [String; 1],
    labels: BTreeMap<String, String>,
}

/// Encodes the selected instances that lie in `readable`.
pub fn render(catalog: &ServiceCatalog, readable: &[KeySpan], selection: &Selection) -> Rendered {
    let mut selected: Vec<&Registration> = selection
        .names()
        .flat_map(|name| catalog.instances(name))
        .filter(|found| is_in_spans(readable, &found.key))
        .filter(|found| selection.tags.iter().all(|tag| found.instance.has_tags(tag)))
        .collect();
    if selection.format == Format::Json && !selection.includes_drained {
        selected.retain(|found| !catalog.is_drained(found));
    }
    let services = selected.chunk_by(|a, b| a.service == b.service);
    let body = match selection.format {
        Format::Json if selection.is_single_service => {
            let instances = selected.iter().map(|found| instance_json(catalog, found)).collect();
            serde_json::to_vec(&InstanceListJson { instances, skipped: skipped(catalog, readable) })
        }
        Format::Json => {
            let services = services.map(|all| ServiceJson {
                name: &all[0].service,
                instances: all.len(),
                drained: Some(all.iter().filter(|found| catalog.is_drained(found)).count())
                    .filter(|&drained| drained > 0),
            });
            let (prefix, skipped) = (catalog.prefix(), skipped(catalog, readable));
            serde_json::to_vec(&ServiceListJson { prefix, services: services.collect(), skipped })
        }
        Format::Prometheus => {
            let groups = selected.iter().map(|found| target_group(catalog, found));
            let mut serializer = serde_json::Serializer::new(Vec::new());
            serializer.collect_seq(groups).map(|()| serializer.into_inner())
        }
        Format::Traefik => serde_json::to_vec(&traefik_configuration(catalog, selection, services)),
    };
    let mut body = body.expect("all map keys are strings");
    let etag = Sha256::digest(&body)[..12].iter().fold(String::new(), |mut hex, byte| {
        _ = write!(hex, "{byte:02x}");
        hex
    });
    if selection.format == Format::Json {
        body.remove(0);
    }
    body.push(b'\n');
    Rendered { body, etag }
}

fn instance_json<'a>(
    catalog: &'a ServiceCatalog,
    registration: &'a Registration,
) -> InstanceJson<'a> {
    let Instance { host, port, scheme, weight, tags, meta } = &registration.instance;
    InstanceJson {
        id: &registration.id,
        host,
        port: *port,
        scheme: scheme.as_deref(),
        weight: *weight,
        tags,
        meta,
        drained_by: catalog.drains_of(registration).collect(),
    }
}

fn skipped<'a>(catalog: &'a ServiceCatalog, readable: &[KeySpan]) -> Option<SkippedJson<'a>> {
    let count = readable.iter().map(|span| catalog.skipped_count(span)).sum();
    let keys = readable.iter().flat_map(|span| catalog.skipped_in(span)).take(SKIPPED_KEYS_MAX);
    let keys = keys.map(|skipped| SkippedKeyJson {
        key: String::from_utf8_lossy(&skipped.key[..skipped.key.len().min(SKIPPED_KEY_BYTES_MAX)]),
        error: skipped.error.to_string(),
    });
    (count > 0).then(|| SkippedJson { count, keys: keys.collect() })
}

fn target_group(catalog: &ServiceCatalog, registration: &Registration) -> TargetGroupJson {
    let instance = &registration.instance;
    let mut labels = BTreeMap::new();
    let mut add = |name: &str, value: String| {
        // One invalid label name would make Prometheus reject the whole document.
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        labels.insert(format!("__meta_callboard_{name}"), value);
    };
    add("service", registration.service.to_string());
    add("id", registration.id.to_string());
    add("host", instance.host.clone());
    add("port", instance.port.to_string());
    add("weight", instance.weight.to_string());
    if catalog.is_drained(registration) {
        add("drained", "true".to_owned());
    }
    if let Some(scheme) = &instance.scheme {
        add("scheme", scheme.clone());
    }
    if !instance.tags.is_empty() {
        // The outer commas let a relabeling rule match any tag with `.*,TAG,.*`.
        add("tags", format!(",{},", instance.tags.join(",")));
    }
    for (key, value) in &instance.meta {
        add(&format!("meta_{key}"), value.clone());
    }
    TargetGroupJson { targets: [instance.address()], labels }
}

/// Traefik disables a router whose service is undefined, and sends its requests to other routers.
/// Services that the request names are therefore defined even without instances.
fn traefik_configuration<'a>(
    catalog: &ServiceCatalog,
    selection: &Selection,
    registered: impl Iterator<Item = &'a [&'a Registration]>,
) -> Value {
    let named = selection.services.iter().map(|name| (name.as_str(), &[][..]));
    let registered = registered.map(|instances| (&*instances[0].service, instances));
    let mut services = Map::new();
    for (name, instances) in named.chain(registered).filter(|(name, _)| is_traefik_name(name)) {
        let active = instances.iter().filter(|found| !catalog.is_drained(found));
        let servers: Vec<Value> = active.map(|found| traefik_server(&found.instance)).collect();
        services.insert(name.to_owned(), json!({ "loadBalancer": { "servers": servers } }));
    }
    // Traefik rejects an empty `services` object, and would keep its previous configuration.
    if services.is_empty() { json!({}) } else { json!({ "http": { "services": services } }) }
}

fn traefik_server(instance: &Instance) -> Value {
    let scheme = match instance.scheme.as_deref() {
        Some("https" | "wss" | "grpcs") => "https",
        Some("h2c" | "grpc") => "h2c",
        _ => "http",
    };
    let mut server = json!({ "url": format!("{scheme}://{}", instance.address()) });
    if instance.weight != DEFAULT_WEIGHT {
        server["weight"] = instance.weight.into();
    }
    server
}
