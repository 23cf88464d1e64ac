//! What a migration and `--verify` tell the operator.

use super::situations::{put, quiet, replicate_once, set, verify};

#[test]
fn idle_migration_has_copied_the_users_and_waits_for_nothing() {
    let mut world = quiet(true);
    world.model(0).accounts = 5;
    let process = world.start(world.replicate());
    world.run_for(25_000);
    assert_eq!(world.model(1).accounts, 5);
    assert!(!process.notes.borrow().iter().any(|note| note.contains("waiting for")));
}

#[test]
fn verification_waits_for_a_migration_that_is_catching_up() {
    let mut world = quiet(true);
    (0..2000).for_each(|_| put(&mut world, 0, "backlog"));
    world.start(world.replicate());
    assert_eq!(verify(&mut world).details(), [""; 0]);
}

#[test]
fn verification_names_the_right_cluster_after_a_reversal() {
    let mut world = quiet(false);
    assert_eq!(world.run(world.switch()), "");
    put(&mut world, 1, "e");
    replicate_once(&mut world);
    put(&mut world, 1, "x");
    assert_eq!(verify(&mut world).details(), ["x: only in the new cluster"]);
}

#[test]
fn cutover_warns_about_a_source_that_cannot_be_blocked() {
    let mut world = quiet(true);
    world.model(0).is_blockable = false;
    let process = world.start(world.switch());
    assert_eq!(world.finish(&process), "");
    assert!(process.notes.borrow().iter().any(|note| note.contains("cannot block writes")));
}

#[test]
fn complete_cutover_is_recognized_although_its_last_revision_has_no_position() {
    let mut world = quiet(true);
    put(&mut world, 0, "e");
    world.model(0).apply(&["1", "2", "3", "4", "5", "6"].map(|key| set(key, "", 0)));
    let options = world.switch();
    assert_eq!(world.run(options), "");
    world.model(1).is_auth_enabled = false;
    let process = world.start(options);
    assert_eq!(world.finish(&process), "");
    assert!(process.notes.borrow().iter().any(|note| note.contains("already complete")));
    assert!(world.model(1).is_auth_enabled);
}
