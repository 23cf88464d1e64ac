//! `callboard backup now`: asks the leader to take a full backup.

use callboard_client::{
    context::Context,
    error::CommandError,
    output::responses::Confirmation,
    rpc::api::{callboardpb::StoreCopyRequest, etcdserverpb::StatusRequest},
};

use crate::cluster::members;

/// Runs the command.
pub async fn run(context: &Context) -> Result<(), CommandError> {
    let client = context.client().await?;
    let timeout = context.global.command_timeout();
    // The leader may not be among the configured endpoints.
    let mut endpoints = client.endpoints().to_vec();
    endpoints.extend(members::endpoints(context, true).await?);
    for endpoint in &endpoints {
        let Ok(status) = client.call_endpoint(endpoint, StatusRequest {}, timeout).await else {
            continue;
        };
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            let request = StoreCopyRequest {};
            let response = client.call_endpoint(endpoint, request, FULL_BACKUP_TIMEOUT).await?;
            let message = format!("stored {}", response.name);
            return context.print(&Confirmation { message, header: None, response });
        }
    }
    let error = CommandError::failure("cannot reach the leader");
    Err(error.with_hint("`callboard status` shows which members are reachable"))
}

/// A large backup can take a long time.
const FULL_BACKUP_TIMEOUT: std::time::Duration = std::time::Duration::from_hours(6);
