//! `callboard services`: lists services, or the instances of one.

use std::{collections::BTreeMap, convert::Infallible};

use bytes::Bytes;
use callboard_common::services::{self, DEFAULT_PREFIX, Instance};
use serde_json::json;

use crate::{
    context::Context,
    error::CommandError,
    keys::{
        folders::{range_of, shown},
        range::Pages,
    },
    output::{Report, Table, Text, to_json},
};

/// List services, or the instances of a service
///
/// When piped, the output has one line per service or instance, with tab-separated columns. Keys
/// that are not valid instances are reported on standard error.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard services
  callboard services web --tag canary
  callboard services web | cut -f2    # only the addresses")]
pub struct ServicesArgs {
    /// The service whose instances to list
    name: Option<String>,
    /// Include only instances with this tag. Can be repeated to require several tags
    #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
    /// The prefix of all services, as configured on the members
    #[arg(long, value_name = "PREFIX", default_value = DEFAULT_PREFIX)]
    #[arg(env = "CALLBOARD_SERVICES_PREFIX", value_parser = parse_prefix)]
    services_prefix: String,
}

/// Parses `--services-prefix`. An empty variable counts as unset.
#[expect(clippy::unnecessary_wraps, reason = "clap requires this signature")]
pub(super) fn parse_prefix(text: &str) -> Result<String, Infallible> {
    Ok(services::normalize_prefix(if text.is_empty() { DEFAULT_PREFIX } else { text }))
}

/// Runs the command.
pub async fn run(context: &Context, args: ServicesArgs) -> Result<(), CommandError> {
    let prefix = args.services_prefix;
    let folder = match &args.name {
        Some(name) if name.is_empty() || name.contains('/') => {
            let error = CommandError::input(format!("invalid service name {name:?}"));
            return Err(error.with_hint("use a name without slashes, such as web"));
        }
        Some(name) => format!("{prefix}{name}/"),
        None => prefix.clone(),
    };
    let mut pages = Pages::new(context, range_of(&Bytes::from(folder.clone())));
    let (mut revision, mut counts, mut instances) = (0, BTreeMap::new(), Vec::new());
    while let Some(page) = pages.next().await? {
        if revision == 0 {
            revision = page.header.map_or(0, |header| header.revision);
        }
        for found in &page.kvs {
            let parsed = services::split_key(&found.key[prefix.len()..])
                .and_then(|(name, id)| Ok((name, id, Instance::parse(&found.value)?)));
            match parsed {
                Ok((.., instance)) if !args.tags.iter().all(|tag| instance.has_tag(tag)) => {}
                Ok((_, id, instance)) if args.name.is_some() => {
                    instances.push((id.to_owned(), instance));
                }
                Ok((name, ..)) => *counts.entry(name.to_owned()).or_insert(0) += 1,
                Err(error) => context.note(format_args!("skipped {}: {error}", shown(&found.key))),
            }
        }
    }
    if counts.is_empty() && instances.is_empty() && context.output.is_human_readable {
        context.note(format_args!("no matching instances under {}", shown(folder.as_bytes())));
    }
    if args.name.is_some() {
        context.print(&instance_listing(revision, &instances))
    } else {
        context.print(&service_listing(revision, &prefix, &counts))
    }
}

/// A table and its JSON form, which is the same as in the HTTP API.
struct Listing {
    table: Table,
    json: serde_json::Value,
}

fn service_listing(revision: i64, prefix: &str, counts: &BTreeMap<String, u64>) -> Listing {
    let rows = counts.iter().map(|(name, count)| vec![name.clone(), count.to_string()]).collect();
    let services = counts.iter().map(|(name, count)| json!({"name": name, "instances": count}));
    Listing {
        table: Table { headings: ["service", "instances"].map(String::from).into(), rows },
        json: json!({"revision": revision, "prefix": prefix, "services": services.collect::<Vec<_>>()}),
    }
}

fn instance_listing(revision: i64, instances: &[(String, Instance)]) -> Listing {
    let rows = instances.iter().map(|(id, instance)| {
        let meta = instance.meta.iter().map(|(name, value)| format!("{name}={value}"));
        let (tags, meta) = (instance.tags.join(","), meta.collect::<Vec<_>>().join(","));
        vec![id.clone(), instance.address(), instance.weight.to_string(), tags, meta]
    });
    let objects = instances.iter().map(|(id, instance)| {
        let Instance { host, port, weight, tags, meta, scheme } = instance;
        let mut object = json!({
            "id": id, "host": host, "port": port, "weight": weight, "tags": tags, "meta": meta,
        });
        if let Some(scheme) = scheme {
            object["scheme"] = json!(scheme);
        }
        object
    });
    let headings = ["id", "address", "weight", "tags", "meta"].map(String::from).into();
    Listing {
        table: Table { headings, rows: rows.collect() },
        json: json!({"revision": revision, "instances": objects.collect::<Vec<_>>()}),
    }
}

impl Report for Listing {
    fn simple(&self, text: &mut Text) {
        for row in &self.table.rows {
            let cells: Vec<String> = row.iter().map(|cell| text.compact(cell.as_bytes())).collect();
            text.line(&cells.join("\t"));
        }
    }

    fn terminal(&self, text: &mut Text) {
        if !self.table.rows.is_empty() {
            text.table(&self.table, |_, _| None);
        }
    }

    fn table(&self) -> Option<Table> {
        Some(self.table.clone())
    }

    fn json(&self) -> Option<String> {
        to_json(&self.json)
    }
}
