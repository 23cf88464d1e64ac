//! The last step of `callboard backup restore --only`: makes a prefix in the running cluster match
//! its contents at the restore point.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use callboard_client::{
    context::Context,
    error::CommandError,
    output::shown,
    progress::Progress,
    rpc::{client::Client, endpoints::address_of, http_client, tls::is_secure_by_default},
};
use callboard_common::{
    http1::{HttpClient, HttpError},
    percent::encode_path,
};
use futures_util::{StreamExt as _, stream};
use http::{Method, Request, StatusCode, header};
use http_body_util::Full;
use jiff::Timestamp;
use prost::Message as _;

use super::backup_compare;
use crate::keys::changes::{self, PlannedChange};

/// The v2 API's error codes for a missing node, and for one that is in the way.
const KEY_NOT_FOUND: i64 = 100;
const NOT_A_DIRECTORY: i64 = 104;
const NODE_EXISTS: i64 = 105;
/// The statuses of a member that is overloaded or has no leader.
const TEMPORARY_FAILURES: [StatusCode; 3] = [
    StatusCode::TOO_MANY_REQUESTS,
    StatusCode::INTERNAL_SERVER_ERROR,
    StatusCode::SERVICE_UNAVAILABLE,
];
/// The number of directories that are read at a time.
const PARALLEL_READS: usize = 32;

/// A prefix at the restore point. The server crate reads it from the backup.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PrefixContents {
    /// The prefix, which ends with a slash.
    #[prost(bytes = "bytes", tag = "1")]
    pub prefix: Bytes,
    /// The permanent keys, sorted.
    #[prost(message, repeated, tag = "2")]
    pub keys: Vec<RestoredKey>,
    /// The keys that had a lease or a TTL. They are neither restored nor deleted.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub leased: Vec<Bytes>,
    /// The permanent v2 directories that contain no permanent key, parents first.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub directories: Vec<Bytes>,
}

impl PrefixContents {
    /// Whether a directory contains the prefix, or a key that is restored.
    fn has_nodes_below(&self, path: &[u8]) -> bool {
        let folder = [path, b"/"].concat();
        let next = self.keys.get(self.keys.partition_point(|restored| restored.key < folder));
        self.prefix.starts_with(&folder) || next.is_some_and(|it| it.key.starts_with(&folder))
    }
}

