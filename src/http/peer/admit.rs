//! Decides whether to handle the messages of a peer.

use hyper::HeaderMap;

use super::PeerApiContext;
use crate::{
    freshness::FreshnessState,
    types::Version,
    wire::{Hello, HelloError, hello::check_release},
};

/// Validates the handshake of a stream or a snapshot transfer, and records the sender.
pub(super) async fn accepted(
    api: &PeerApiContext,
    headers: &HeaderMap,
) -> Result<Hello, HelloError> {
    let hello = Hello::parse(|name| headers.get(name)?.to_str().ok())?;
    let (published, identity) = (&api.published, &api.published.identity);
    if expects_successor(api, &hello) {
        published.orphans.inviter.send_replace(hello.peer_urls);
        return Err(HelloError::Starting);
    }
    api.registry.check_history(&hello, headers, published).await?;
    if hello.cluster == identity.cluster_id && hello.to != identity.member_id && api.knows(hello.to)
    {
        published.obstacles.record_wrong_call();
    }
    hello.accept(identity.cluster_id, identity.member_id, api.standing(hello.from))?;
    // An outdated member is not recorded, so that it can still take its ID after an upgrade.
    let release = check_release(&hello.server_version);
    if let Some(peer) = published.peers.load().get(&hello.from) {
        peer.set_required_release(release.is_err().then_some(Version::OLDEST_PEER));
    }
    release?;
    api.registry.record(&hello, published).await?;
    if !api.knows(hello.from) {
        (api.contact)(hello.from, hello.peer_urls.clone());
    }
    let theirs = &hello.introduction;
    // An ID that no quorum knows may still be taken by another directory, so it is not bound yet.
    if !theirs.is_witnessed(hello.from, hello.to, published.state.load().membership()) {
        return Err(HelloError::NotWitnessed);
    }
    api.registry.record_roster(hello.from, &theirs.roster, published).await?;
    published.history.update_fingerprints(|own| own.merge(&theirs.fingerprints));
    published.set_store_limit(hello.from, hello.store_bytes_max);
    api.registry.record_memory(&hello, published).await;
    Ok(hello)
}

/// Whether this is a replica that is cut off, and the caller expects an unknown replica in its place.
fn expects_successor(api: &PeerApiContext, hello: &Hello) -> bool {
    let published = &api.published;
    hello.to != published.identity.member_id
        && !api.knows(hello.to)
        && published.state.load().membership().is_replica(hello.to)
        && published.is_replica()
        && published.freshness.state() == FreshnessState::CutOff
}
