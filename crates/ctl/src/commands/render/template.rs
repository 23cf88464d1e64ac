//! Loads and renders templates.
//!
//! A template reveals which keys it needs only while it is being rendered, and the name of one key
//! may depend on the value of another. It is therefore rendered on a thread that requests each key
//! from the async runtime and waits for it.

use std::{
    collections::BTreeMap,
    error::Error as _,
    fs,
    io::{self, Read as _},
    path::{Component, Path, PathBuf},
    sync::{Arc, OnceLock},
    thread,
};

use callboard_client::{
    context::Context, error::CommandError, rpc::api::etcdserverpb::RangeRequest,
};
use callboard_common::text;
use fancy_regex::Regex;
use minijinja::{
    AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, syntax::SyntaxConfig,
};
use tokio::sync::{mpsc, oneshot};

use super::{
    comparisons, conditions,
    filters::{self, failed},
    functions::{self, Fetch, Purpose},
    undefined,
};
use crate::{
    commands::services::explain_unreadable_drains, documents::reader::suspect_character,
    keys::source::RangeReader,
};

/// The stack size of the rendering thread, which matches that of a main thread.
const STACK_BYTES: usize = 8 << 20;
/// Matches the start of an action in Go's templates: a field, a variable, a comment, a keyword, or a
/// function whose arguments have no parentheses.
const GO_ACTION: &str =
    r#"\{\{-?\s*([.$]|/\*|(range|if|else|with|end|define|template)[\s}]|\w+\s+["`$.])"#;
const GO_HINT: &str = r#"this looks like Go's template syntax, but templates use Jinja
write {{ key("/app/port") }} or {% for server in keys("/app/servers/") %}
to keep Go's syntax in the result, enclose it in {% raw %} and {% endraw %}"#;

/// A template that is ready to be rendered.
pub struct Template {
    name: String,
    environment: Environment<'static>,
    variables: Arc<BTreeMap<String, String>>,
    services_prefix: String,
}

/// The result of rendering a template.
pub struct Rendered {
    /// The rendered text, or the rendering error.
    pub text: Result<String, CommandError>,
    /// The keys and folders that the template read.
    pub requests: Vec<RangeRequest>,
}

impl Template {
    /// Reads and parses a template; `-` means standard input.
    pub fn load(
        context: &Context,
        path: &Path,
        services_prefix: &str,
    ) -> Result<Template, CommandError> {
        let name = path.display().to_string();
        let mut bytes = Vec::new();
        let read = match name.as_str() {
            "-" => io::stdin().lock().read_to_end(&mut bytes).map(|_| ()),
            _ => fs::read(path).map(|read| bytes = read),
        };
        read.map_err(|error| CommandError::io(&name, &error))?;
        let text = text::decode(&bytes)
            .map_err(|error| CommandError::input(format!("{name}: {error}")))?;
        let directory = path.parent().unwrap_or(Path::new("")).to_owned();
        let mut environment = new_environment(directory).map_err(|error| describe(&error))?;
        let source = guard(&text, environment.syntax());
        environment.add_template_owned(name.clone(), source).map_err(|error| describe(&error))?;
        let variables = context.environment.iter().filter_map(|(name, value)| {
            Some((name.to_str()?.to_owned(), value.to_str()?.to_owned()))
        });
        Ok(Template {
            name,
            environment,
            variables: Arc::new(variables.collect()),
            services_prefix: services_prefix.to_owned(),
        })
    }

