//! `callboard context`: manages named cluster configurations.

use std::fmt::Write as _;

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::password,
    output::{Report, Table, Text, to_json},
    saved_contexts::{ContextFiles, SavedContext, SavedContexts},
};
use serde::Serialize;

/// Manage named connection profiles
///
/// A context stores a cluster's endpoints, certificates and user. Flags and environment variables
/// take precedence over it. To use a different context for one command, pass --context NAME, which
/// overrides the variables for the endpoints and the CA, or set `CALLBOARD_CONTEXT`. To use none,
/// pass --context "".
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard context save prod --endpoints https://10.0.0.1:2379 --cacert ca.pem --user root
  callboard context use prod
  callboard get --context staging /app/version")]
pub struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(clap::Subcommand, Debug)]
enum ContextCommand {
    /// Save the given connection options as a context. Omitted options are unchanged
    #[command(after_help = "Examples:
  callboard context save local --endpoints 127.0.0.1:2379
  callboard context save prod --endpoints https://db1:2379,https://db2:2379 --cacert ca.pem
  callboard context save prod --user root --save-password")]
    Save {
        /// The context name
        name: String,
        /// Also save the password, in a file that only you can read
        #[arg(long)]
        save_password: bool,
    },
    /// Set the current context
    #[command(after_help = "Examples:
  callboard context use prod
  callboard context use --none")]
    Use {
        /// The context name
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Unset the current context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List all contexts
    #[command(visible_alias = "ls", after_help = "Examples:\n  callboard context list")]
    List,
    /// Show a context's options
    #[command(after_help = "Examples:\n  callboard context show\n  callboard context show prod")]
    Show {
        /// The context name [default: the current context]
        name: Option<String>,
    },
    /// Delete a context and its password
    #[command(visible_alias = "rm", after_help = "Examples:\n  callboard context delete old")]
    Delete {
        /// The context name
        name: String,
    },
}

#[expect(clippy::unused_async, reason = "all commands have the same signature")]
pub async fn run(context: &Context, args: ContextArgs) -> Result<(), CommandError> {
    let files = ContextFiles::find(&context.environment).ok_or_else(|| {
        CommandError::new(
            ExitStatus::Io,
            "cannot locate the saved contexts: set HOME or XDG_CONFIG_HOME",
        )
    })?;
    let mut saved = files.load()?;
    let chosen = context.global.context.clone().filter(|name| !name.is_empty());
    match args.command {
        ContextCommand::Save { name, save_password } => {
            save(context, &files, saved, &name, save_password)
        }
        ContextCommand::Use { name, .. } => {
            if let Some(name) = &name {
                saved.get(name)?;
            }
            saved.current.clone_from(&name);
            files.store(&saved)?;
            say(
                context,
                &match &name {
                    Some(name) => format!("switched to context {name}"),
                    None => "unset the current context".to_owned(),
                },
            )?;
            if let Some(other) = chosen.filter(|chosen| name.as_ref() != Some(chosen)) {
                eprintln!("callboard: CALLBOARD_CONTEXT is set, so this shell still uses {other}");
            }
            Ok(())
        }
        ContextCommand::List if saved.contexts.is_empty() && context.output.is_human_readable => {
            eprintln!("no contexts: `callboard context save NAME --endpoints URLS` saves one");
            Ok(())
        }
        ContextCommand::List => context.print(&ContextList::new(&saved, chosen)),
        ContextCommand::Show { name } => {
            let name = name.or(chosen).or_else(|| saved.current.clone()).ok_or_else(|| {
                let error = CommandError::failure("no context is in use");
                error.with_hint("`callboard context list` shows the saved contexts")
            })?;
            let has_password = files.load_passwords()?.contains_key(&name);
            let settings = saved.get(&name)?.clone();
            context.print(&ShownContext { name, settings, has_password })
        }
        ContextCommand::Delete { name } => {
            saved.get(&name)?;
            files.store_password(&name, None)?;
            saved.contexts.remove(&name);
            saved.current.take_if(|current| *current == name);
            files.store(&saved)?;
            say(context, &format!("deleted {name}"))
        }
    }
}

fn save(
    context: &Context,
    files: &ContextFiles,
    mut saved: SavedContexts,
    name: &str,
    save_password: bool,
) -> Result<(), CommandError> {
    if name.trim().is_empty() {
        return Err(CommandError::input("the context name is empty"));
    }
    let mut global = context.global.clone();
    let old = saved.contexts.get(name).cloned().unwrap_or_default();
    old.complete(&mut global)?;
    if !global.given.contains("user") {
        global.user.clone_from(&old.user);
    }
    let new = SavedContext::from_settings(&global)?;
    let user = global.user.as_deref().unwrap_or_default();
    let password = global.password.clone();
    let password = password.or_else(|| Some(user.split_once(':')?.1.to_owned()));
    if save_password {
        if new.user.is_none() {
            return Err(CommandError::arguments("--save-password requires --user"));
        }
        let password = password.map_or_else(|| password::ask(context.program, "Password: "), Ok)?;
        files.store_password(name, Some(&password))?;
    } else if old.user != new.user || password.is_some() {
        files.store_password(name, None)?;
    }
    let is_current = saved.current.as_deref() == Some(name);
    saved.contexts.insert(name.to_owned(), new);
    files.store(&saved)?;
    say(context, &format!("saved {name}"))?;
    if context.output.is_human_readable && !is_current {
        eprintln!("`callboard context use {name}` makes it the default");
    }
    Ok(())
}

/// Prints a confirmation line.
fn say(context: &Context, message: &str) -> Result<(), CommandError> {
    let mut text = context.output.text();
    text.data_line(message.as_bytes());
    context.output.write(&text.into_bytes())
}

/// The output of `list`.
#[derive(Serialize)]
struct ContextList {
    /// The context that commands use.
    current: Option<String>,
    contexts: Vec<ListedContext>,
}

#[derive(Serialize)]
struct ListedContext {
    name: String,
    #[serde(flatten)]
    settings: SavedContext,
}

impl ContextList {
    fn new(saved: &SavedContexts, chosen: Option<String>) -> ContextList {
        let contexts = saved.contexts.iter().map(|(name, settings)| ListedContext {
            name: name.clone(),
            settings: settings.clone(),
        });
        ContextList {
            current: chosen.or_else(|| saved.current.clone()),
            contexts: contexts.collect(),
        }
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let rows = self.contexts.iter().map(|context| {
            let is_current = self.current.as_ref() == Some(&context.name);
            let settings = &context.settings;
            vec![
                if is_current { "*" } else { "" }.to_owned(),
                context.name.clone(),
                settings.discovery_srv.clone().unwrap_or_else(|| settings.endpoints.join(",")),
                settings.user.clone().unwrap_or_default(),
            ]
        });
        rows.collect()
    }
}

impl Report for ContextList {
    fn simple(&self, text: &mut Text) {
        for context in &self.contexts {
            text.data_line(context.name.as_bytes());
        }
    }

    fn table(&self) -> Option<Table> {
        let headings = ["in use", "name", "endpoints", "user"].map(str::to_owned).to_vec();
        Some(Table { headings, rows: self.rows() })
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}

/// The output of `show`.
#[derive(Serialize)]
struct ShownContext {
    name: String,
    #[serde(flatten)]
    settings: SavedContext,
    #[serde(rename = "has-password")]
    has_password: bool,
}

impl Report for ShownContext {
    fn simple(&self, text: &mut Text) {
        _ = writeln!(text, "# {}", self.name);
        text.data(toml::to_string(&self.settings).unwrap_or_default().as_bytes());
        if self.has_password {
            _ = writeln!(text, "# with a saved password");
        }
    }

    fn json(&self) -> Option<String> {
        to_json(self)
    }
}
