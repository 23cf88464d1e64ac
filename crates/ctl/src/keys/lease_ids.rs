//! Resolves lease IDs. The CLI prints them in hexadecimal; `/kv` and JSON output use decimal.

use callboard_client::{
    context::Context,
    error::CommandError,
    input::arguments::{parse_decimal_lease_id, parse_lease_id},
    rpc::api::etcdserverpb::LeaseTimeToLiveRequest,
};

/// Returns the lease that `text` names. If it is valid in both notations, it is hexadecimal, unless
/// only the decimal reading is an existing lease. As `etcdctl`, it is always hexadecimal.
pub async fn resolve_lease_id(
    context: &Context,
    name: &str,
    text: &str,
) -> Result<i64, CommandError> {
    let accepts_decimal = !context.global.is_etcdctl;
    let id = parse_lease_id(name, text, accepts_decimal)?;
    let decimal = parse_decimal_lease_id(text).filter(|&decimal| accepts_decimal && decimal != id);
    if let Some(decimal) = decimal
        && !exists(context, id).await?
        && exists(context, decimal).await?
    {
        context.note(format_args!("reading {decimal} as the decimal ID of lease {decimal:016x}"));
        return Ok(decimal);
    }
    Ok(id)
}

async fn exists(context: &Context, id: i64) -> Result<bool, CommandError> {
    Ok(context.call(LeaseTimeToLiveRequest { id, keys: false }).await?.granted_ttl > 0)
}
