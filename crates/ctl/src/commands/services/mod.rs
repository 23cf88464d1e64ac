//! `callboard services`: lists services, or the instances of one, and drains instances.

mod drain;

use std::collections::BTreeMap;

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::{Report, Table, Text, shown, to_json},
    rpc::{api::mvccpb::KeyValue, server_error::ServerErrorKind},
};
use callboard_common::services::{self, DEFAULT_PREFIX, DRAINS_NAME, Drain, Drains, Instance};
use serde_json::json;

use crate::keys::{folders::range_of, range::Pages};

/// List services and their instances, or drain instances
///
/// When piped, the output has one line per service or instance, with tab-separated columns. Keys
/// that are not valid instances are reported on standard error.
///
/// `drain` takes an instance, or all instances on a host, out of DNS, Traefik, templates and the
/// default lists. They stay drained across heartbeats and restarts, until `resume`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard services
  callboard services web --tag canary
  callboard services web | cut -f2    # only the addresses
  callboard services drain web 10.0.0.5-8080
  callboard services resume --host 10.0.0.5")]
#[command(override_usage = "callboard services [OPTIONS] [NAME]
       callboard services drain|resume [OPTIONS] <NAME> <ID>
       callboard services drain|resume [OPTIONS] --host <HOST>")]
pub struct ServicesArgs {
    /// The service whose instances to list
    // These are not subcommands, so that services with such names can be listed.
    #[arg(value_name = "NAME")]
    words: Vec<String>,
    /// Also list drained instances
    #[arg(long, conflicts_with_all = ["host", "force"])]
    all: bool,
    /// Drain or resume all instances that are registered with this IP address or host name
    #[arg(long)]
    host: Option<String>,
    /// Drain even if no matching instance is registered at the moment
    #[arg(long)]
    force: bool,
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
pub(super) fn parse_prefix(text: &str) -> Result<String, !> {
    Ok(services::normalize_prefix(if text.is_empty() { DEFAULT_PREFIX } else { text }))
}

/// Fails unless a service can have this name.
pub(super) fn check_name(name: &str) -> Result<(), CommandError> {
    if name.is_empty() || name.contains('/') || name == DRAINS_NAME {
        let error = CommandError::input(format!("invalid service name {name:?}"));
        let hint = if name == DRAINS_NAME {
            "this name is reserved for drains"
        } else {
            "use a name without slashes, such as web"
        };
        return Err(error.with_hint(hint));
    }
    Ok(())
}

/// Returns the key prefix of a service.
pub(super) fn folder_of(prefix: &str, name: &str) -> Bytes {
    format!("{prefix}{name}/").into()
}

/// Returns the key prefixes of the drains that can apply to a service, or to any. A user may be
/// allowed to read only some of them.
pub(super) fn drain_folders(prefix: &str, name: Option<&str>) -> [Bytes; 2] {
    let instances = name.map_or_else(String::new, |name| format!("/{name}"));
    [format!("instances{instances}"), "hosts".to_owned()]
        .map(|it| folder_of(prefix, &format!("{DRAINS_NAME}/{it}")))
}

/// Collects the drains among keys that are under the services prefix.
pub(super) fn parse_drains(prefix: &str, keys: &[KeyValue]) -> Drains {
    let mut drains = Drains::default();
    for KeyValue { key, .. } in keys {
        if let Some(Ok(drain)) = Drain::parse(&key[prefix.len()..]) {
            drains.set(drain, key, true);
        }
    }
    drains
}

/// Adds the remedy to an error from reading drains, if the user lacks the permission.
pub(super) fn explain_unreadable_drains(error: CommandError, prefix: &str) -> CommandError {
    if error.server_error != Some(ServerErrorKind::PermissionDenied) {
        return error;
    }
    let folder = shown(&folder_of(prefix, DRAINS_NAME));
    error.with_hint(format!(
        "to tell which instances are drained, the user needs read permission on {folder}"
    ))
}

/// Reads all keys with a prefix, and returns them with their revision.
async fn read(context: &Context, prefix: &Bytes) -> Result<(Vec<KeyValue>, i64), CommandError> {
    let (mut pages, mut keys, mut revision) =
        (Pages::new(context, range_of(prefix)), Vec::new(), 0);
    while let Some(page) = pages.next().await? {
        if revision == 0 {
            revision = page.header.map_or(0, |header| header.revision);
        }
        keys.extend(page.kvs);
    }
    Ok((keys, revision))
}

/// Reads the drains that can apply to a service, or to any.
async fn read_drains(
    context: &Context,
    prefix: &str,
    name: Option<&str>,
) -> Result<Drains, CommandError> {
    let mut keys = Vec::new();
    for folder in drain_folders(prefix, name) {
        let found = read(context, &folder).await;
        keys.extend(found.map_err(|error| explain_unreadable_drains(error, prefix))?.0);
    }
    Ok(parse_drains(prefix, &keys))
}

pub async fn run(context: &Context, args: ServicesArgs) -> Result<(), CommandError> {
    let words: Vec<&str> = args.words.iter().map(String::as_str).collect();
    let is_listing = args.host.is_none() && !args.force;
    let subject = match (&words[..], &args.host) {
        ([] | [_], _) if is_listing => return list(context, &args, words.first().copied()).await,
        _ if args.all || !args.tags.is_empty() => return Err(usage_error()),
        ([_], Some(host)) => {
            Drain::of_host(host).map_err(|error| CommandError::input(error.to_string()))?
        }
        ([_, name, id], None) if !id.is_empty() => {
            check_name(name)?;
            Drain::Instance { service: (*name).to_owned(), id: (*id).to_owned() }
        }
        _ => return Err(usage_error()),
    };
    match words[0] {
        "drain" => drain::drain(context, &args.services_prefix, &subject, args.force).await,
        "resume" if !args.force => drain::resume(context, &args.services_prefix, &subject).await,
        _ => Err(usage_error()),
    }
}

fn usage_error() -> CommandError {
    CommandError::arguments("invalid arguments").with_hint(
        "expected services [NAME], or services drain or resume with either NAME ID or --host HOST",
    )
}

async fn list(
    context: &Context,
    args: &ServicesArgs,
    name: Option<&str>,
) -> Result<(), CommandError> {
    let prefix = &args.services_prefix;
    name.map(check_name).transpose()?;
    let folder = name.map_or_else(|| prefix.clone().into(), |name| folder_of(prefix, name));
    let (keys, revision) = read(context, &folder).await?;
    if keys.is_empty() && matches!(name, Some("drain" | "resume")) {
        return Err(usage_error());
    }
    let drains = read_drains(context, prefix, name).await?;
    let mut instances = Vec::new();
    for found in &keys {
        let key = &found.key[prefix.len()..];
        let parsed = match Drain::parse(key) {
            Some(Ok(_)) => continue,
            Some(Err(error)) => Err(error),
            None => services::split_key(key)
                .and_then(|(name, id)| Ok((name, id, Instance::parse(&found.value)?))),
        };
        match parsed {
            Ok((service, id, instance)) if args.tags.iter().all(|tag| instance.has_tag(tag)) => {
                let drained_by = drains.keys_for(service, id, &instance.host).collect();
                instances.push(Listed { service, id, instance, drained_by });
            }
            Ok(_) => {}
            Err(error) => context.note(format_args!("skipped {}: {error}", shown(&found.key))),
        }
    }
    let total = instances.len();
    instances.retain(|listed| args.all || listed.drained_by.is_empty());
    if context.output.is_human_readable && instances.len() < total {
        context.note(format_args!("{} drained; --all lists them too", total - instances.len()));
    } else if context.output.is_human_readable && total == 0 {
        context.note(format_args!("no matching instances under {}", shown(&folder)));
    }
    context.print(&match name {
        Some(_) => instance_listing(revision, &instances, args.all),
        None => service_listing(revision, prefix, &instances, args.all),
    })
}

struct Listed<'a> {
    service: &'a str,
    id: &'a str,
    instance: Instance,
    /// The keys that drain it.
    drained_by: Vec<&'a str>,
}

