//! Decides what a recovery does with each member, without I/O.

use callboard_client::error::CommandError;

/// What a member was before the recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Voter,
    Replica,
    /// It is described, but the cluster does not have it.
    Outsider,
}

/// Where `cluster.toml` has a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    Same,
    /// It has another address than in the old cluster.
    Moved,
    Undescribed,
}

/// What is known about a member before its host is contacted.
pub(super) struct Candidate<'a> {
    pub name: &'a str,
    pub role: Role,
    pub placement: Placement,
    /// Whether the user has named it as lost. For a member that has moved, that is its former host.
    pub is_lost: bool,
}

/// What becomes of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Its data is moved aside, and it joins the new cluster.
    Restored,
    /// It is an unreachable replica. The new cluster lists it, so that it rejoins when it can.
    Awaited,
    LeftOut,
}

/// Returns what becomes of a member. `reach` contacts its host, if that is needed.
///
/// An old voter that keeps its data could continue the old cluster, so it must be stopped, or be lost.
pub(super) fn decide(
    candidate: &Candidate<'_>,
    reach: impl FnOnce() -> Result<(), CommandError>,
) -> Result<Outcome, CommandError> {
    let &Candidate { name, role, placement, is_lost } = candidate;
    let must_stop = role == Role::Voter && !is_lost;
    let refuse = |error: CommandError, remedy: &str| {
        Err(error.with_hint(format!(
            "{remedy}; if that host is gone for good, and cannot start again, pass --lost {name}"
        )))
    };
    match placement {
        Placement::Undescribed if must_stop => {
            let message = format!("the voter {name} is missing from cluster.toml");
            refuse(CommandError::failure(message), "add it there")
        }
        Placement::Moved if must_stop => {
            let message = format!("the voter {name} has had another host, which may still run it");
            refuse(CommandError::failure(message), "disable the service there")
        }
        Placement::Undescribed => Ok(Outcome::LeftOut),
        Placement::Same if is_lost => Ok(Outcome::LeftOut),
        Placement::Same | Placement::Moved => match reach() {
            Ok(()) => Ok(Outcome::Restored),
            Err(cause) if must_stop => {
                let error = CommandError::failure(format!("the voter {name} is unreachable"));
                let error = error.with_hint(cause.explanation.unwrap_or(cause.message));
                refuse(
                    error,
                    "it could continue the old cluster, so restore the access to its host",
                )
            }
            Err(_) if role == Role::Replica && placement == Placement::Same => Ok(Outcome::Awaited),
            Err(_) => Ok(Outcome::LeftOut),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_voter_is_stopped_or_named_as_lost() {
        use {Outcome::*, Placement::*, Role::*};
        // A reachability of `None` means that the host must not be contacted.
        for (role, placement, is_lost, is_reachable, expected) in [
            (Voter, Same, false, Some(true), Some(Restored)),
            (Voter, Same, false, Some(false), None),
            (Voter, Same, true, None, Some(LeftOut)),
            (Voter, Moved, false, None, None),
            (Voter, Moved, true, Some(true), Some(Restored)),
            (Voter, Moved, true, Some(false), Some(LeftOut)),
            (Voter, Undescribed, false, None, None),
            (Voter, Undescribed, true, None, Some(LeftOut)),
            (Replica, Same, false, Some(true), Some(Restored)),
            (Replica, Same, false, Some(false), Some(Awaited)),
            (Replica, Same, true, None, Some(LeftOut)),
            (Replica, Moved, false, Some(true), Some(Restored)),
            (Replica, Undescribed, false, None, Some(LeftOut)),
            (Outsider, Same, false, Some(true), Some(Restored)),
            (Outsider, Same, false, Some(false), Some(LeftOut)),
        ] {
            let reach = || is_reachable.unwrap().then_some(()).ok_or(CommandError::failure("down"));
            let outcome = decide(&Candidate { name: "n2", role, placement, is_lost }, reach);
            let outcome =
                outcome.map_err(|it| assert!(it.explanation.unwrap().contains("--lost n2")));
            assert_eq!(outcome.ok(), expected, "{role:?} {placement:?} {is_lost}");
        }
    }
}
