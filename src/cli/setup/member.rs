//! `callboard setup member`: adds a member or a replica to a running cluster, and writes its
//! directory.

use std::fs;

use callboard_client::{
    error::CommandError,
    rpc::{
        RpcError,
        api::{
            callboardpb::AddReplicaRequest,
            etcdserverpb::{Member, MemberAddRequest, MemberListRequest},
        },
    },
    saved_contexts::ContextFiles,
    settings::Environment,
};
use callboard_common::replica;

use super::{
    connection::Connection,
    directory::{ClusterDir, DirectoryArgs},
    files::{self, PUBLIC},
    member_files::{self, CONFIG, Entry, ROOT_HASH},
    names::MemberAddress,
};

use crate::{config::Url, storage::mvcc::auth::ROOT, types::ClusterId};

/// Add a member or a replica to a running cluster, and write its directory
///
/// A member joins as a learner, and gets its vote once it has caught up. Repeating the command adds
/// nothing twice.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup member n4=10.0.0.4
  callboard setup member r1=10.1.0.1 --replica")]
pub(super) struct MemberArgs {
    /// The member's name, and the IP address or host name of its host
    #[arg(value_name = "NAME=HOST")]
    member: String,
    /// Add a replica, which serves clients and never votes
    #[arg(long)]
    replica: bool,
    #[command(flatten)]
    directory: DirectoryArgs,
}

pub(super) fn run(
    args: &MemberArgs,
    environment: &Environment,
) -> Result<Vec<String>, CommandError> {
    let new = MemberAddress::parse(&args.member)?;
    let MemberAddress { name, host } = &new;
    let dir = ClusterDir::find(&args.directory, environment)?;
    let root = Connection::new(&dir, ROOT, &dir.endpoints(environment)?)?;
    let listed = root.first_call(MemberListRequest { linearizable: true })?;
    let cluster = ClusterId(listed.header.unwrap_or_default().cluster_id);
    let mut members = listed.members;

    let member_dir = dir.path.join(name);
    let has_dir = dir.members()?.contains(name);
    let earlier = has_dir.then(|| dir.member_config(name)).transpose()?;
    let texts = |urls: &[Url]| urls.iter().map(ToString::to_string).collect::<Vec<_>>();
    let (earlier, earlier_endpoints) = earlier
        .map(|it| (texts(&it.initial_advertise_peer_urls), texts(&it.advertise_client_urls)))
        .unwrap_or_default();
    let existing = find_existing(&members, &new, &earlier, args.replica)?.cloned();
    let role = if args.replica { "replica" } else { "member" };
    let mut report = Vec::new();
    if let Some(member) = &existing {
        report.push(format!("The cluster already has the {role} {name} ({:x}).", member.id));
    } else {
        let id;
        (id, members) = add(&root, &new, args.replica)?;
        report.push(format!("Added the {role} {name} ({id:x}) to the cluster {cluster:x}."));
    }

    // A founder, and a member that has started, have their names and keep their files.
    if !has_dir || existing.is_none_or(|member| member.name.is_empty()) {
        let config = member_files::config(&new, &initial_cluster(&members, &new), &Entry::Added);
        let old = files::read_if_exists(&member_dir.join(CONFIG))?;
        if let Some(old) = old.filter(|old| *old != config) {
            let path = member_dir.join(CONFIG).with_added_extension("old");
            files::write(&path, &old, PUBLIC)?;
            report.push(format!("Kept the earlier configuration as {}.", path.display()));
        }
        dir.write_member(&new, cluster, &config)?;
        _ = fs::remove_file(member_dir.join(ROOT_HASH)); // only a former founder has one
        report.push(format!("Wrote {CONFIG} and certificates in {}.", member_dir.display()));
    }
    if !args.replica {
        let is_unused = |url: &String| !members.iter().any(|it| it.client_ur_ls.contains(url));
        let replaced: Vec<String> = earlier_endpoints.into_iter().filter(is_unused).collect();
        report.extend(add_endpoint(&dir, &new, &replaced, environment).unwrap_or_else(|error| {
            vec![format!("Could not add the member to the context: {error}")]
        }));
    }
    report.push(format!("\nInstall Callboard on the host, and start the {role}:"));
    report.extend(dir.host_commands(name, host));
    let voters = members.iter().filter(|member| !is_replica(member)).count();
    if !args.replica && voters.is_multiple_of(2) {
        let fewer = voters - 1;
        report.push(format!(
            "Then add another: {voters} members tolerate no more failures than {fewer} would."
        ));
    }
    Ok(report)
}

