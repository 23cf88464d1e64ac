//! `callboard get`: prints keys with their values.

use std::ffi::OsString;

use callboard_client::{
    context::Context,
    error::{CommandError, ExitStatus},
    input::arguments::{is_serializable, parse_option_number},
    output::{Report as _, kv_responses::Page, without_control_characters},
    rpc::{
        RpcError,
        api::etcdserverpb::{
            RangeRequest, RangeResponse,
            range_request::{SortOrder, SortTarget},
        },
    },
    settings::Format,
};
use callboard_common::endpoint_failure::EndpointFailure;
use futures_util::stream;
use tokio::time::timeout;

use crate::keys::range::{self, Pages};

/// Print keys and their values
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  callboard get /app/greeting
  callboard get --prefix /app/ --keys-only
  callboard get --prefix /app/ --sort-by modify --order descend --limit 10")]
#[command(override_usage = "callboard get [OPTIONS] <KEY> [RANGE_END]")]
pub struct GetArgs {
    /// The key, optionally followed by the exclusive end of a range
    #[arg(value_names = ["KEY", "RANGE_END"])]
    keys: Vec<OsString>,
    /// Print all keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Print KEY and all keys after it
    #[arg(long)]
    from_key: bool,
    /// Print at most this many keys
    #[arg(long, value_name = "NUMBER", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true)]
    limit: i64,
    /// Sort by key, value, version, create (revision) or modify (revision)
    #[arg(long, value_name = "FIELD", default_value = "", hide_default_value = true)]
    sort_by: String,
    /// Sort in this order: ascend or descend
    #[arg(long, value_name = "ORDER", default_value = "", hide_default_value = true)]
    order: String,
    /// Read the keys as of this revision
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true)]
    rev: i64,
    /// Print only the keys
    #[arg(long)]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long)]
    count_only: bool,
    /// Print only the values
    #[arg(long)]
    print_value_only: bool,
    /// Linearizable (l), or serializable (s), which may return stale data
    #[arg(long, value_name = "l|s", default_value = "l")]
    consistency: String,
    /// Print only keys that were created at this revision or later
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true, hide_short_help = true)]
    min_create_rev: i64,
    /// Print only keys that were created at this revision or earlier
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true, hide_short_help = true)]
    max_create_rev: i64,
    /// Print only keys that were last modified at this revision or later
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true, hide_short_help = true)]
    min_mod_rev: i64,
    /// Print only keys that were last modified at this revision or earlier
    #[arg(long, value_name = "REVISION", value_parser = parse_option_number)]
    #[arg(default_value = "0", hide_default_value = true, hide_short_help = true)]
    max_mod_rev: i64,
    /// Read the keys as one stream instead of in pages; needs etcd 3.7 or Callboard
    #[arg(long, hide_short_help = true)]
    stream: bool,
}

impl GetArgs {
    pub fn request(&self) -> Result<RangeRequest, CommandError> {
        if self.keys.is_empty() {
            return Err(CommandError::arguments(
                "get command needs one argument as key and an optional argument as range_end",
            ));
        }
        let (key, range_end) = range::from_arguments(&self.keys, self.prefix, self.from_key)?;
        if self.keys_only && self.count_only {
            return Err(CommandError::arguments(
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ));
        }
        let rejected = |message| CommandError::new(ExitStatus::BadFeature, message);
        let serializable = is_serializable(&self.consistency)?;
        let sort_order = match self.order.to_uppercase().as_str() {
            "" => SortOrder::None,
            "ASCEND" => SortOrder::Ascend,
            "DESCEND" => SortOrder::Descend,
            _ => return Err(rejected(format!("bad sort order {}", self.order))),
        };
        let sort_target = match self.sort_by.to_uppercase().as_str() {
            "" | "KEY" => SortTarget::Key,
            "CREATE" => SortTarget::Create,
            "MODIFY" => SortTarget::Mod,
            "VALUE" => SortTarget::Value,
            "VERSION" => SortTarget::Version,
            _ => return Err(rejected(format!("bad sort target {}", self.sort_by))),
        };
        // Ranges are already in this order. An explicit sort would make the server read all keys
        // before applying the limit.
        let is_sorted = sort_target == SortTarget::Key && sort_order == SortOrder::Ascend;
        Ok(RangeRequest {
            key,
            range_end,
            limit: self.limit,
            revision: self.rev.max(0),
            sort_order: if is_sorted { SortOrder::None } else { sort_order }.into(),
            sort_target: sort_target.into(),
            serializable,
            keys_only: self.keys_only,
            count_only: self.count_only,
            min_mod_revision: self.min_mod_rev,
            max_mod_revision: self.max_mod_rev,
            min_create_revision: self.min_create_rev,
            max_create_revision: self.max_create_rev,
        })
    }
}