/// A key and its value at the restore point.
#[derive(Clone, PartialEq, prost::Message)]
pub struct RestoredKey {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

/// Restore a prefix from the contents of a backup
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:\n  callboard backup restore --only /app/")]
pub struct BackupPrefixArgs {
    /// The contents of the prefix
    file: PathBuf,
    #[command(flatten)]
    options: PrefixOptions,
}

/// How a prefix is restored.
#[derive(clap::Args, Debug)]
pub struct PrefixOptions {
    /// Show the differences without applying them
    #[arg(long)]
    pub dry_run: bool,
    /// Do not prompt for confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// The contents may predate the requested restore point, and the user has not accepted that
    #[arg(long)]
    pub unconfirmed_earlier: bool,
    /// The requested time, if it is after the end of the backup
    #[arg(long)]
    pub until: Option<Timestamp>,
    /// With --until, the ID of the backup's cluster, in decimal
    #[arg(long, default_value_t)]
    pub backup_cluster: u64,
    /// With --until, the latest revision in the backup
    #[arg(long, default_value_t)]
    pub backup_revision: i64,
}

/// Runs the command.
pub async fn run(context: &Context, args: BackupPrefixArgs) -> Result<(), CommandError> {
    let file =
        fs::read(&args.file).map_err(|error| CommandError::io(args.file.display(), &error))?;
    let contents = PrefixContents::decode(Bytes::from(file));
    let contents = contents.map_err(|error| CommandError::input(error.to_string()))?;
    restore(context, &contents, &args.options).await
}

/// Restores the prefix. As with `apply`, exit status 2 means that a dry run found differences.
pub async fn restore(
    context: &Context,
    contents: &PrefixContents,
    options: &PrefixOptions,
) -> Result<(), CommandError> {
    let with_status = |error, status| CommandError { program_status: Some(status), ..error };
    match apply_differences(context, contents, options).await {
        Ok(true) if options.dry_run => Err(with_status(CommandError::failure(""), 2)),
        Ok(_) => Ok(()),
        Err(error) if error.exit_code() == 2 => Err(with_status(error, 1)),
        Err(error) => Err(error),
    }
}

/// Returns whether there were differences.
async fn apply_differences(
    context: &Context,
    contents: &PrefixContents,
    options: &PrefixOptions,
) -> Result<bool, CommandError> {
    let mut changes = plan_keys(context, contents).await?;
    let (client, http) = (context.client().await?, http_client::from_settings(&context.global)?);
    let directories = Directories { context, client, http };
    directories.keep_expiring_keys(contents, &mut changes).await?;
    let missing = directories.missing(&contents.directories).await?;
    let wanted = if missing.is_some() { &contents.directories[..] } else { &[] };
    let missing = missing.unwrap_or_else(|| {
        let count = contents.directories.len();
        context.note(format_args!("skipping empty directories (the v2 API is disabled): {count}"));
        Vec::new()
    });
    if changes.is_empty() && missing.is_empty() {
        context.note("no differences");
        return Ok(false);
    }
    for change in &changes {
        let mut text = context.output.text();
        change.difference().print(&context.output, &mut text);
        context.output.write(&text.into_bytes())?;
    }
    for path in &missing {
        context.output.write(format!("+ {}/ (empty directory)\n", shown(path)).as_bytes())?;
    }
    let summary = match (changes::summary(&changes), missing.len()) {
        (keys, 0) => keys.to_string(),
        (_, count) if changes.is_empty() => format!("empty directories: {count}"),
        (keys, count) => format!("{keys}; empty directories: {count}"),
    };
    if options.dry_run {
        context.note(format_args!("dry run: would write these changes ({summary})"));
        return Ok(true);
    }
    changes::warn_if_split(context, &changes, true);
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    let question = "These keys may be older than the requested restore point. Use them anyway?";
    let mut is_earlier = options.unconfirmed_earlier;
    if let Some(time) = options.until.filter(|_| is_earlier) {
        let (cluster, revision) = (options.backup_cluster, options.backup_revision);
        is_earlier =
            backup_compare::is_complete(context, cluster, revision, time).await != Some(true);
    }
    if is_earlier && !(is_interactive && !options.yes && context.ask(question)?) {
        let message = "nothing was restored: the backup does not reach the restore point";
        return Err(CommandError::failure(message)
            .with_hint("--accept-earlier restores the earlier state that is shown above"));
    }
    if is_interactive
        && !options.yes
        && !context.ask(&format!("{summary}. Apply these changes?"))?
    {
        return Err(CommandError::failure("nothing was restored"));
    }
    changes::write(context, &changes, true).await?;
    // Deleting the last key of a directory can remove that too, so all of them are created.
    for path in wanted {
        let hint = "the keys are restored; run the command again for the directories";
        directories.create(path).await.map_err(|error| error.with_hint(hint))?;
    }
    context.note(format_args!("written: {summary}"));
    Ok(true)
}

/// Returns the changes to the keys. A key that has a lease now, or had one then, is left alone.
async fn plan_keys(
    context: &Context,
    contents: &PrefixContents,
) -> Result<Vec<PlannedChange>, CommandError> {
    let entries =
        contents.keys.iter().map(|restored| (restored.key.clone(), restored.value.clone()));
    let mut changes = changes::to_write(context, entries.collect()).await?;
    let planned = changes.len();
    changes.retain(|change| change.before.as_ref().is_none_or(|key| key.lease == 0));
    if let skipped @ 1.. = planned - changes.len() {
        context.note(format_args!("skipping keys that now have a lease: {skipped}"));
    }
    let restored = contents.keys.iter().map(|restored| &restored.key);
    let mut kept: Vec<Bytes> = restored.chain(&contents.leased).cloned().collect();
    kept.sort_unstable();
    changes.append(&mut changes::to_delete(context, &contents.prefix, &kept).await?);
    changes.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(changes)
}

/// Reads and creates directories, which only the v2 API can do.
struct Directories<'a> {
    context: &'a Context,
    client: &'a Client,
    http: HttpClient,
}

/// The body of a v2 response. It has either an error or a node.
#[derive(Default, serde::Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct V2Response {
    error_code: i64,
    message: String,
    node: V2Node,
}

/// A node without its children.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct V2Node {
    dir: bool,
    expiration: Option<String>,
}

