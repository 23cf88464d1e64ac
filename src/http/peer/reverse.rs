//! Opens the streams of peers that respond to this member but cannot connect to it, because its
//! address has changed, a firewall is in the way, or they have no certificate yet.
//!
//! After the handshake, such a reverse stream is like any other: the peer sends, and this member
//! responds to its pings.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{PeerApiContext, admit::accepted, stream};
use crate::{
    actors::peer::dial::{Direction, dial},
    config::Url,
    storage::mvcc::Member,
    tls::Dialer,
    types::MemberId,
};

/// How often the streams are checked while one is missing, and how long a peer has to open its own.
const INTERVAL: Duration = Duration::from_millis(250);
/// How often they are checked otherwise, which finds the peers that have been added.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the member shuts down. With `requires_tls`, the messages of a peer that has a TLS URL
/// are accepted only if it presents a certificate. Must be called inside a `LocalSet`.
pub fn start(api: Arc<PeerApiContext>, dialer: Arc<Dialer>, requires_tls: bool) {
    actix::spawn(async move {
        let mut tasks: BTreeMap<MemberId, JoinHandle<()>> = BTreeMap::new();
        loop {
            let pause = async {
                if has_all_streams(&api).await
                    && timeout(IDLE_INTERVAL, api.streams.closed.notified()).await.is_err()
                {
                    return;
                }
                sleep(INTERVAL).await;
            };
            tokio::select! {
                () = pause => {}
                () = api.shutdown.triggered() => break,
            }
            tasks.retain(|_, task| !task.is_finished());
            let membership = Arc::clone(api.published.state.load().membership());
            for peer in membership.members() {
                if !tasks.contains_key(&peer.id) && is_needed(&api, peer.id).await {
                    let task =
                        open(Arc::clone(&api), Arc::clone(&dialer), peer.clone(), requires_tls);
                    tasks.insert(peer.id, actix::spawn(task));
                }
            }
        }
        tasks.values().for_each(JoinHandle::abort);
    });
}

/// Returns whether each peer has a stream to this member.
async fn has_all_streams(api: &PeerApiContext) -> bool {
    let open = api.streams.open.lock().await;
    api.published.peers.load().keys().all(|peer| open.contains_key(peer))
}

/// Returns whether a peer responds to this member, but has no stream to it.
async fn is_needed(api: &PeerApiContext, peer: MemberId) -> bool {
    let is_active =
        api.published.peers.load().get(&peer).is_some_and(|it| it.active_since().is_some());
    is_active && !api.streams.is_open(peer).await
}

/// Opens a reverse stream if the peer still needs one, and reads it until it ends.
async fn open(api: Arc<PeerApiContext>, dialer: Arc<Dialer>, peer: Member, requires_tls: bool) {
    // While a cluster switches to TLS, the remaining members can be heard only without it.
    let is_tls = |url: &String| Url::parse(url).is_ok_and(|url| url.scheme().is_tls());
    let requires_tls = requires_tls && peer.peer_urls.iter().any(is_tls);
    for url in &peer.peer_urls {
        sleep(INTERVAL).await;
        if !is_needed(&api, peer.id).await {
            return;
        }
        let is_recorded = api.registry.connected().await.contains(&peer.id);
        let direction = Direction::Reverse { is_recorded };
        let Ok((connected, headers)) =
            dial(&dialer, (peer.id, url), direction, &api.published).await
        else {
            continue;
        };
        if (connected.io.is_secure() || !requires_tls)
            && accepted(&api, &headers).await.is_ok_and(|hello| hello.from == peer.id)
            && is_needed(&api, peer.id).await
        {
            return stream::read(&api, (peer.id, None), connected.io, connected.read_already).await;
        }
    }
}
