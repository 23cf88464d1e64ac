//! Tracks etcd's cluster membership as far as it affects the index: etcd keeps the members in the
//! v2 store, so every successful membership change increments the index.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::messages::ConfChange;
use crate::types::MemberId;

/// The subtree of the v2 store that holds the members and the cluster version.
pub(super) const ROOT: &str = "/0";

/// The types of [`ConfChange`].
const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// A member's JSON, as it appears in the store and in configuration changes.
#[derive(Clone, Debug, Default, Deserialize, PartialEq)]
#[serde(default)]
struct Member {
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    /// Only in a configuration change: promotes a learner to a voter.
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

/// The members of the cluster.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Members {
    by_id: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// The cluster version: the lowest etcd version among the members.
    version: String,
}

impl Members {
    /// Loads a file from the store whose path is below [`ROOT`].
    pub fn load(&mut self, path: &str, value: &str) -> Result<(), serde_json::Error> {
        let parts: Vec<&str> = path.split('/').skip(2).collect();
        match parts[..] {
            ["version"] => value.clone_into(&mut self.version),
            ["members", id, "raftAttributes"] => {
                if let Some(id) = parse_id(id) {
                    self.by_id.insert(id, serde_json::from_str(value)?);
                }
            }
            ["removed_members", id] => self.removed.extend(parse_id(id)),
            _ => {}
        }
        Ok(())
    }

    /// Applies a membership change. Returns the index increment, which is 0 if etcd rejects the
    /// change.
    pub fn change(&mut self, change: &ConfChange) -> Result<u64, serde_json::Error> {
        let id = MemberId(change.member);
        let exists = self.by_id.contains_key(&id);
        if change.kind == REMOVE {
            if exists {
                self.by_id.remove(&id);
                self.removed.insert(id);
            }
            // One change deletes the member, and another records its ID as removed.
            return Ok(if exists { 2 } else { 0 });
        }
        let member: Member = serde_json::from_slice(&change.context)?;
        let is_new = match change.kind {
            ADD | ADD_LEARNER => !member.is_promotion,
            UPDATE => false,
            _ => return Ok(0),
        };
        let has_free_urls = self.by_id.iter().all(|(&other, known)| {
            let urls = known.peer_urls.iter().flatten();
            other == id
                || !urls
                    .into_iter()
                    .any(|url| member.peer_urls.iter().flatten().any(|new| new == url))
        });
        if exists == is_new || self.removed.contains(&id) || !(has_free_urls || member.is_promotion)
        {
            return Ok(0);
        }
        self.by_id.insert(id, member);
        Ok(1)
    }

    /// Returns the index increment when a member publishes its name and client URLs.
    pub fn publish(&self, id: MemberId) -> u64 {
        u64::from(self.by_id.contains_key(&id))
    }

    /// Applies a request whose path is below [`ROOT`]. Returns the index increment.
    pub fn set(&mut self, path: &str, value: &str) -> u64 {
        let parts: Vec<&str> = path.split('/').skip(2).collect();
        match parts[..] {
            ["members", id, "attributes"] => parse_id(id).map_or(0, |id| self.publish(id)),
            ["version"] => {
                value.clone_into(&mut self.version);
                1
            }
            _ => 1,
        }
    }

    /// Returns whether `id` is a member.
    pub fn contains(&self, id: MemberId) -> bool {
        self.by_id.contains_key(&id)
    }

    /// Returns whether the cluster runs etcd 3.5, which cannot update directories.
    pub fn rejects_directory_updates(&self) -> bool {
        self.version.starts_with("3.5.")
    }
}

fn parse_id(text: &str) -> Option<MemberId> {
    u64::from_str_radix(text, 16).ok().map(MemberId)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(kind: i32, member: u64, context: &str) -> ConfChange {
        ConfChange { kind, member, context: context.to_owned().into() }
    }

    #[test]
    fn only_successful_changes_increment_the_index() {
        let mut members = Members::default();
        members.load("/0/members/a/raftAttributes", r#"{"peerURLs":["http://a"]}"#).unwrap();
        members.load("/0/members/a/attributes", r#"{"name":"a"}"#).unwrap();
        members.load("/0/removed_members/b", "").unwrap();
        members.load("/0/version", "3.5.0").unwrap();
        assert!(members.rejects_directory_updates());
        for (kind, id, context, expected) in [
            (ADD, 0xc, r#"{"peerURLs":["http://a"]}"#, 0), // the URL is taken
            (ADD, 0xb, r#"{"peerURLs":["http://b"]}"#, 0), // the id was removed
            (ADD, 0xc, r#"{"peerURLs":["http://c"],"name":""}"#, 1),
            (ADD, 0xc, r#"{"peerURLs":["http://d"]}"#, 0), // the id exists
            (UPDATE, 0xc, r#"{"peerURLs":["http://d"]}"#, 1),
            (UPDATE, 0xd, r#"{"peerURLs":["http://e"]}"#, 0), // no such member
            (ADD_LEARNER, 0xe, r#"{"peerURLs":["http://e"],"isLearner":true}"#, 1),
            (ADD, 0xe, r#"{"peerURLs":["http://e"],"isPromote":true}"#, 1),
            (REMOVE, 0xc, "", 2),
            (REMOVE, 0xc, "", 0),
        ] {
            let increment = members.change(&change(kind, id, context)).unwrap();
            assert_eq!(increment, expected, "{kind} {id:x} {context}");
        }
        assert_eq!(members.set("/0/members/a/attributes", "{}"), 1);
        assert_eq!(members.set("/0/members/c/attributes", "{}"), 0);
        assert!(members.contains(MemberId(0xa)) && !members.contains(MemberId(0xc)));
    }
}