/// A table and its JSON form, which is the same as in the HTTP API.
struct Listing {
    table: Table,
    json: serde_json::Value,
}

impl Listing {
    /// The last column tells what is drained, and is shown only with `--all`.
    fn new(
        headings: &[&str],
        mut rows: Vec<Vec<String>>,
        json: serde_json::Value,
        all: bool,
    ) -> Listing {
        let columns = headings.len() - usize::from(!all);
        for row in &mut rows {
            row.truncate(columns);
        }
        let headings = headings[..columns].iter().copied().map(String::from).collect();
        Listing { table: Table { headings, rows }, json }
    }
}

fn service_listing(revision: i64, prefix: &str, instances: &[Listed<'_>], all: bool) -> Listing {
    let mut counts: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for listed in instances {
        let (count, drained) = counts.entry(listed.service).or_default();
        *count += 1;
        *drained += usize::from(!listed.drained_by.is_empty());
    }
    let (mut rows, mut services) = (Vec::new(), Vec::new());
    for (name, (count, drained)) in counts {
        rows.push(vec![name.to_owned(), count.to_string(), drained.to_string()]);
        let mut service = json!({"name": name, "instances": count});
        if drained > 0 {
            service["drained"] = json!(drained);
        }
        services.push(service);
    }
    let json = json!({"revision": revision, "prefix": prefix, "services": services});
    Listing::new(&["service", "instances", "drained"], rows, json, all)
}

fn instance_listing(revision: i64, instances: &[Listed<'_>], all: bool) -> Listing {
    let rows = instances.iter().map(|Listed { id, instance, drained_by, .. }| {
        let meta = instance.meta.iter().map(|(name, value)| format!("{name}={value}"));
        let (tags, meta) = (instance.tags.join(","), meta.collect::<Vec<_>>().join(","));
        let (address, weight) = (instance.address(), instance.weight.to_string());
        vec![(*id).to_owned(), address, weight, tags, meta, drained_by.join(",")]
    });
    let objects = instances.iter().map(|Listed { id, instance, drained_by, .. }| {
        let Instance { host, port, weight, tags, meta, scheme } = instance;
        let mut object = json!({
            "id": id, "host": host, "port": port, "weight": weight, "tags": tags, "meta": meta,
        });
        if let Some(scheme) = scheme {
            object["scheme"] = json!(scheme);
        }
        if !drained_by.is_empty() {
            object["drained_by"] = json!(drained_by);
        }
        object
    });
    let json = json!({"revision": revision, "instances": objects.collect::<Vec<_>>()});
    let headings = ["id", "address", "weight", "tags", "meta", "drained by"];
    Listing::new(&headings, rows.collect(), json, all)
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
