//! Encodes and decodes the open and the ended trials, which record formats 5 and 6 have.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{CodecError, ENDED_TRIAL, ErasedSerialize, InlineKey, Loader, TRIAL};
use crate::{
    storage::mvcc::{
        State,
        trials::{EndedTrial, ReleasedKeys, Trial},
    },
    types::{Revision, TrialId, UnixNanos},
};

#[derive(Serialize, Deserialize)]
struct TrialWire<'a> {
    kind: u8,
    id: TrialId,
    author: Option<&'a str>,
    revision: Revision,
    time: UnixNanos,
    renewals: u64,
    /// The versions that a revert restores, sorted by key.
    previous: Vec<PreviousWire<'a>>,
    /// Omitted if there are none, as in record format 5.
    #[serde(default, skip_serializing_if = "ReleasedKeys::is_empty")]
    released: ReleasedKeys,
}

#[derive(Serialize, Deserialize)]
enum PreviousWire<'a> {
    Absent(#[serde(with = "serde_bytes")] &'a [u8]),
    Value(#[serde(borrow)] InlineKey<'a>),
}

/// Writes a record for each trial.
pub(super) fn encode<E>(
    state: &State,
    put: &mut impl FnMut(&dyn ErasedSerialize) -> Result<(), E>,
) -> Result<(), E> {
    for trial in state.trials().open() {
        let previous = trial.previous.iter().map(|(key, version)| match version {
            Some(version) => PreviousWire::Value(InlineKey::from_record(version)),
            None => PreviousWire::Absent(key),
        });
        put(&TrialWire {
            kind: TRIAL,
            id: trial.id,
            author: trial.author.as_deref(),
            revision: trial.revision,
            time: trial.time,
            renewals: trial.renewals,
            previous: previous.collect(),
            released: ReleasedKeys::clone(&trial.released),
        })?;
    }
    state.trials().ended().try_for_each(|trial| put(&(ENDED_TRIAL, &**trial)))
}

impl Loader {
    /// Adds the record of an open trial.
    pub(super) fn push_trial(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let TrialWire { id, author, revision, time, renewals, previous, released, .. } =
            rmp_serde::from_slice(bytes)
                .map_err(|source| CodecError::Malformed { number: self.number, source })?;
        let previous = previous.iter().map(|wire| match wire {
            PreviousWire::Absent(key) => Ok((Bytes::copy_from_slice(key), None)),
            PreviousWire::Value(version) => {
                Ok((Bytes::copy_from_slice(version.key), Some(self.inline(version)?)))
            }
        });
        let previous = Arc::new(previous.collect::<Result<_, CodecError>>()?);
        let (author, released) = (author.map(str::to_owned), Arc::new(released));
        self.trials.insert(Trial { id, author, revision, time, renewals, previous, released });
        Ok(())
    }

    /// Adds the record of a trial that has ended.
    pub(super) fn push_ended_trial(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        let (_, trial): (u8, EndedTrial) = self.decode(bytes)?;
        self.trials.push_ended(trial);
        Ok(())
    }
}
