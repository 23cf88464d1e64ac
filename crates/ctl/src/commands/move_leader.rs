//! `callboard move-leader`: transfers leadership to another member.

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::exactly,
    output::responses::Confirmation,
    rpc::api::etcdserverpb::{MoveLeaderRequest, StatusRequest},
    settings::Program,
};

use crate::cluster::members;

/// Transfer leadership to another member
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  callboard move-leader n2")]
pub struct MoveLeaderArgs {
    /// The ID or name of the new leader
    #[arg(value_name = "MEMBER")]
    args: Vec<String>,
}

pub async fn run(context: &Context, args: MoveLeaderArgs) -> Result<(), CommandError> {
    let [member] = exactly(args.args, "move-leader command needs 1 argument")?;
    let target_id = members::find_id(context, &member, |error| error).await?;
    let client = context.client().await?;
    let timeout = context.global.command_timeout();
    let mut endpoints = client.endpoints().to_vec();
    if context.program == Program::Callboard {
        // The leader may not be among the configured endpoints.
        endpoints.extend(members::endpoints(context, true).await?);
    }
    for endpoint in &endpoints {
        let status = match context.program {
            Program::Callboard => client.call_endpoint(endpoint, StatusRequest {}, timeout).await,
            _ => {
                client
                    .with_endpoints(vec![endpoint.to_owned()])
                    .call(StatusRequest {}, timeout)
                    .await
            }
        };
        let status = match status {
            Err(_) if context.program == Program::Callboard => continue,
            status => status?,
        };
        let id = status.header.map_or(0, |header| header.member_id);
        if status.leader == id {
            let request = MoveLeaderRequest { target_id };
            let response = client.call_endpoint(endpoint, request, timeout).await?;
            let message = format!("Leadership transferred from {id:x} to {target_id:x}");
            return context.print(&Confirmation { message, header: None, response });
        }
    }
    let message = format!("no leader endpoint given at [{}]", client.endpoints().join(" "));
    let error = CommandError::arguments(message);
    Err(error.with_hint("`callboard endpoint status --cluster` shows which members respond"))
}