impl Directories<'_> {
    /// Drops the deletions of keys that expire with a directory. The v3 API shows no lease for them.
    async fn keep_expiring_keys(
        &self,
        contents: &PrefixContents,
        changes: &mut Vec<PlannedChange>,
    ) -> Result<(), CommandError> {
        let deleted = changes.iter().filter(|change| change.after.is_none());
        let mut paths: BTreeSet<Bytes> = deleted.flat_map(|change| parents(&change.key)).collect();
        // A response has all values in the directory, so skip directories known to have had no TTL.
        paths.retain(|path| !contents.has_nodes_below(path));
        let progress = Progress::counting(self.context, paths.len() as u64, "Reading directories");
        let mut responses = stream::iter(paths)
            .map(async |path| (self.send(Method::GET, &path, "quorum=true").await, path))
            .buffer_unordered(PARALLEL_READS);
        let (mut expiring, mut failure) = (BTreeSet::new(), None);
        while let Some((response, path)) = responses.next().await {
            progress.add(1);
            let cause = match response {
                Ok((status, V2Response { node, .. })) if status.is_success() => {
                    expiring.extend((node.dir && node.expiration.is_some()).then_some(path));
                    continue;
                }
                // The v2 API is disabled.
                Ok((StatusCode::NOT_FOUND, V2Response { error_code: 0, .. })) => break,
                Ok((_, V2Response { error_code: KEY_NOT_FOUND | NOT_A_DIRECTORY, .. })) => continue,
                Ok((status, _)) if TEMPORARY_FAILURES.contains(&status) => {
                    return Err(unread(&path, status));
                }
                Err(cause @ HttpError::Timeout(_)) => return Err(unread(&path, cause)),
                // The endpoint may serve only gRPC.
                Ok((status, _)) => status.to_string(),
                Err(cause) => cause.to_string(),
            };
            failure = Some((path, cause));
            break;
        }
        drop(progress);
        if let Some((path, cause)) = failure {
            self.context.note(format_args!(
                "warning: cannot read the directory {} ({cause}), so the deletions may include \
                 keys in v2 directories with a TTL",
                shown(&path)
            ));
        }
        let planned = changes.len();
        changes
            .retain(|it| it.after.is_some() || !parents(&it.key).any(|it| expiring.contains(&it)));
        if let kept @ 1.. = planned - changes.len() {
            self.context.note(format_args!("keeping newer keys in a directory with a TTL: {kept}"));
        }
        Ok(())
    }

    /// Returns the paths that do not exist, or `None` if the v2 API is disabled.
    async fn missing<'a>(
        &self,
        paths: &'a [Bytes],
    ) -> Result<Option<Vec<&'a Bytes>>, CommandError> {
        let mut missing = Vec::new();
        for path in paths {
            let response = self.send(Method::GET, path, "quorum=true").await;
            let (status, body) = response.map_err(|cause| failed(path, cause))?;
            match body.error_code {
                _ if status.is_success() => {}
                KEY_NOT_FOUND | NOT_A_DIRECTORY => missing.push(path),
                0 if status == StatusCode::NOT_FOUND => return Ok(None),
                _ => return Err(failed(path, format_args!("{status}: {}", body.message))),
            }
        }
        Ok(Some(missing))
    }

    async fn create(&self, path: &[u8]) -> Result<(), CommandError> {
        let response = self.send(Method::PUT, path, "dir=true&prevExist=false").await;
        let (status, body) = response.map_err(|cause| failed(path, cause))?;
        if status.is_success() || body.error_code == NODE_EXISTS {
            return Ok(());
        }
        Err(failed(path, format_args!("{status}: {}", body.message)))
    }

    /// Sends a request to the endpoint that served the keys.
    async fn send(
        &self,
        method: Method,
        path: &[u8],
        query: &str,
    ) -> Result<(StatusCode, V2Response), HttpError> {
        let (client, global) = (self.client, &self.context.global);
        let address = address_of(client.current_endpoint(), is_secure_by_default(global));
        let address =
            address.ok_or_else(|| HttpError::Url(client.current_endpoint().to_owned()))?;
        let uri = format!("/v2/keys{}?{query}", encode_path(path));
        let mut request = Request::builder().method(method).uri(&uri);
        if let Some(user) = client.credentials() {
            let encoded = BASE64_STANDARD.encode(format!("{}:{}", user.name, user.password));
            request = request.header(header::AUTHORIZATION, format!("Basic {encoded}"));
        }
        let request = request.body(Full::default()).map_err(|_| HttpError::Url(uri))?;
        let response = self.http.send(&address, request, Some(global.command_timeout())).await?;
        Ok((response.status(), serde_json::from_slice(response.body()).unwrap_or_default()))
    }
}

/// Returns the v2 directories above a key, except the root.
fn parents(key: &Bytes) -> impl Iterator<Item = Bytes> {
    let ends = (1..key.len()).filter(|&at| key[0] == b'/' && key[at] == b'/');
    // The v2 API would normalize these paths.
    let is_clean =
        |path: &Bytes| !["/", "/.", "/.."].iter().any(|it| path.ends_with(it.as_bytes()));
    ends.map(|at| key.slice(..at)).take_while(is_clean)
}

fn unread(path: &[u8], cause: impl std::fmt::Display) -> CommandError {
    CommandError::failure(format!("cannot read the directory {}: {cause}", shown(path)))
        .with_hint("nothing was restored; run the command again")
}

fn failed(path: &[u8], cause: impl std::fmt::Display) -> CommandError {
    CommandError::failure(format!("cannot restore the directory {}: {cause}", shown(path)))
}
