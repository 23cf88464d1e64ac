//! Calls the RPCs that etcd lacks.

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{RpcError, api::Rpc},
};

/// Returns `None` if the server or a proxy does not offer the RPC.
pub async fn call_extension<R: Rpc>(
    context: &Context,
    request: R,
) -> Result<Option<R::Response>, CommandError> {
    match context.client().await?.call(request, context.global.command_timeout()).await {
        Err(error @ RpcError::Rejected { .. })
            if error.is_permanent() && error.server_error().is_none() =>
        {
            Ok(None)
        }
        response => Ok(Some(response?)),
    }
}
