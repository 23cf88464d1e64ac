//! `callboard setup renew`: issues new certificates for the members and users in a directory.

use std::collections::BTreeMap;

use callboard_client::error::CommandError;

use super::{
    console::Console,
    directory::{ClusterDir, DirectorySelector, Owner, Renewal, user_dir},
};
use crate::storage::mvcc::auth::ROOT;

/// Renews the certificates of the named members and users, or of all if `names` is empty.
pub fn renew_certificates(
    directory: &DirectorySelector,
    names: &[String],
    days: Option<u32>,
    console: &mut Console<'_>,
) -> Result<(), CommandError> {
    let mut dir = ClusterDir::find(directory, console.environment)?;
    let (mut members, mut users) = (dir.members_with_files(), dir.users()?);
    let names: Vec<_> = names.iter().map(|it| it.trim()).filter(|it| !it.is_empty()).collect();
    let is_known =
        |name: &str| members.iter().map(|it| &it.name).chain(&users).any(|it| it == name);
    if let Some(name) = names.iter().find(|name| !is_known(name)) {
        return Err(CommandError::input(format!(
            "{} has no member or user {name:?}",
            dir.files.path.display()
        )));
    }
    let is_selected = |name: &str| names.is_empty() || names.contains(&name);
    members.retain(|member| is_selected(&member.name));
    users.retain(|name| is_selected(name));

    let renewal = Renewal::Now { days };
    dir.refresh_members(&members, renewal);
    for name in &users {
        dir.refresh_user(name, renewal);
    }
    let checked =
        dir.check(|subdir| is_selected(subdir) || users.iter().any(|it| user_dir(it) == subdir));
    checked.map_err(|error| error.with_hint("nothing was changed"))?;
    dir.save(console)?;

    let owners = members.iter().map(|member| Owner::Member(member.name.clone()));
    print_renewed(&dir, owners.chain(users.iter().cloned().map(Owner::User)), console);
    if !members.is_empty() {
        console.print("\nInstall the members' certificates, which needs no restart:");
        console.print_all(dir.installation_commands(&members, console.environment));
    }
    if users.iter().any(|name| name != ROOT) {
        let users = dir.files.shown("users");
        console.print(format!(
            "Give each application that uses a certificate its directory from {users}."
        ));
    }
    Ok(())
}

/// Lists the owners by the validity period of their new certificates.
fn print_renewed(dir: &ClusterDir, owners: impl Iterator<Item = Owner>, console: &mut Console<'_>) {
    let mut by_days = BTreeMap::<u32, BTreeMap<&str, Vec<String>>>::new();
    for owner in owners {
        let kind = if matches!(owner, Owner::User(_)) { "users" } else { "members" };
        let by_kind = by_days.entry(dir.validity_days(&owner)).or_default();
        by_kind.entry(kind).or_default().push(owner.name().to_owned());
    }
    let path = dir.files.path.display();
    for (days, by_kind) in by_days.into_iter().rev() {
        console.print(format!("Wrote certificates that are valid for {days} days in {path}:"));
        for (kind, names) in by_kind {
            console.print(format!("  {kind}: {}", names.join(" ")));
        }
    }
}
