//! Reads the phase of a migration from what its commands have recorded, and decides whether a
//! process may start. `migrate` and `migrate-v2` share this decision.

use super::{
    contract::{Access, Cluster, Error, Identity},
    position::{Phase, Stored},
};

/// The recorded state of a migration.
#[derive(Clone, Copy, Debug, Default)]
pub struct State {
    pub phase: Phase,
    /// Whether clients belong at the new cluster, or `None` if nothing is recorded.
    pub is_new_active: Option<bool>,
    /// Whether a cutover blocks the inactive cluster.
    pub is_blocked: bool,
    /// Whether the active cluster's position records the cutover.
    pub is_confirmed: bool,
}

impl State {
    pub async fn read<C: Cluster>(old: &C, new: &C) -> Result<State, Error> {
        Ok(State::of([
            (old.identity(), &Stored::read(old).await?, old.access().await?),
            (new.identity(), &Stored::read(new).await?, new.access().await?),
        ]))
    }

    /// Combines the positions and the alarms of the old and the new cluster.
    pub fn of(clusters: [(&Identity, &Stored, Access); 2]) -> State {
        let (position, access) = (|at: usize| &clusters[at].1.position, |at: usize| clusters[at].2);
        // A restored snapshot may bring along a position about other clusters.
        let is_valid = |&at: &usize| {
            position(at).from == clusters[1 - at].0.id || position(at).at == clusters[at].0.id
        };
        let latest = (0..2).filter(is_valid).max_by_key(|&at| position(at).run);
        let recorded = latest.map(|at| if position(at).is_at_active() { at } else { 1 - at });
        let is_finished = |at| {
            access(at) == Access::Finished
                || (is_valid(&at) && position(at).phase == Phase::Finished)
        };
        let retired = (0..2).find(|&at| access(at) == Access::Switched || is_finished(at));
        let active = retired.map(|at| 1 - at).or(recorded);
        let active = active.or((0..2).find(|&at| access(at) == Access::Switching));
        let is_confirmed =
            latest.is_some_and(|at| active == Some(at) && position(at).phase == Phase::Switched);
        let is_blocked = active.is_some_and(|at| access(1 - at).is_cutover());
        let phase = match active.unwrap_or(0) {
            _ if (0..2).any(is_finished) => Phase::Finished,
            at if access(at) == Access::Switching => Phase::Switching,
            _ if is_blocked || is_confirmed => Phase::Switched,
            0 => Phase::Copying,
            _ => Phase::Reversed,
        };
        State { phase, is_new_active: active.map(|at| at == 1), is_blocked, is_confirmed }
    }

    /// Fails, and names the next step, unless changes may be copied in this direction. Without a
    /// record, only an empty old cluster can be the destination of `--reverse`.
    pub fn check_start(self, is_reverse: bool, is_target_empty: bool) -> Result<(), Error> {
        let is_new_active = self.is_new_active.unwrap_or(is_reverse && is_target_empty);
        let reason = match (self.phase, is_reverse) {
            (Phase::Finished, _) => {
                "this migration is finished\n\
                 to begin another one, delete the key callboard/migration in the retired cluster, \
                 after `callboard alarm disarm` if it is blocked"
            }
            _ if is_new_active == is_reverse => return Ok(()),
            (Phase::Switching, _) => {
                "a cutover in the other direction is in progress or was interrupted\n\
                 run that command again: with --switch to complete it, or without to cancel it"
            }
            (Phase::Reversed, false) => {
                "clients have switched to the new cluster\n\
                 --reverse keeps the old cluster up to date, and `migrate --reverse --switch` rolls back\n\
                 if instead --from and --endpoints were swapped once, delete the key \
                 callboard/migration in the old cluster"
            }
            (_, false) => {
                "clients have switched to the new cluster\n\
                 --reverse keeps the old cluster up to date, and `migrate --reverse --switch` rolls back"
            }
            (_, true) => {
                "clients use the old cluster, so --reverse would copy in the wrong direction\n\
                 replicate without --reverse, and cut over with `migrate --switch` first"
            }
        };
        Err(Error::Failed(format!("{reason}\nnothing was changed")))
    }
}

/// Returns the message for a target whose keys are not known to be copies of the source's.
pub fn unproven_copy(source: &str, target: &str) -> String {
    format!(
        "{target} contains keys that differ from those in {source}, and no record shows that they \
         are copies\n\
         no keys were changed\n\
         start with an empty cluster, or restore a copy that is later than the source's last \
         compaction\n\
         --overwrite deletes or replaces all keys that differ"
    )
}
