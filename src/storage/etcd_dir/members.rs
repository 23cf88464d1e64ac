//! Tracks etcd's cluster membership. Until 3.5, etcd keeps the members in the v2 store, so every
//! successful membership change increments the store's index.

use std::collections::{BTreeMap, BTreeSet};

use super::messages::ConfChange;
use crate::{
    storage::{
        etcd_db::MemberJson,
        mvcc::{Member, Membership},
    },
    types::MemberId,
};

/// The subtree of the v2 store that holds the members and the cluster version.
pub(super) const ROOT: &str = "/0";

/// The types of [`ConfChange`].
const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// The members of the cluster.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Members {
    /// The members' attributes, by which etcd accepts or rejects a change.
    by_id: BTreeMap<MemberId, Member>,
    /// The learners in Raft's configuration; all other members vote. The attributes can disagree,
    /// because etcd clears `isLearner` when it updates the peer URLs.
    pub learners: BTreeSet<MemberId>,
    removed: BTreeSet<MemberId>,
    /// The cluster version: the lowest etcd version among the members.
    version: String,
    /// The number of learners beyond which etcd rejects another, if it is known.
    pub learners_max: Option<u64>,
}

impl Members {
    /// Starts from the members in a database.
    pub fn new(membership: &Membership) -> Members {
        let by_id = membership.members().iter().map(|member| (member.id, member.clone()));
        let removed = membership.removed().clone();
        let learners =
            membership.members().iter().filter(|it| it.learner).map(|it| it.id).collect();
        Members { by_id: by_id.collect(), learners, removed, ..Members::default() }
    }

    /// Returns the current members.
    pub fn membership(&self) -> Membership {
        let members = self.by_id.values().cloned();
        let members = members.map(|it| Member { learner: self.learners.contains(&it.id), ..it });
        Membership::restore(members.collect(), self.removed.clone())
    }

    /// Returns the IDs of the current voters.
    pub fn voters(&self) -> BTreeSet<MemberId> {
        self.by_id.keys().filter(|id| !self.learners.contains(id)).copied().collect()
    }

    /// Loads a file from the store whose path is below [`ROOT`].
    pub fn load(&mut self, path: &str, value: &str) -> Result<(), serde_json::Error> {
        let parts: Vec<&str> = path.split('/').skip(2).collect();
        match parts[..] {
            ["version"] => value.clone_into(&mut self.version),
            ["members", id, file @ ("raftAttributes" | "attributes")] => {
                let Some(id) = parse_id(id) else { return Ok(()) };
                let read = serde_json::from_str::<MemberJson>(value)?.into_member(id);
                let member = self.by_id.entry(id).or_insert_with(|| read.clone());
                if file == "attributes" {
                    (member.name, member.client_urls) = (read.name, read.client_urls);
                } else {
                    (member.peer_urls, member.learner) = (read.peer_urls, read.learner);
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
        if change.kind == REMOVE {
            if self.by_id.remove(&id).is_none() {
                return Ok(0);
            }
            // One change deletes the member, and another records its ID as removed.
            self.removed.insert(id);
            self.learners.remove(&id);
            return Ok(2);
        }
        let json: MemberJson = serde_json::from_slice(&change.context)?;
        let (is_promotion, new) = (json.is_promote, json.into_member(id));
        let mut others = self.by_id.values().filter(|other| other.id != id);
        let has_free_urls =
            others.all(|other| !other.peer_urls.iter().any(|url| new.peer_urls.contains(url)));
        let learners = self.by_id.values().filter(|member| member.learner).count() as u64;
        let has_room = !new.learner || self.learners_max.is_none_or(|max| learners < max);
        match (change.kind, self.by_id.get_mut(&id)) {
            _ if self.removed.contains(&id) => return Ok(0),
            (ADD | ADD_LEARNER, Some(known)) if is_promotion && known.learner => {
                known.learner = false;
                self.learners.remove(&id);
            }
            (ADD | ADD_LEARNER, None) if !is_promotion && has_free_urls && has_room => {
                self.learners.extend(new.learner.then_some(id));
                self.by_id.insert(id, new);
            }
            (UPDATE, Some(known)) if has_free_urls => {
                (known.peer_urls, known.learner) = (new.peer_urls, new.learner);
            }
            _ => return Ok(0),
        }
        Ok(1)
    }

    /// Sets a member's name and client URLs. Returns the index increment.
    pub fn publish(&mut self, id: MemberId, name: String, client_urls: Vec<String>) -> u64 {
        let Some(member) = self.by_id.get_mut(&id) else { return 0 };
        (member.name, member.client_urls) = (name, client_urls);
        1
    }

    /// Applies a request whose path is below [`ROOT`]. Returns the index increment.
    pub fn set(&mut self, path: &str, value: &str) -> u64 {
        let parts: Vec<&str> = path.split('/').skip(2).collect();
        match parts[..] {
            ["members", id, "attributes"] => parse_id(id).map_or(0, |id| {
                let read = serde_json::from_str::<MemberJson>(value).unwrap_or_default();
                let Member { name, client_urls, .. } = read.into_member(id);
                self.publish(id, name, client_urls)
            }),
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
            (ADD, 0xe, r#"{"peerURLs":["http://e"],"isPromote":true}"#, 0), // not a learner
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
