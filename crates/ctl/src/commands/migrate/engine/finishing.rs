//! `--finish`: records that the migration is over, so that no restarted process resumes it.

use super::{
    contract::{Access, Cluster, Error, Operation},
    phase::State,
    position::{MARK_KEY, POSITION_KEY, Phase, Position},
};

/// Fails unless a cutover has retired one of the clusters.
pub fn check_retired(state: State) -> Result<(), Error> {
    if matches!(state.phase, Phase::Copying | Phase::Switching) {
        return Err(Error::Failed(
            "cannot finish: no cutover is complete, so clients may be using either cluster\n\
             cut over with --switch, or pass --force to abandon the migration"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Marks the inactive cluster as retired, and then removes the bookkeeping keys from the other,
/// which it returns. A cutover that is in progress is canceled.
pub async fn finish<'a, C: Cluster>(old: &'a C, new: &'a C) -> Result<&'a C, Error> {
    for cluster in [old, new] {
        if cluster.access().await? == Access::Switching {
            cluster.set_alarm(Access::Switching, false).await?;
        }
    }
    let state = State::read(old, new).await?;
    let (active, retired) = if state.is_new_active == Some(true) { (new, old) } else { (old, new) };
    let delete = |key| Operation::set(key, None);
    if state.is_blocked {
        retired.set_alarm(Access::Finished, true).await?;
    } else if state.phase != Phase::Finished {
        let (phase, at) = (Phase::Finished, retired.identity().id.clone());
        let record = Position { phase, at, ..Position::default() };
        retired.commit(None, vec![record.store(), delete(MARK_KEY)]).await?;
    }
    active.commit(None, vec![delete(POSITION_KEY), delete(MARK_KEY)]).await?;
    Ok(active)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_cutover_retires_a_cluster() {
        for (phase, is_retired) in [
            (Phase::Copying, false),
            (Phase::Switching, false),
            (Phase::Switched, true),
            (Phase::Reversed, true),
        ] {
            let result = check_retired(State { phase, ..State::default() });
            assert_eq!(result.is_ok(), is_retired, "{phase:?}");
        }
    }
}
