//! Tests locks and elections.

use etcd_client::{Client, LockOptions, ProclaimOptions, ResignOptions};

use crate::{Outcome, TIMEOUT, check_eq, error_text};

pub async fn lock(client: &mut Client) -> Outcome {
    let lease = client.lease_grant(60, None).await?.id();
    let first = client.lock("lock", Some(LockOptions::new().with_lease(lease))).await?;
    check_eq!(first.key(), format!("lock/{lease:x}").as_bytes());
    let mut other = client.clone();
    let waiting = tokio::spawn(async move { other.lock("lock", None).await });
    // Wait until the other client has queued its key behind ours.
    let both_keys_exist = async {
        let options = || Some(etcd_client::GetOptions::new().with_prefix());
        while client.get("lock/", options()).await?.count() < 2 {
            tokio::task::yield_now().await;
        }
        Ok::<(), etcd_client::Error>(())
    };
    tokio::time::timeout(TIMEOUT, both_keys_exist).await??;
    check_eq!(waiting.is_finished(), false);
    client.unlock(first.key()).await?;
    let second = tokio::time::timeout(TIMEOUT, waiting).await???;
    client.unlock(second.key()).await?;
    client.lease_revoke(lease).await?;
    Ok(())
}

pub async fn election(client: &mut Client) -> Outcome {
    let lease = client.lease_grant(60, None).await?.id();
    let won = client.campaign("election", "one", lease).await?;
    let leader = won.leader().ok_or("no leader")?.clone();
    check_eq!((leader.name(), leader.lease()), (&b"election"[..], lease));
    let mut observed = client.observe("election").await?;
    let update = tokio::time::timeout(TIMEOUT, observed.message()).await??.ok_or("no response")?;
    check_eq!(update.kv().map(|kv| kv.value().to_vec()), Some(b"one".to_vec()));
    let options = ProclaimOptions::new().with_leader(leader.clone());
    client.proclaim("two", Some(options)).await?;
    let update = tokio::time::timeout(TIMEOUT, observed.message()).await??.ok_or("no response")?;
    check_eq!(update.kv().map(|kv| kv.value().to_vec()), Some(b"two".to_vec()));
    check_eq!(
        client.leader("election").await?.kv().map(|kv| kv.value().to_vec()),
        Some(b"two".to_vec())
    );
    client.resign(Some(ResignOptions::new().with_leader(leader))).await?;
    check_eq!(error_text(client.leader("election").await), "Unknown: election: no leader");
    client.lease_revoke(lease).await?;
    Ok(())
}
