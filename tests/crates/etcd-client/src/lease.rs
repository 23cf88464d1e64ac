//! Tests leases.

use etcd_client::{
    Client, EventType, LeaseGrantOptions, LeaseTimeToLiveOptions, PutOptions, WatchOptions,
};

use crate::{Outcome, TIMEOUT, check_eq, error_text};

pub async fn grant_and_revoke(client: &mut Client) -> Outcome {
    let granted = client.lease_grant(60, Some(LeaseGrantOptions::new().with_id(1234))).await?;
    check_eq!((granted.id(), granted.ttl(), granted.error()), (1234, 60, ""));
    check_eq!(
        error_text(client.lease_grant(60, Some(LeaseGrantOptions::new().with_id(1234))).await),
        "FailedPrecondition: etcdserver: lease already exists"
    );
    let attach = || Some(PutOptions::new().with_lease(1234));
    client.put("l/a", "1", attach()).await?;
    client.put("l/b", "2", attach()).await?;
    let info =
        client.lease_time_to_live(1234, Some(LeaseTimeToLiveOptions::new().with_keys())).await?;
    check_eq!((info.granted_ttl(), info.ttl() > 50, info.keys().len()), (60, true, 2));
    check_eq!(client.leases().await?.leases().iter().any(|lease| lease.id() == 1234), true);
    client.lease_revoke(1234).await?;
    check_eq!(client.get("l/a", None).await?.count(), 0);
    let after_revoke = client.lease_time_to_live(1234, None).await?;
    check_eq!((after_revoke.id(), after_revoke.ttl()), (1234, -1));
    let not_found = "NotFound: etcdserver: requested lease not found";
    check_eq!(error_text(client.lease_revoke(1234).await), not_found);
    check_eq!(error_text(client.put("l/a", "1", attach()).await), not_found);
    check_eq!(client.lease_grant(1, None).await?.ttl(), 2); // the minimum TTL
    Ok(())
}

pub async fn keep_alive(client: &mut Client) -> Outcome {
    let id = client.lease_grant(30, None).await?.id();
    let (mut requests, mut stream) = client.lease_keep_alive(id).await?;
    for _ in 0..3 {
        requests.keep_alive().await?;
        let response =
            tokio::time::timeout(TIMEOUT, stream.message()).await??.ok_or("no response")?;
        check_eq!((response.id(), response.ttl()), (id, 30));
    }
    client.lease_revoke(id).await?;
    Ok(())
}

pub async fn expiration(client: &mut Client) -> Outcome {
    let id = client.lease_grant(2, None).await?.id();
    client.put("e/a", "1", Some(PutOptions::new().with_lease(id))).await?;
    client.put("e/b", "1", Some(PutOptions::new().with_lease(id))).await?;
    let mut stream = client.watch("e/", Some(WatchOptions::new().with_prefix())).await?;
    let mut next = async || tokio::time::timeout(TIMEOUT, stream.message()).await;
    check_eq!(next().await??.ok_or("no response")?.created(), true);
    let response = next().await??.ok_or("no response")?;
    let kinds: Vec<EventType> =
        response.events().iter().map(etcd_client::Event::event_type).collect();
    check_eq!(kinds, [EventType::Delete, EventType::Delete]);
    Ok(())
}
