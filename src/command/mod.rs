//! The commands carried by Raft entries. Each is wrapped in a [`Proposal`], together with the
//! proposing member's ID and timestamp.
//!
//! The state machine never reads a clock or generates IDs. The proposer supplies all such values,
//! so that every member computes the same state from the same bytes. Commands are encoded as
//! MessagePack (see docs/internals/on-disk-format.md).

mod hashes;
mod key_range;
mod kind;
pub(crate) mod msgpack;
mod tracking;
mod trial;
mod v2_auth;
mod v3;
mod versions;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::msgpack::FastMsgpackReader;
use crate::types::{Index, LeaseId, MemberId, Revision, UnixNanos};

pub use hashes::{PasswordHash, TokenHash};
pub use key_range::{KeyRange, prefix_range_end};
pub use tracking::TrackingChange;
pub use trial::{TrialChange, TrialCommand, TrialOp, TrialWrite};
pub use v2_auth::{V2AuthChange, V2Permissions, V2RolePut, V2UserPut};
pub use v3::{
    AuthChange, AuthInfo, CompareResult, CompareTarget, Permission, SortOrder, SortTarget,
    V3Command, V3Compare, V3DeleteRange, V3Op, V3Put, V3Range, V3RequestOp, V3Txn,
};
pub use versions::{UnsupportedCommand, required_version, version_to_check};

/// Identifies a proposal among those of the same proposer. The outcome is returned to the caller
/// waiting on this ID.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct ProposalId(pub u64);

impl ProposalId {
    /// The number of low ID bits that count proposals since startup. The remaining bits identify
    /// the boot.
    const COUNT_BITS: u32 = 44;

    /// Returns the first ID after startup. `boot` distinguishes this boot from the member's earlier
    /// ones; only its low 20 bits are used.
    pub fn first_of(boot: u64) -> ProposalId {
        ProposalId((boot << Self::COUNT_BITS) | 1)
    }

    /// Returns the number that identifies the proposer's boot.
    pub fn boot(self) -> u64 {
        self.0 >> Self::COUNT_BITS
    }
}

/// Reads the proposal ID and the proposer from the first bytes of an encoded [`Proposal`]. Returns
/// `None` if the bytes are not a proposal, as in an empty entry.
pub fn proposer(encoded: &[u8]) -> Option<(ProposalId, MemberId)> {
    proposer_and_rest(encoded).map(|(proposer, _)| proposer)
}

fn proposer_and_rest(encoded: &[u8]) -> Option<((ProposalId, MemberId), &[u8])> {
    const FOUR_FIELDS: u8 = 0x94;
    let rest = encoded.strip_prefix(&[FOUR_FIELDS])?;
    let (id, rest) = unsigned(rest)?;
    let (member, rest) = unsigned(rest)?;
    Some(((ProposalId(id), MemberId(member)), rest))
}

/// Reads a MessagePack unsigned integer and returns it with the bytes that follow.
fn unsigned(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (&marker, rest) = bytes.split_first()?;
    let len = match marker {
        0..=0x7f => return Some((marker.into(), rest)),
        0xcc..=0xcf => 1 << (marker - 0xcc),
        _ => return None,
    };
    let (number, rest) = rest.split_at_checked(len)?;
    Some((number.iter().fold(0, |sum, &byte| (sum << 8) | u64::from(byte)), rest))
}

/// A command, with the context that every member needs to apply it deterministically.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Proposal {
    /// Unique among all proposals of the member.
    pub id: ProposalId,
    /// The member that proposed the command, and the only one on which a caller waits for the
    /// outcome.
    pub member: MemberId,
    /// The proposer's wall-clock time. Expiration times are relative to it.
    pub time: UnixNanos,
    /// The change to make.
    pub command: Command,
}

impl Proposal {
    /// Decodes an entry's bytes. Plain v3 puts and v2 sets, which make up nearly all of a typical
    /// log, share their values' memory with `encoded`. Other commands are copied.
    pub fn decode(encoded: &Bytes) -> Result<Proposal, rmp_serde::decode::Error> {
        Proposal::decode_plain(encoded).map_or_else(|| rmp_serde::from_slice(encoded), Ok)
    }

    /// Decodes the bytes of the log entry at `index`. `None` for an entry without a command.
    pub fn decode_entry(
        index: Index,
        encoded: &Bytes,
    ) -> Result<Option<Proposal>, UnsupportedCommand> {
        if encoded.is_empty() {
            return Ok(None);
        }
        let unsupported =
            |source| UnsupportedCommand { index, required: required_version(encoded), source };
        Proposal::decode(encoded).map(Some).map_err(unsupported)
    }

