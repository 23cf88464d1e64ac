//! `history`, `diff`, `revert` and `edit`.

use crate::harness::{Server, check_session};

#[test]
fn earlier_values_are_shown_and_restored() {
    check_session(&Server::start(&[]), include_str!("history.txt"));
}

#[test]
fn values_are_edited_without_loss() {
    check_session(&Server::start(&[]), include_str!("edit.txt"));
}
