//! Compares the kept versions with the model, and what they say about the past with the keys that
//! the model had then.

use std::collections::BTreeMap;

use callboard::storage::mvcc::State;
use callboard::storage::mvcc::kept::{Before, ChangeId, KeptVersions};
use callboard::storage::v3::{self, Comparison, Difference, ListedChange, Selection, UnknownState};
use callboard::types::Revision;

use crate::model::{Keys, Model, text};

const END: ChangeId = ChangeId { revision: Revision(u64::MAX), position: 0 };

type Row = (u64, usize, String, Option<String>);

fn row(change: &ListedChange<'_>) -> Row {
    let value = change.after.as_ref().map(|after| text(after.1).to_owned());
    (change.id.revision.0, change.id.position as usize, text(change.key).to_owned(), value)
}

/// Compares the list of a prefix, read one change at a time, and the size.
pub fn check_list(state: &State, model: &Model, prefix: &'static str) {
    let versions = &model.versions;
    assert_eq!(
        state.kept().map_or(0, KeptVersions::size_bytes),
        versions.bytes(),
        "the kept bytes"
    );
    let keys = Selection { key: prefix.into(), is_prefix: true };
    let page = |end| v3::list_changes(state, &keys, end).next();
    let listed: Vec<_> = std::iter::successors(page(END), |last| page(last.id)).collect();

    let recent =
        model.history.iter().filter(|it| it.revision > model.compacted).flat_map(|record| {
            record.changes.iter().enumerate().map(|(position, it)| {
                let value = it.after.as_ref().map(|it| it.value.clone());
                (record.revision, position, it.key().name.clone(), value)
            })
        });
    let mut expected: Vec<Row> = recent.filter(|it| versions.prefix_of(&it.2).is_none()).collect();
    expected.retain(|(revision, _, key, value)| {
        !value.as_ref().is_some_and(|value| model.is_purged(key, *revision, value))
    });
    expected.extend(
        versions.all.iter().map(|it| (it.revision, it.position, it.key.clone(), it.after.clone())),
    );
    expected.retain(|it| it.2.starts_with(prefix));
    expected.sort();
    assert_eq!(
        listed.iter().rev().map(row).collect::<Vec<_>>(),
        expected,
        "the changes of {prefix}"
    );

    for change in &listed {
        let id = (change.id.revision.0, change.id.position as usize);
        let Some(kept) = versions.all.iter().find(|it| (it.revision, it.position) == id) else {
            continue;
        };
        let before =
            if let Before::Value(it) = &change.before { Some(text(it.value())) } else { None };
        let expected = (kept.time, kept.user.as_deref(), kept.before.as_deref());
        assert_eq!((change.time.0, change.user, before), expected, "the details of a change");
    }
}

/// Compares a compacted revision with the current one. Returns whether the store knew it.
pub fn check_past(state: &State, model: &Model, keys: &Selection, revision: u64) -> bool {
    let differences =
        Comparison::new(state, keys, [Revision(revision), state.revision]).and_then(|it| {
            it.check_complete()?;
            it.after(None).map(|(key, found)| Ok((text(key), found?))).collect()
        });
    let differences: BTreeMap<&str, Difference> = match differences {
        Ok(differences) => differences,
        Err(UnknownState::Untracked) => {
            assert_eq!(model.versions.prefix_of(text(&keys.key)), None, "a tracked key");
            return false;
        }
        Err(UnknownState::Discarded { .. }) => {
            assert!(revision < model.versions.known_from, "revision {revision} is forgotten");
            return false;
        }
        Err(UnknownState::Expiring) => return false,
    };
    let value =
        |keys: &Keys, name: &str| keys.iter().find(|it| it.name == name).map(|it| it.value.clone());
    let sides =
        [model.all_and_permanent_keys(revision), model.all_and_permanent_keys(model.revision)];
    let names = sides.iter().flat_map(|side| &side[0]).map(|key| key.name.as_str());
    for name in names.chain(differences.keys().copied()).filter(|it| keys.contains(it.as_bytes())) {
        let [then, now] = sides.each_ref().map(|side| value(&side[1], name));
        match differences.get(name).unwrap_or(&Difference::Same) {
            Difference::Same => {
                let values = sides.each_ref().map(|side| value(&side[0], name));
                assert!(
                    then == now || values[0] == values[1],
                    "{name} differs at revision {revision}"
                );
            }
            Difference::Changed(found) => {
                for (found, [all, permanent]) in found.iter().zip(&sides) {
                    let found = found.as_ref().map(|it| text(it.value()).to_owned());
                    let expected = value(if found.is_some() { all } else { permanent }, name);
                    assert_eq!(
                        found, expected,
                        "a value of {name}, compared with revision {revision}"
                    );
                }
            }
            Difference::Expiring => {
                let was_permanent_throughout = (1..=model.revision).all(|revision| {
                    let [all, permanent] = model.all_and_permanent_keys(revision);
                    value(&all, name) == value(&permanent, name)
                });
                assert!(!was_permanent_throughout, "{name} is left out at revision {revision}");
            }
        }
    }
    true
}
