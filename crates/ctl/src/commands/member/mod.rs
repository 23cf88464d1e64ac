//! `callboard member`: manages cluster membership.

mod learner_limit;
mod replace;
mod saved_endpoints;

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{exactly, is_serializable, reject_extra},
    output::{
        Report, Table, Text, TextColor,
        responses::{Confirmation, header_fields},
        to_json,
    },
    rpc::api::etcdserverpb::{
        Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
    },
    rpc::{RpcError, api::callboardpb::AddReplicaRequest, server_error::ServerErrorKind},
    settings::Format,
};
use callboard_common::quoting::go_quoted;
use prost::Message as _;
use tonic::Code;

use self::saved_endpoints::MemberChange;
use crate::cluster::members;

/// List, add, remove and replace members
#[derive(clap::Args, Debug)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: MemberCommand,
}

#[derive(clap::Subcommand, Debug)]
enum MemberCommand {
    /// List all members
    #[command(after_help = "Examples:\n  callboard member list")]
    List {
        /// Linearizable (l), or serializable (s), which works without a quorum but may be stale
        #[arg(long, value_name = "l|s", default_value = "l")]
        consistency: String,
        #[arg(hide = true)]
        args: Vec<String>,
    },
    /// Add a member to the cluster. Run this before starting the member
    #[command(after_help = "Examples:
  callboard member add n4 --learner --peer-urls=http://10.0.0.4:2380
  callboard member add r1 --replica --peer-urls=http://10.1.0.1:2380")]
    Add {
        #[arg(value_name = "NAME")]
        args: Vec<String>,
        /// The new member's peer URLs
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
        /// Add the member as a non-voting learner
        #[arg(long)]
        learner: bool,
        /// Add the member as a replica, which serves clients and never votes
        #[arg(long, conflicts_with = "learner")]
        replica: bool,
    },
    /// Remove a member. It cannot rejoin with its existing data
    #[command(after_help = "Examples:\n  callboard member remove n4")]
    Remove {
        /// The member ID or name
        #[arg(value_name = "MEMBER")]
        args: Vec<String>,
    },
    /// Update a member's peer URLs
    #[command(after_help = "Examples:
  callboard member update n4 --peer-urls=https://10.0.0.4:2380")]
    Update {
        /// The member ID or name
        #[arg(value_name = "MEMBER")]
        args: Vec<String>,
        /// The member's new peer URLs
        #[arg(long, value_name = "URLS", default_value = "", hide_default_value = true)]
        peer_urls: String,
    },
    /// Promote a learner to a voting member
    #[command(after_help = "Examples:\n  callboard member promote n4")]
    Promote {
        /// The member ID or name
        #[arg(value_name = "MEMBER")]
        args: Vec<String>,
    },
    Replace(replace::ReplaceArgs),
}

pub async fn run(context: &Context, args: MemberArgs) -> Result<(), CommandError> {
    match args.command {
        MemberCommand::List { consistency, args } => {
            reject_extra(context.program, &args, "this command always lists all members")?;
            let linearizable = !is_serializable(&consistency)?;
            let response = context.call(MemberListRequest { linearizable }).await?;
            context.print(&MemberList { response, is_hex: context.output.is_hex })
        }
        MemberCommand::Add { args, peer_urls, learner, replica } => {
            add(context, args, &peer_urls, learner, replica).await
        }
        MemberCommand::Remove { args } => remove(context, id(context, args).await?).await,
        MemberCommand::Update { args, peer_urls } => {
            let id = id(context, args).await?;
            let peer_ur_ls = members::parse_peer_urls(&peer_urls)?;
            let response = context.call(MemberUpdateRequest { id, peer_ur_ls }).await?;
            confirm(context, id, "updated in", response.header, response)
        }
        MemberCommand::Promote { args } => {
            let id = id(context, args).await?;
            let response = context.call(MemberPromoteRequest { id }).await?;
            confirm(context, id, "promoted in", response.header, response)
        }
        MemberCommand::Replace(args) => replace::run(context, args).await,
    }
}

async fn id(context: &Context, args: Vec<String>) -> Result<u64, CommandError> {
    let [member] = exactly(args, "member ID is not provided")?;
    let message = |error| format!("bad member ID arg ({error}), expecting ID in Hex");
    members::find_id(context, &member, message).await
}

fn confirm<R: prost::Message + serde::Serialize>(
    context: &Context,
    id: u64,
    change: &str,
    header: Option<callboard_client::rpc::api::etcdserverpb::ResponseHeader>,
    response: R,
) -> Result<(), CommandError> {
    let cluster = header.map_or(0, |header| header.cluster_id);
    let message = format!("Member {id:16x} {change} cluster {cluster:16x}");
    context.print(&Confirmation { message, header: None, response })
}

async fn remove(context: &Context, id: u64) -> Result<(), CommandError> {
    let members = match context.global.context {
        Some(_) => context.call(MemberListRequest { linearizable: false }).await?.members,
        None => Vec::new(),
    };
    let response = context.call(MemberRemoveRequest { id }).await.map_err(|error| {
        if error.server_error != Some(ServerErrorKind::UnhealthyCluster) {
            return error;
        }
        error.with_hint("a quorum of the other members must have been connected for five seconds")
    })?;
    let printed = confirm(context, id, "removed from", response.header, response);
    let removed = members.iter().find(|member| member.id == id);
    let is_from_setup = saved_endpoints::is_from_setup(context, &members);
    MemberChange { members: &members, removed, added: None }.update_context(context);
    if let Some(member) = removed.filter(|_| is_from_setup) {
        // A member has no name until it starts.
        let name = if member.name.is_empty() { "NAME" } else { &member.name };
        let role = if members::is_replica(member) { " --replica" } else { "" };
        let flag = saved_endpoints::context_flag(context);
        context.note(format_args!(
            "`callboard setup revoke {name}{flag}` retires the host, or \
             `callboard setup member {name}=HOST{role}{flag}` replaces it"
        ));
    }
    printed
}