    /// Decodes a v3 put or v2 set, bypassing serde. Returns `None` for anything else.
    fn decode_plain(encoded: &Bytes) -> Option<Proposal> {
        let mut reader = FastMsgpackReader::new(encoded);
        reader.literal(&[0x94])?;
        let id = ProposalId(reader.unsigned()?);
        let member = MemberId(reader.unsigned()?);
        let time = UnixNanos(reader.unsigned()?);
        let command = if reader.literal(b"\x81\xa2V3\x92").is_some() {
            let caller = if reader.nil() { None } else { Some(read_user(&mut reader)?) };
            reader.literal(b"\x81\xa3Put\x96")?;
            let put = V3Put {
                key: encoded.slice_ref(reader.bin()?),
                value: encoded.slice_ref(reader.bin()?),
                lease: LeaseId(i64::try_from(reader.unsigned()?).ok()?),
                prev_kv: reader.bool()?,
                ignore_value: reader.bool()?,
                ignore_lease: reader.bool()?,
            };
            Command::V3(V3Command { caller, op: V3Op::Put(put) })
        } else {
            reader.literal(b"\x81\xa2V2\x93")?;
            let path = reader.bin()?;
            reader.literal(b"\x81\xa3Set\x94")?;
            let write = V2Write {
                dir: reader.bool()?,
                value: encoded.slice_ref(reader.bin()?),
                ttl: if reader.nil() { None } else { Some(reader.unsigned()?) },
                refresh: reader.bool()?,
            };
            let caller = if reader.literal(b"\xa5Guest").is_some() {
                Some(V2AuthInfo::Guest)
            } else {
                reader.literal(b"\x81\xa4User")?;
                Some(V2AuthInfo::User(read_user(&mut reader)?))
            };
            Command::V2(V2Command { path: path.to_vec(), op: V2Op::Set(write), caller })
        };
        reader.is_at_end().then_some(Proposal { id, member, time, command })
    }
}

fn read_user(reader: &mut FastMsgpackReader<'_>) -> Option<AuthInfo> {
    reader.literal(&[0x92])?;
    Some(AuthInfo { user: reader.str()?.to_owned(), auth_revision: reader.unsigned()? })
}

/// A change to the replicated state.
///
/// Existing commands never gain operations or fields. A new kind of change is a new variant whose
/// serialized name has the version that adds it: see [`required_version`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// A v2 API write.
    V2(V2Command),
    /// Removes v2 leases that have expired by the leader's clock. Leases that no longer exist are
    /// skipped.
    Expire {
        /// In the order in which they expired.
        leases: Vec<LeaseId>,
    },
    /// Discards history up to and including this revision. The revision itself remains readable.
    Compact {
        /// At most the current revision.
        revision: Revision,
    },
    /// Publishes a member's name and client URLs.
    PublishMember {
        id: MemberId,
        /// Its `--name`.
        name: String,
        /// Its `--advertise-client-urls`.
        client_urls: Vec<String>,
    },
    /// Changes the cluster membership. Carried in a configuration-change entry, whose context is
    /// the encoded proposal and whose data is computed by [`crate::storage::mvcc::Membership`].
    Members(MemberChange),
    /// Changes nothing. The members compare their states after this entry.
    Checkpoint,
    /// Raises or clears an alarm of a member.
    Alarm {
        /// The member with the alarm.
        member: MemberId,
        kind: AlarmKind,
        /// True to raise the alarm, false to clear it.
        raised: bool,
    },
    /// A v3 API write.
    V3(V3Command),
    /// Raises the revision, and compacts all history up to it.
    #[serde(rename = "RaiseRevision@0.2.0")]
    RaiseRevision {
        /// The user that made the request, or `None` if authentication is disabled.
        caller: Option<AuthInfo>,
        /// The new revision. Nothing changes unless it is higher than the current one.
        revision: Revision,
    },
    /// Raises the [cluster version](crate::types::ClusterVersion) to 0.5. A later version needs
    /// another command, whose name keeps it from members that do not support it.
    #[serde(rename = "RaiseClusterVersion@0.5.0")]
    RaiseClusterVersion,
    /// Changes which keys keep their versions after a compaction.
    #[serde(rename = "Track@0.7.0")]
    Track {
        /// The user that made the request, or `None` if authentication is disabled.
        caller: Option<AuthInfo>,
        change: TrackingChange,
    },
    /// Makes the size limit of the kept versions discard from the prefix that uses the most.
    #[serde(rename = "DiscardFromLargest@0.8.0")]
    DiscardFromLargest {
        /// The user that made the request, or `None` if authentication is disabled.
        caller: Option<AuthInfo>,
    },
    /// Raises the cluster version to 0.10.
    #[serde(rename = "RaiseClusterVersion@0.10.0")]
    RaiseClusterVersionV0_10,
    /// Opens, renews or ends a trial. Requires cluster version 0.10.
    #[serde(rename = "Trial@0.10.0")]
    Trial(TrialCommand),
    /// Makes the members reject a simple token. The state has no tokens, so it does not change.
    #[serde(rename = "RevokeToken@0.10.0")]
    RevokeToken { token: TokenHash },
    /// Raises the cluster version to 0.11.
    #[serde(rename = "RaiseClusterVersion@0.11.0")]
    RaiseClusterVersionV0_11,
}

