//! Decides whether a v2 write addresses the key or the directory at a path where v3 has made both
//! possible. docs/internals/keyspace.md has the rule.

use super::{V2Code, V2StoreError, read};
use crate::{
    command::{V2Command, V2Op},
    storage::mvcc::State,
    types::ClusterVersion,
};

/// The node that a write addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    /// The key if there is one, and otherwise the directory.
    Key,
    /// The stored directory, although there is a key.
    Directory,
    /// Neither, because the write could change a node that the client did not mean.
    Rejected(V2Code),
}

impl Target {
    pub(super) fn of(state: &State, path: &[u8], op: &V2Op) -> Target {
        match state.cluster_version {
            ClusterVersion::V0_4 => Target::Key,
            ClusterVersion::V0_5 | ClusterVersion::V0_10 | ClusterVersion::V0_11 => {
                by_rule(state, path, op)
            }
        }
    }
}

fn by_rule(state: &State, path: &[u8], op: &V2Op) -> Target {
    let may_mean_directory = match op {
        V2Op::Set(write) | V2Op::Create(write) => write.dir,
        // Some clients refresh a directory without saying that it is one.
        V2Op::Update(write) => write.dir || write.value.is_empty(),
        V2Op::Delete { dir, recursive } => *dir || *recursive,
        V2Op::CreateInOrder(_) | V2Op::CompareAndSwap { .. } | V2Op::CompareAndDelete(_) => false,
    };
    if !may_mean_directory || path == b"/" {
        return Target::Key;
    }
    let Some(key) = state.key(path) else { return Target::Key };
    let has_contents = || read::has_contents(state, path);
    match (op, state.dirs.get(path)) {
        (V2Op::Set(_) | V2Op::Create(_), Some(_)) => Target::Directory,
        (V2Op::Set(_), None) if has_contents() => Target::Rejected(V2Code::NotFile),
        (V2Op::Update(write), Some(_)) if write.dir => Target::Directory,
        (V2Op::Update(_), Some(dir)) if dir.lease.0 != 0 => {
            if key.lease.0 == 0 {
                Target::Directory
            } else {
                Target::Rejected(V2Code::NotFile)
            }
        }
        (V2Op::Update(write), None) if write.dir && has_contents() => {
            Target::Rejected(V2Code::NotDir)
        }
        (V2Op::Delete { .. }, Some(_)) if read::is_shown_with_key(state, path) => Target::Directory,
        _ => Target::Key,
    }
}

/// Rejects a write that is meant for a directory, but that cluster version 0.4 would apply to the key
/// that hides it.
pub fn check_proposal(state: &State, command: &V2Command) -> Result<(), V2StoreError> {
    if state.cluster_version >= ClusterVersion::V0_5 {
        return Ok(());
    }
    let code = match (by_rule(state, &command.path, &command.op), &command.op) {
        (Target::Rejected(code), _) => code,
        (Target::Directory, V2Op::Set(_)) => V2Code::NotFile,
        (Target::Directory, V2Op::Update(_)) => V2Code::NotDir,
        _ => return Ok(()),
    };
    Err(V2StoreError { code, cause: command.path.clone(), index: state.revision })
}