fn is_replica(member: &Member) -> bool {
    replica::is_replica(member.id, member.is_learner)
}

/// Returns the cluster's entry for `new`, if it has one. Fails if another member has its name or
/// address. `earlier` has the peer URLs in the directory of that name.
fn find_existing<'a>(
    members: &'a [Member],
    new: &MemberAddress,
    earlier: &[String],
    wants_replica: bool,
) -> Result<Option<&'a Member>, CommandError> {
    let mut existing = None;
    for member in members {
        // An added member has no name until it starts.
        let is_unnamed = member.name.is_empty();
        let has_name = member.name.eq_ignore_ascii_case(&new.name)
            || (is_unnamed && member.peer_ur_ls.iter().any(|url| earlier.contains(url)));
        let conflict = match (member.peer_ur_ls.contains(&new.peer_url()), has_name) {
            (false, false) => continue,
            (false, true) => "this name and another address",
            (true, _) if !is_unnamed && member.name != new.name => "this address and another name",
            (true, _) if is_replica(member) != wants_replica => "this address and another role",
            (true, _) => {
                existing = Some(member);
                continue;
            }
        };
        let (id, urls) = (member.id, member.peer_ur_ls.join(","));
        let message = format!("the member {id:x} at {urls} has {conflict}");
        return Err(CommandError::failure(message)
            .with_hint(format!("to replace it, first run `callboard member remove {id:x}`")));
    }
    Ok(existing)
}

/// Adds a learner or a replica. Returns its ID, and all members.
fn add(
    root: &Connection,
    new: &MemberAddress,
    is_replica: bool,
) -> Result<(u64, Vec<Member>), CommandError> {
    let peer_urls = vec![new.peer_url()];
    let response = if is_replica {
        root.call(AddReplicaRequest { peer_urls })
    } else {
        root.call(MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true })
    };
    let response = response.map_err(|error| {
        let is_rejected = matches!(error, RpcError::Rejected { .. });
        CommandError::from(error).with_hint(if is_rejected {
            "`callboard status` must show all members running; start or remove one that is not"
        } else {
            "repeat the command, which adds nothing twice"
        })
    })?;
    Ok((response.member.map_or(0, |member| member.id), response.members))
}

/// Returns the names and peer URLs that `new` must list to join. Other replicas are not among them.
fn initial_cluster(members: &[Member], new: &MemberAddress) -> Vec<(String, String)> {
    let mut entries = Vec::new();
    for member in members {
        let name = match member.name.as_str() {
            _ if member.peer_ur_ls.contains(&new.peer_url()) => new.name.clone(),
            _ if is_replica(member) => continue,
            "" => format!("{:x}", member.id),
            name => name.to_owned(),
        };
        entries.extend(member.peer_ur_ls.iter().map(|url| (name.clone(), url.clone())));
    }
    entries.sort();
    entries
}

/// Adds the member's client URL to the administrator's context, instead of the `replaced` ones.
/// Returns lines for the report.
fn add_endpoint(
    dir: &ClusterDir,
    new: &MemberAddress,
    replaced: &[String],
    environment: &Environment,
) -> Result<Vec<String>, CommandError> {
    let Some(files) = ContextFiles::find(environment) else { return Ok(Vec::new()) };
    let (mut saved, url, mut report) = (files.load()?, new.client_url(), Vec::new());
    for (name, context) in &mut saved.contexts {
        if dir.is_own(context) && !context.endpoints.contains(&url) {
            let removed = context.endpoints.extract_if(.., |it| replaced.contains(it));
            report.extend(removed.map(|url| format!("Removed {url} from the context {name}.")));
            context.endpoints.push(url.clone());
            report.push(format!("Added {url} to the context {name}."));
        }
    }
    if !report.is_empty() {
        files.store(&saved)?;
    }
    Ok(report)
}
