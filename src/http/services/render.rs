//! Encodes the selected instances as Callboard's JSON, for Prometheus, or for Traefik.

use std::{borrow::Cow, collections::BTreeMap, fmt::Write as _};

use callboard_common::services::{DEFAULT_WEIGHT, Instance};
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};

use super::query::{Format, ServicesQuery};
use crate::storage::{
    catalog::{Catalog, Registration, is_in_spans},
    mvcc::auth::KeySpan,
};

/// The maximum number of skipped keys that a response names.
const SKIPPED_KEYS_MAX: usize = 100;
/// Longer skipped keys are cut off.
const SKIPPED_KEY_BYTES_MAX: usize = 1024;

/// A response body.
pub struct Rendered {
    /// The JSON document.
    pub body: Vec<u8>,
    /// The entity tag, without quotes. It is a hash of everything except the revision, so it is the
    /// same on all members and unaffected by writes to other keys.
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

/// Encodes the instances that match the query and lie in `readable`.
pub fn render(catalog: &Catalog, readable: &[KeySpan], query: &ServicesQuery) -> Rendered {
    let selected: Vec<&Registration> = catalog
        .instances(query.service.as_deref())
        .filter(|found| is_in_spans(readable, &found.key))
        .filter(|found| query.tags.iter().all(|tag| found.instance.has_tag(tag)))
        .collect();
    let services = selected.chunk_by(|a, b| a.service == b.service);
    let body = match (query.format, &query.service) {
        (Format::Json, None) => {
            let services =
                services.map(|all| ServiceJson { name: &all[0].service, instances: all.len() });
            let (prefix, skipped) = (catalog.prefix(), skipped(catalog, readable));
            serde_json::to_vec(&ServiceListJson { prefix, services: services.collect(), skipped })
        }
        (Format::Json, Some(_)) => {
            let instances = selected.iter().copied().map(instance_json).collect();
            serde_json::to_vec(&InstanceListJson { instances, skipped: skipped(catalog, readable) })
        }
        (Format::Prometheus, _) => {
            serde_json::to_vec(&selected.iter().copied().map(target_group).collect::<Vec<_>>())
        }
        (Format::Traefik, _) => serde_json::to_vec(&traefik_configuration(services)),
    };
    let mut body = body.expect("all map keys are strings");
    let etag = Sha256::digest(&body)[..12].iter().fold(String::new(), |mut hex, byte| {
        _ = write!(hex, "{byte:02x}");
        hex
    });
    if query.format == Format::Json {
        let revision = format!(r#""revision":{},"#, catalog.revision().0);
        body.splice(1..1, revision.into_bytes());
    }
    body.push(b'\n');
    Rendered { body, etag }
}

fn instance_json(registration: &Registration) -> InstanceJson<'_> {
    let Instance { host, port, scheme, weight, tags, meta } = &registration.instance;
    InstanceJson {
        id: &registration.id,
        host,
        port: *port,
        scheme: scheme.as_deref(),
        weight: *weight,
        tags,
        meta,
    }
}

fn skipped<'a>(catalog: &'a Catalog, readable: &[KeySpan]) -> Option<SkippedJson<'a>> {
    let count = readable.iter().map(|span| catalog.skipped_count(span)).sum();
    let keys = readable.iter().flat_map(|span| catalog.skipped_in(span)).take(SKIPPED_KEYS_MAX);
    let keys = keys.map(|skipped| SkippedKeyJson {
        key: String::from_utf8_lossy(&skipped.key[..skipped.key.len().min(SKIPPED_KEY_BYTES_MAX)]),
        error: skipped.error.to_string(),
    });
    (count > 0).then(|| SkippedJson { count, keys: keys.collect() })
}

fn target_group(registration: &Registration) -> TargetGroupJson {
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

fn traefik_configuration<'a>(services: impl Iterator<Item = &'a [&'a Registration]>) -> Value {
    // Other characters are syntax to Traefik, and one such name could invalidate the document.
    let is_valid = |name: &str| {
        name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    let services: Map<String, Value> = services
        .filter(|instances| is_valid(&instances[0].service))
        .map(|instances| {
            let servers: Vec<Value> =
                instances.iter().map(|found| traefik_server(&found.instance)).collect();
            (instances[0].service.to_string(), json!({ "loadBalancer": { "servers": servers } }))
        })
        .collect();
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
