//! Exposes the bootstrap response parsers for fuzzing.

use hickory_resolver::proto::op::Message;

use super::{discovery::entries_to_members, dns, remote, v2_discovery, v3_discovery};
use crate::wire::{
    rejoin::{RejoinRequest, RejoinResponse},
    report::PeerReport,
};

/// Parses another member's report, its rejoin request or response, or its `/members` response and
/// cluster ID header. Returns whether it is valid.
pub fn members(id: Option<&str>, body: &[u8]) -> bool {
    serde_json::from_slice::<PeerReport>(body).is_ok()
        || serde_json::from_slice::<RejoinRequest>(body).is_ok()
        || serde_json::from_slice::<RejoinResponse>(body).is_ok()
        || remote::parse_members(id, body).is_ok()
}

/// Parses the directory of a token on a v2 server. Returns whether it is valid.
pub fn v2_token(status: u16, body: &[u8], size: usize) -> bool {
    let token = v2_discovery::Token::new("http://a:1/token", None);
    let Ok(entries) = token.entries(status, body, size) else { return false };
    let entries: Vec<String> = entries.into_iter().map(|(_, value)| value).collect();
    entries_to_members(&entries, "token").is_ok()
}

/// Parses the keys of a token on a v3 server. Returns whether they are valid.
pub fn v3_token(body: &[u8], size: usize) -> bool {
    let Ok(response) = serde_json::from_slice(body) else { return false };
    let entries = v3_discovery::entries(&response, size);
    let entries: Vec<String> = entries.into_iter().map(|(_, _, value)| value).collect();
    entries_to_members(&entries, "token").is_ok()
}

/// Parses a DNS response packet. Returns the number of members it lists.
pub fn dns_answer(packet: &[u8]) -> usize {
    let Ok(message) = Message::from_vec(packet) else { return 0 };
    let targets = dns::targets(&message.answers);
    targets.iter().filter(|(host, port)| dns::member_url("https", host, *port).is_some()).count()
}