impl Command {
    /// Returns the name of the user that made the request, if it is known.
    pub fn user(&self) -> Option<&str> {
        let caller = match self {
            Command::V2(V2Command { caller: Some(V2AuthInfo::User(caller)), .. }) => Some(caller),
            Command::V3(V3Command { caller, .. })
            | Command::RaiseRevision { caller, .. }
            | Command::DiscardFromLargest { caller }
            | Command::Trial(TrialCommand { caller, .. })
            | Command::Track { caller, .. } => caller.as_ref(),
            _ => None,
        };
        caller.map(|caller| caller.user.as_str())
    }
}

/// A membership change. At most one is in progress at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a member. The proposer derives its ID from the URLs, the cluster name and the time.
    Add {
        /// An ID that no member has ever had.
        id: MemberId,
        /// The member's peer URLs, sorted.
        peer_urls: Vec<String>,
        /// True to add a learner, which cannot vote until it is promoted.
        learner: bool,
        /// The maximum number of learners, including this one: the proposer's `--max-learners`, or
        /// `None` for no limit. Checked when the entry is applied, because two members may propose
        /// learners concurrently.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        learners_max: Option<u64>,
    },
    /// Promotes a learner to a voting member.
    Promote {
        /// The learner.
        id: MemberId,
    },
    /// Removes a member. Its ID can never be reused.
    Remove { id: MemberId },
    /// Changes a member's peer URLs.
    Update {
        id: MemberId,
        /// The new peer URLs, sorted.
        peer_urls: Vec<String>,
    },
}

impl MemberChange {
    /// Sets the maximum number of learners, if the change adds one.
    #[must_use]
    pub fn with_learners_max(self, max: u64) -> MemberChange {
        match self {
            MemberChange::Add { id, peer_urls, learner: true, .. } => {
                MemberChange::Add { id, peer_urls, learner: true, learners_max: Some(max) }
            }
            other => other,
        }
    }
}

/// etcd's alarm types.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlarmKind {
    /// The keyspace has reached its quota.
    NoSpace,
    /// The member's state differs from that of the others.
    Corrupt,
}

/// A v2 API write.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct V2Command {
    /// The normalized path: `/` or `/a/b`, with no trailing slash and no empty, `.` or `..`
    /// segments.
    #[serde(with = "serde_bytes")]
    pub path: Vec<u8>,
    /// The operation on this path.
    pub op: V2Op,
    /// The user that made the request. If `None`, permissions are not rechecked when the entry is
    /// applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<V2AuthInfo>,
}

/// The user of a v2 request. Permissions are checked again when the entry is applied, because
/// users, roles and keys may have changed since the request was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum V2AuthInfo {
    /// The request had no credentials, or authentication is disabled.
    Guest,
    /// An authenticated user.
    User(AuthInfo),
}

/// The write operations of etcd's v2 store, one for each method of its `Store` interface.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum V2Op {
    /// Creates or replaces a file, or creates a directory.
    Set(V2Write),
    /// Creates a node. Fails if the path exists.
    Create(V2Write),
    /// Creates a child whose name is the revision, padded to 20 digits (`POST`).
    CreateInOrder(V2Write),
    /// Changes a node. Fails if the path does not exist (`prevExist=true`).
    Update(V2Write),
    /// Changes a file if it meets the conditions.
    CompareAndSwap {
        /// The conditions.
        compare: V2Compare,
        /// The new content.
        write: V2Write,
    },
    /// Deletes a file or a directory.
    Delete {
        /// Allows the deletion of an empty directory.
        dir: bool,
        /// Deletes the whole subtree. Implies `dir`.
        recursive: bool,
    },
    /// Deletes a file if it meets the conditions.
    CompareAndDelete(V2Compare),
}

impl V2Op {
    /// Returns whether the write only refreshes a TTL, which is how v2 renews a lease.
    pub fn is_refresh(&self) -> bool {
        matches!(self, V2Op::Set(write) | V2Op::Update(write) | V2Op::CompareAndSwap { write, .. }
            if write.refresh)
    }

