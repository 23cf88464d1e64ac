//! `callboard setup cluster`: writes the directory of a new cluster, and saves a context for it.

use std::path::{Path, PathBuf};

use callboard_client::{
    error::CommandError,
    input::quoting::shell_quoted,
    saved_contexts::{ContextFiles, SavedContexts},
};

use super::{
    console::Console,
    directory::{ClusterDir, Founding, Owner, Renewal, ValidityArgs, random_word},
    files::resolved,
    member_files::CONFIG,
    names::{MemberAddress, normalized_host},
};
use crate::{config::Config, storage::mvcc::auth::ROOT};

/// Write the CAs, certificates and configuration files of a new cluster
///
/// The cluster has TLS and authentication from its first request. The command contacts no host. It
/// saves an administrator's context under the name of the directory.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod
  callboard setup cluster n1=db.example.com --dir staging")]
pub(super) struct ClusterArgs {
    /// Each member's name, and the IP address or host name of its host
    #[arg(value_name = "NAME=HOST", required = true)]
    members: Vec<String>,
    /// The directory to create. It holds the CAs' keys, so keep it private
    #[arg(long)]
    dir: PathBuf,
    /// Further names for every member's certificate, such as that of a load balancer
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    names: Vec<String>,
    #[command(flatten)]
    validity: ValidityArgs,
}

pub(super) fn run(args: &ClusterArgs, console: &mut Console<'_>) -> Result<(), CommandError> {
    let environment = console.environment;
    let founders = MemberAddress::parse_founders(&args.members)?;
    let contexts = ContextFiles::find(environment);
    let saved = contexts.as_ref().map(ContextFiles::load).transpose()?.unwrap_or_default();
    let name = context_name(&args.dir, &saved)?;

    let mut dir = ClusterDir::create(&args.dir)?;
    describe(&mut dir, &founders, args)?;
    dir.save(console)?;

    let names: Vec<String> = founders.iter().map(|it| format!("{}/", it.name)).collect();
    let mut report = vec![
        format!(
            "Wrote {}, with certificates that are valid for {} days:",
            args.dir.display(),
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
    args: &ClusterArgs,
) -> Result<(), CommandError> {
    if let Some(days) = args.validity.days {
        dir.description.set_days(days);
    }
    for name in &args.names {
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
