//! `callboard services drain` and `resume`: write and delete the keys of drains.

use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    rpc::api::etcdserverpb::{DeleteRangeRequest, PutRequest},
};
use callboard_common::services::{self, Drain, Instance};

use super::{drain_folders, read, read_drains};
use crate::keys::transactions::read_keys;

/// Drains an instance or a host. Without `force`, it must be registered, which catches typing errors.
pub async fn drain(
    context: &Context,
    prefix: &str,
    drain: &Drain,
    force: bool,
) -> Result<(), CommandError> {
    let subject = describe(drain);
    if !force && hosts_of(context, prefix, drain).await?.is_empty() {
        let error = CommandError::failure(format!("no registered instance matches {subject}"));
        return Err(error.with_hint("--force drains it anyway, for when it registers"));
    }
    context.call(PutRequest { key: drain.key(prefix).into(), ..PutRequest::default() }).await?;
    context.note(format_args!("drained {subject}"));
    Ok(())
}

/// Removes a drain. Fails if an instance remains drained through its host.
pub async fn resume(context: &Context, prefix: &str, drain: &Drain) -> Result<(), CommandError> {
    let subject = describe(drain);
    let mut keys = vec![Bytes::from(drain.key(prefix))];
    if let Drain::Host(_) = drain {
        // The key may spell the host differently.
        let [_, hosts] = drain_folders(prefix, None);
        let found = read(context, &hosts).await?.0.into_iter().map(|found| found.key);
        keys = found
            .filter(|key| {
                Drain::parse(&key[prefix.len()..]).is_some_and(|it| it.as_ref() == Ok(drain))
            })
            .collect();
    }
    let mut deleted = 0;
    for key in keys {
        deleted += context.call(DeleteRangeRequest { key, ..Default::default() }).await?.deleted;
    }
    if let Drain::Instance { service, id } = drain
        && let [host] = &hosts_of(context, prefix, drain).await?[..]
        && read_drains(context, prefix, Some(service))
            .await?
            .keys_for(service, id, host)
            .next()
            .is_some()
    {
        let error = CommandError::failure(format!("{subject} is still drained through its host"));
        let command = context.command_line(&format!("services resume --host {host}"));
        return Err(error.with_hint(format!("to resume the host: {command}")));
    }
    if deleted == 0 {
        context.note(format_args!("{subject} was not drained"));
    } else {
        context.note(format_args!("resumed {subject}"));
    }
    Ok(())
}

/// Returns the host of each registered instance to which a drain applies.
async fn hosts_of(
    context: &Context,
    prefix: &str,
    drain: &Drain,
) -> Result<Vec<String>, CommandError> {
    let keys = match drain {
        Drain::Instance { service, id } => {
            let key = Bytes::from(services::instance_key(prefix, service, id));
            read_keys(context, [key], 0).await?.into_iter().flatten().collect()
        }
        Drain::Host(_) => read(context, &prefix.to_owned().into()).await?.0,
    };
    let hosts = keys.iter().filter_map(|found| Some(Instance::parse(&found.value).ok()?.host));
    Ok(hosts.filter(|host| !matches!(drain, Drain::Host(drained) if drained != host)).collect())
}

fn describe(drain: &Drain) -> String {
    match drain {
        Drain::Instance { service, id } => shown(format!("{service}/{id}").as_bytes()),
        Drain::Host(host) => format!("host {host}"),
    }
}