pub async fn run(context: &Context, args: GetArgs) -> Result<(), CommandError> {
    let output = &context.output;
    if output.is_human_readable && args.keys.len() > 2 {
        let message = "get takes one key, or the start and the end of a range\n\
                       use --prefix for all keys with a common prefix";
        return Err(CommandError::arguments(message));
    }
    let request = args.request()?;
    if args.count_only && output.is_etcdctl && output.format != Format::Fields {
        let message = "--count-only is only for `--write-out=fields`";
        return Err(CommandError::arguments(message));
    }
    if args.print_value_only && output.format != Format::Simple {
        let message = "print-value-only is only for `--write-out=simple`";
        return Err(CommandError::arguments(message));
    }
    // `RangeStream` returns keys only in key order, and a sort target implies an order.
    let is_streamed = args.stream
        && (request.sort_target() == SortTarget::Key || request.sort_order() != SortOrder::None);
    if output.format == Format::Table && is_streamed {
        return context.print(&read_stream(context, request).await?);
    } else if output.format == Format::Table {
        return print_table(context, request).await;
    }
    let mut pages = Pages::new(context, request.clone());
    let mut streamed =
        if is_streamed { Some(read_stream(context, request.clone()).await?) } else { None };
    let mut is_first = true;
    let (mut count, mut is_truncated) = (0, false);
    while let Some(mut response) = if is_streamed { streamed.take() } else { pages.next().await? } {
        if is_first {
            count = response.count;
        }
        response.count = count;
        let page =
            Page { response: &response, is_first, is_last: is_streamed || pages.is_finished() };
        let mut text = output.text();
        match output.format {
            Format::Simple if args.count_only => text.line(&count.to_string()),
            Format::Simple if args.print_value_only => {
                response.kvs.iter().for_each(|key_value| text.data_line(&key_value.value));
            }
            Format::Simple if output.is_human_readable => response.terminal(&mut text),
            Format::Simple => response.simple(&mut text),
            Format::Fields => page.fields(&mut text),
            Format::Json => text = page.json().unwrap_or_default().into(),
            Format::Protobuf | Format::Table => text = page.protobuf().into(),
        }
        output.write(&text.into_bytes())?;
        is_first = false;
        is_truncated = response.more;
    }
    if is_truncated {
        note_truncation(context, request.limit);
    }
    if count == 0 && output.is_human_readable && output.format == Format::Simple && !args.count_only
    {
        explain_nothing(context, request).await;
    }
    Ok(())
}

/// Reads a range with the `RangeStream` RPC. Only the last chunk has the header, which most formats
/// print first, so the chunks are merged.
async fn read_stream(
    context: &Context,
    request: RangeRequest,
) -> Result<RangeResponse, CommandError> {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    if request.sort_order() != SortOrder::None || filters != [0; 4] {
        return Err(CommandError::arguments("--stream cannot sort, or filter by revision"));
    }
    let (client, limit) = (context.client().await?, context.global.command_timeout());
    let endpoint = client.wait_for_endpoint(limit).await?;
    let attempts = vec![(endpoint.to_owned(), EndpointFailure::other("the stream has stalled"))];
    let timed_out = |_| RpcError::Timeout { attempts: attempts.clone(), after: limit };
    let chunks = timeout(limit, client.stream_from(endpoint, stream::iter([request])));
    let (mut chunks, mut all) = (chunks.await.map_err(timed_out)??, RangeResponse::default());
    loop {
        let next = timeout(limit, chunks.message()).await.map_err(timed_out)?;
        let Some(next) = next.map_err(|status| client.failed(endpoint, &status))? else {
            return Ok(all);
        };
        let chunk = next.range_response.unwrap_or_default();
        all.kvs.extend(chunk.kvs);
        all = RangeResponse { kvs: all.kvs, ..chunk };
    }
}

/// Prints a table, which requires reading all keys first.
async fn print_table(context: &Context, request: RangeRequest) -> Result<(), CommandError> {
    let limit = request.limit;
    let mut pages = Pages::new(context, request);
    let mut all = RangeResponse::default();
    while let Some(page) = pages.next().await? {
        all.kvs.extend(page.kvs);
        all.more = page.more;
    }
    context.print(&all)?;
    if all.more {
        note_truncation(context, limit);
    }
    Ok(())
}

/// Tells an interactive user that `--limit` has cut the output short.
fn note_truncation(context: &Context, limit: i64) {
    if context.output.is_human_readable {
        context.note(format_args!("more keys match than --limit {limit} shows"));
    }
}

/// Tells the user that nothing was found, and whether `--prefix` would match anything.
async fn explain_nothing(context: &Context, request: RangeRequest) {
    if !request.range_end.is_empty() {
        context.note("no keys in this range");
        return;
    }
    let key = without_control_characters(&request.key);
    let range_end = range::prefix_end(&request.key);
    let with_prefix = RangeRequest { range_end, count_only: true, ..request };
    // The user may lack permission to read other keys.
    match context.call(with_prefix).await.map_or(0, |response| response.count) {
        0 => context.note(format!("key {key} not found")),
        count => context.note(format!("key {key} not found, but --prefix matches {count}")),
    }
}
