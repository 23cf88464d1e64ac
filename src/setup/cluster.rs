//! `callboard setup cluster`: writes the directory of a new cluster, and saves a context for it.

use std::path::{Path, PathBuf};

use callboard_client::{
    error::CommandError,
    saved_contexts::{ContextFiles, SavedContexts},
};
use callboard_common::quoting::shell_quoted;

use super::{
    console::Console,
    directory::{ClusterDir, Founding, Owner, Renewal, random_word},
    files::resolved,
    member_files::CONFIG,
    names::{MemberAddress, normalized_host},
};
use crate::{config::Config, storage::mvcc::auth::ROOT};

/// The parameters of a new cluster.
pub struct NewCluster {
    /// The founders, each as `NAME=HOST`.
    pub members: Vec<String>,
    pub dir: PathBuf,
    /// Further names for every member's certificate.
    pub names: Vec<String>,
    /// The validity period of the certificates, if it is not the default.
    pub days: Option<u32>,
}

/// Writes the directory of a new cluster, and prints the next steps.
pub fn create_cluster(new: &NewCluster, console: &mut Console<'_>) -> Result<(), CommandError> {
    let environment = console.environment;
    let founders = MemberAddress::parse_founders(&new.members)?;
    let contexts = ContextFiles::find(environment);
    let saved = contexts.as_ref().map(ContextFiles::load).transpose()?.unwrap_or_default();
    let name = context_name(&new.dir, &saved)?;

    let mut dir = ClusterDir::create(&new.dir)?;
    describe(&mut dir, &founders, new)?;
    dir.save(console)?;

    let names: Vec<String> = founders.iter().map(|it| format!("{}/", it.name)).collect();
    let mut report = vec![
        format!(
            "Wrote {}, with certificates that are valid for {} days:",
            new.dir.display(),
            dir.validity_days(&Owner::User(ROOT.to_owned()))
        ),
        "  cluster.toml: the members and their options; the only file to edit, or to put in git"
            .to_owned(),
        "  client-ca/ peer-ca/: the two CAs, which stay on this machine".to_owned(),
        "  admin/: the certificate and password of the user root".to_owned(),
        format!("  {}: each member's {CONFIG} and certificates", names.join(" ")),
    ];
    let saved = match contexts {
        Some(files) => save_context(&dir, &founders, &name, &files, saved),
        None => Err(CommandError::failure("HOME is not set")),
    };
    report.push(saved.unwrap_or_else(|error| format!("Could not save a context: {error}")));
    if founders.len().is_multiple_of(2) {
        let fewer = founders.len() - 1;
        report.push(format!(
            "Note: {} members tolerate no more failures than {fewer} would.",
            fewer + 1
        ));
    }
    report.push("\nInstall Callboard on each host, and start the members:".to_owned());
    report.extend(dir.installation_commands(&founders, environment));
    let flag = dir.selecting_flag(environment);
    report.extend([
        "Then create a user for an application:".to_owned(),
        format!("  callboard setup client web --read /app/{flag}"),
        format!(
            "The dashboard will be at {}/ui/. Sign in as root, with the password in {}.",
            founders[0].client_url(),
            dir.files.shown("admin/password")
        ),
    ]);
    console.print_all(report);
    Ok(())
}

/// Returns the name of the cluster's context. Fails if another cluster has it.
fn context_name(dir: &Path, saved: &SavedContexts) -> Result<String, CommandError> {
    let dir = resolved(dir)?;
    let name = dir.file_name().unwrap_or_default().to_string_lossy().into_owned();
    match saved.contexts.get(&name) {
        Some(context) if context.cert != Some(dir.join("admin/client.crt")) => {
            Err(CommandError::failure(format!("the context {name} belongs to another cluster"))
                .with_hint(format!(
                    "choose a directory with another name, or run `callboard context delete {}`",
                    shell_quoted(&name)
                )))
        }
        _ => Ok(name),
    }
}

fn describe(
    dir: &mut ClusterDir,
    founders: &[MemberAddress],
    new: &NewCluster,
) -> Result<(), CommandError> {
    if let Some(days) = new.days {
        dir.description.set_days(days);
    }
    for name in &new.names {
        dir.description.add_name(None, &normalized_host(name));
    }
    for founder in founders {
        dir.place_member(founder);
    }
    // The hosts get only the hash, so that their files do not reveal the password.
    let root_password_hash =
        bcrypt::hash(dir.write_user(ROOT, None)?, Config::default().bcrypt_cost)
            .map_err(|error| CommandError::failure(format!("cannot hash the password: {error}")))?;
    dir.state.founding = Some(Founding { token: random_word(), root_password_hash });
    dir.refresh_members(founders, Renewal::IfNeeded);
    dir.check(|_| true)
}

/// Saves the administrator's context, and returns a line for the report. It does not displace
/// another context, to which the user's next command may be meant to go.
fn save_context(
    dir: &ClusterDir,
    founders: &[MemberAddress],
    name: &str,
    files: &ContextFiles,
    mut saved: SavedContexts,
) -> Result<String, CommandError> {
    let endpoints = founders.iter().map(MemberAddress::client_url).collect();
    saved.contexts.insert(name.to_owned(), dir.context(ROOT, endpoints)?);
    let is_current = saved.current.get_or_insert_with(|| name.to_owned()) == name;
    files.store(&saved)?;
    let next = if is_current {
        "Commands now use it.".to_owned()
    } else {
        format!("`callboard context use {}` switches to it.", shell_quoted(name))
    };
    let path = files.contexts_path();
    Ok(format!("Saved the context {name} in {}. {next}", path.display()))
}