    /// Returns whether the write may consume additional space. True for all writes except deletions
    /// and TTL refreshes.
    pub fn takes_space(&self) -> bool {
        match self {
            V2Op::Create(_) | V2Op::CreateInOrder(_) => true,
            V2Op::Set(write) | V2Op::Update(write) | V2Op::CompareAndSwap { write, .. } => {
                !write.refresh
            }
            V2Op::Delete { .. } | V2Op::CompareAndDelete(_) => false,
        }
    }
}

/// The new content of a v2 node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2Write {
    /// Write a directory instead of a file. Update and compare-and-swap ignore this, as in etcd.
    pub dir: bool,
    /// The value; empty for a directory.
    pub value: Bytes,
    /// The TTL in seconds, relative to the proposal's time. `None` makes the node permanent.
    pub ttl: Option<u64>,
    /// Change only the TTL, keeping the value and not notifying watchers.
    pub refresh: bool,
}

/// The conditions of compare-and-swap and compare-and-delete.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct V2Compare {
    /// The expected value, or empty to skip this check. v2 cannot compare with an empty value.
    #[serde(with = "serde_bytes")]
    pub prev_value: Vec<u8>,
    /// The expected index, or 0 to skip this check.
    pub prev_index: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fast_decoder_agrees_with_serde() {
        let put = V3Put {
            key: Bytes::from_static(b"/a"),
            value: Bytes::from(vec![7; 300]),
            ..V3Put::default()
        };
        let user = |len| AuthInfo { user: "ü".repeat(len), auth_revision: u64::MAX };
        let big = |len| V3Put { value: vec![1; len].into(), ..put.clone() };
        let v3 = |caller, put| Command::V3(V3Command { caller, op: V3Op::Put(put) });
        let v2 = |caller, op| Command::V2(V2Command { path: b"/a".to_vec(), op, caller });
        let write = V2Write { value: put.value.clone(), ..V2Write::default() };
        let set = |write| v2(Some(V2AuthInfo::Guest), V2Op::Set(write));
        for (command, is_fast) in [
            (v3(None, put.clone()), true),
            (v3(None, V3Put::default()), true),
            (v3(None, big(70_000)), true),
            (v3(None, V3Put { lease: LeaseId(1 << 40), prev_kv: true, ..put.clone() }), true),
            (v3(None, V3Put { ignore_lease: true, ignore_value: true, ..put.clone() }), true),
            (v3(None, V3Put { lease: LeaseId(-1), ..put.clone() }), false),
            (v3(Some(user(1)), put.clone()), true),
            (v3(Some(user(16)), put.clone()), true),
            (v3(Some(user(128)), put.clone()), false),
            (v2(Some(V2AuthInfo::User(user(1))), V2Op::Set(write.clone())), true),
            (set(write.clone()), true),
            (set(V2Write { dir: true, ttl: Some(0), ..V2Write::default() }), true),
            (set(V2Write { refresh: true, ttl: Some(u64::MAX), ..write.clone() }), true),
            (v2(None, V2Op::Create(write.clone())), false),
            (v2(None, V2Op::Set(write.clone())), false),
        ] {
            for number in [0, 127, 128, 255, 256, 65_535, 65_536, u64::from(u32::MAX), u64::MAX] {
                let proposal = Proposal {
                    id: ProposalId(number),
                    member: MemberId(number),
                    time: UnixNanos(number),
                    command: command.clone(),
                };
                let encoded = Bytes::from(rmp_serde::to_vec(&proposal).expect("plain data"));
                assert_eq!(Proposal::decode_plain(&encoded).is_some(), is_fast, "{proposal:?}");
                assert_eq!(Proposal::decode(&encoded).expect("it is one"), proposal);
                for len in [0, 1, encoded.len() / 2, encoded.len() - 1] {
                    assert!(Proposal::decode(&encoded.slice(..len)).is_err(), "{len} bytes");
                }
            }
        }
    }

    #[test]
    fn proposer_reads_only_the_first_bytes() {
        for number in [0, 127, 128, 255, 256, 65_535, 65_536, u64::from(u32::MAX), u64::MAX] {
            let proposal = Proposal {
                id: ProposalId(number),
                member: MemberId(number / 3),
                time: UnixNanos(1),
                command: Command::Expire { leases: Vec::new() },
            };
            let encoded =
                rmp_serde::to_vec(&proposal).expect("encoding plain data into memory cannot fail");
            assert_eq!(proposer(&encoded), Some((proposal.id, proposal.member)));
            for len in 0..3 {
                assert_eq!(proposer(&encoded[..len]), None, "cut to {len} bytes");
            }
        }
        assert_eq!(ProposalId::first_of(5).boot(), 5);
    }
}