    /// Renders the template with the keys of `reader`. Fails if they cannot be read.
    pub async fn render(&self, reader: &mut RangeReader<'_>) -> Result<Rendered, CommandError> {
        let (sender, mut fetches) = mpsc::channel(1);
        let (name, mut environment) = (self.name.clone(), self.environment.clone());
        let binary_misuse = Arc::new(OnceLock::new());
        functions::add_to(
            &mut environment,
            sender,
            Arc::clone(&self.variables),
            self.services_prefix.clone(),
            Arc::clone(&binary_misuse),
        );
        let (result, mut rendered) = oneshot::channel();
        let render = move || {
            let text = environment.get_template(&name).and_then(|template| template.render(()));
            _ = result.send(match (text, binary_misuse.get()) {
                (Ok(_), Some(misuse)) => Err(CommandError::input(format!("{name}: {misuse}"))),
                (text, _) => text.map_err(|error| describe(&error)),
            });
        };
        let renderer = thread::Builder::new().stack_size(STACK_BYTES).spawn(render);
        renderer.map_err(|error| CommandError::io("cannot start a thread", &error))?;
        let mut requests = Vec::new();
        loop {
            tokio::select! {
                Some(Fetch { request, purpose, reply }) = fetches.recv() => {
                    let keys = match purpose {
                        Purpose::Content => Some(reader.read(&request).await?),
                        Purpose::Drains => Some(reader.read(&request).await.map_err(|error| {
                            explain_unreadable_drains(error, &self.services_prefix)
                        })?),
                        Purpose::Diagnosis => reader.read_if_permitted(&request).await?,
                    };
                    if keys.is_some() && !requests.contains(&request) {
                        requests.push(request);
                    }
                    _ = reply.send(keys.unwrap_or_default());
                }
                text = &mut rendered => {
                    let text = text.expect("the rendering thread does not panic");
                    return Ok(Rendered { text, requests });
                }
            }
        }
    }
}

/// Creates an environment that includes other templates from `directory`.
fn new_environment(directory: PathBuf) -> Result<Environment<'static>, Error> {
    let mut environment = Environment::new();
    // As in most configuration templating tools, a tag on its own line leaves no blank line.
    let syntax = SyntaxConfig::builder()
        .trim_blocks(true)
        .lstrip_blocks(true)
        .keep_trailing_newline(true)
        .build()?;
    environment.set_syntax(syntax.clone());
    environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
    // Errors name the undefined expression only in debug mode.
    environment.set_debug(true);
    environment.set_auto_escape_callback(|_| AutoEscape::None);
    environment.set_loader(move |name| {
        let source = load_included(&directory, name)?;
        Ok(source.map(|source| guard(&source, &syntax)))
    });
    comparisons::add_to(&mut environment);
    conditions::add_to(&mut environment);
    filters::add_to(&mut environment);
    undefined::add_to(&mut environment);
    Ok(environment)
}

/// Inserts the checks for which the engine has no hooks into the source of a template.
fn guard(source: &str, syntax: &SyntaxConfig) -> String {
    conditions::guard(&undefined::guard(source, syntax), syntax)
}

/// Reads an included template. Its name may come from a key, so it must not leave the directory.
fn load_included(directory: &Path, name: &str) -> Result<Option<String>, Error> {
    let mut parts = Path::new(name).components();
    if !parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir)) {
        return Err(failed(format!(
            "cannot include {name:?}: it is outside the template's directory"
        )));
    }
    match text::read(&directory.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| failed(format!("{name}: {error}"))),
    }
}

/// Formats an error with its location, which may be in an included template.
fn describe(mut error: &Error) -> CommandError {
    while let Some(cause) = error.source().and_then(|cause| cause.downcast_ref()) {
        error = cause;
    }
    let mut message = match (error.kind(), error.detail()) {
        (ErrorKind::InvalidOperation, Some(detail)) => detail.to_owned(),
        (kind @ ErrorKind::UndefinedError, detail) => {
            let cause = detail.map_or_else(|| kind.to_string(), str::to_owned);
            format!("{cause}; correct the name, give a `default`, or select with `defined` first")
        }
        (kind, Some(detail)) => format!("{kind}: {detail}"),
        (kind, None) => kind.to_string(),
    };
    let mut is_go = false;
    if error.kind() == ErrorKind::SyntaxError
        && let (Some(source), Some(line)) = (error.template_source(), error.line())
        && let Some(text) = source.lines().nth(line.saturating_sub(1))
    {
        if let Some(suspect) = suspect_character(text, line) {
            message = format!("{message}; {suspect}");
        }
        is_go = Regex::new(GO_ACTION).and_then(|action| action.is_match(text)).unwrap_or(false);
    }
    let described = CommandError::input(match (error.name(), error.line()) {
        (Some(name), Some(line)) => format!("{name}, line {line}: {message}"),
        _ => message,
    });
    if is_go { described.with_hint(GO_HINT) } else { described }
}