async fn add(
    context: &Context,
    args: Vec<String>,
    peer_urls: &str,
    is_learner: bool,
    is_replica: bool,
) -> Result<(), CommandError> {
    let name = match &args[..] {
        [] => return Err(CommandError::arguments("member name not provided")),
        [name] => name,
        args => {
            let urls = args.iter().filter(|arg| arg.to_lowercase().starts_with("http"));
            let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
            let message = format!("too many arguments{}", hints.collect::<String>());
            return Err(CommandError::arguments(message));
        }
    };
    let peer_ur_ls = members::parse_peer_urls(peer_urls)?;
    let urls = peer_ur_ls.join(",");
    let response = if is_replica {
        add_replica(context, peer_ur_ls).await?
    } else {
        context.call(MemberAddRequest { peer_ur_ls, is_learner }).await?
    };
    let id = response.member.as_ref().map_or(0, |member| member.id);
    let cluster = members::initial_cluster(&response.members, id, name);
    confirm(context, id, "added to", response.header, response)?;
    if context.output.format != Format::Simple {
        return Ok(());
    }
    let mut text = context.output.text();
    _ = writeln!(text);
    for (variable, value) in [
        ("ETCD_NAME", name.as_str()),
        ("ETCD_INITIAL_CLUSTER", &cluster),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", &urls),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
    ] {
        _ = writeln!(text, "{variable}={}", go_quoted(value.as_bytes()));
    }
    context.output.write(&text.into_bytes())
}

/// Sends `AddReplica`, which etcd lacks.
pub(crate) async fn add_replica(
    context: &Context,
    peer_urls: Vec<String>,
) -> Result<MemberAddResponse, CommandError> {
    let (client, timeout) = (context.client().await?, context.global.command_timeout());
    client.call(AddReplicaRequest { peer_urls }, timeout).await.map_err(|error| match error {
        RpcError::Rejected { code: Code::Unimplemented, .. } => {
            CommandError::failure("this server does not support replicas")
        }
        error => error.into(),
    })
}

fn rows(members: &[Member]) -> impl Iterator<Item = Vec<String>> {
    members.iter().map(|member| {
        vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_ur_ls.join(","),
            member.client_ur_ls.join(","),
            member.is_learner.to_string(),
        ]
    })
}

/// The members, and whether JSON output should also use hexadecimal IDs.
struct MemberList {
    response: MemberListResponse,
    is_hex: bool,
}

impl Report for MemberList {
    fn simple(&self, text: &mut Text) {
        for row in rows(&self.response.members) {
            text.label(row.join(", ") + "\n");
        }
    }

    fn terminal(&self, text: &mut Text) {
        if let Some(table) = self.table() {
            text.table(&table, |heading, content| match (heading, content) {
                ("Status", "unstarted") | ("Is Learner", "true") => Some(TextColor::Yellow),
                _ => None,
            });
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        header_fields(text, self.response.header.as_ref());
        for member in &self.response.members {
            text.field("ID", member.id);
            text.quoted_field("Name", member.name.as_bytes());
            for url in &member.peer_ur_ls {
                text.quoted_field("PeerURL", url.as_bytes());
            }
            for url in &member.client_ur_ls {
                text.quoted_field("ClientURL", url.as_bytes());
            }
            text.field("IsLearner", member.is_learner);
            _ = writeln!(text);
        }
        Some(())
    }

    fn table(&self) -> Option<Table> {
        let headings = ["ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner"];
        let rows = rows(&self.response.members).collect();
        Some(Table { headings: headings.map(str::to_owned).into(), rows })
    }

    fn json(&self) -> Option<String> {
        if self.is_hex { hex_json(&self.response) } else { to_json(&self.response) }
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// Returns the document that etcdctl prints with `--hex`: IDs are hexadecimal strings, and one
/// field name is capitalized differently.
fn hex_json(response: &MemberListResponse) -> Option<String> {
    let header = response.header.unwrap_or_default();
    let list = |urls: &[String]| {
        if urls.is_empty() { Some("null".to_owned()) } else { to_json(&urls) }
    };
    let mut json = format!(
        r#"{{"header":{{"cluster_id":"{:x}","member_id":"{:x}","raft_term":{:x}}}"#,
        header.cluster_id, header.member_id, header.raft_term
    );
    for (index, member) in response.members.iter().enumerate() {
        json.push_str(if index == 0 { r#","members":["# } else { "," });
        _ = write!(
            json,
            r#"{{"ID":"{:x}","name":{},"peerURLs":{},"clientURLS":{}}}"#,
            member.id,
            to_json(&member.name)?,
            list(&member.peer_ur_ls)?,
            list(&member.client_ur_ls)?,
        );
    }
    json.push_str(if response.members.is_empty() { "}" } else { "]}" });
    Some(json)
}
