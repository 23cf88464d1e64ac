//! Resolves member arguments to member IDs and finds the members' client endpoints.

use callboard_client::{
    context::Context,
    error::CommandError,
    rpc::{
        api::etcdserverpb::{Member, MemberListRequest},
        client::Client,
        server_error::ServerErrorKind,
    },
    settings::Program,
};
use callboard_common::quoting::go_quoted;

/// Resolves an argument to a member ID. Accepts a hexadecimal ID or, when invoked as `callboard`, a
/// member name. `message` builds etcdctl's error from the error text of Go's `strconv.ParseUint`.
pub async fn find_id(
    context: &Context,
    argument: &str,
    message: impl Fn(String) -> String,
) -> Result<u64, CommandError> {
    let id = parse_id(argument);
    if context.program != Program::Callboard {
        return id.map_err(|error| CommandError::arguments(message(error)));
    }
    let request = MemberListRequest { linearizable: false };
    let members = context.call(request).await?.members;
    match find(&members, argument)? {
        Some(member) => Ok(member.id),
        // Let the server report that the member does not exist.
        None => id.map_err(|_| {
            let error = CommandError::arguments(format!("member {argument:?} not found"));
            error.with_hint(format!("members: {}", names(&members)))
        }),
    }
}

/// Returns the member with this ID or, failing that, with this name. Fails if several have the name.
pub fn find<'a>(members: &'a [Member], argument: &str) -> Result<Option<&'a Member>, CommandError> {
    let id = parse_id(argument).ok();
    let mut named = members.iter().filter(|member| member.name == argument.trim());
    match (members.iter().find(|member| Some(member.id) == id), named.next(), named.next()) {
        (None, Some(_), Some(_)) => {
            let error = CommandError::arguments(format!("several members are named {argument:?}"));
            Err(error.with_hint("use the ID that `callboard member list` shows"))
        }
        (with_id, with_name, _) => Ok(with_id.or(with_name)),
    }
}

/// Returns whether a member is a learner that is never promoted, and serves clients.
pub fn is_replica(member: &Member) -> bool {
    callboard_common::replica::is_replica(member.id, member.is_learner)
}

/// Returns the `initial-cluster` value for a new member, whose name is not yet in the member list.
/// Other replicas need not be listed, and may be gone or have no name yet.
pub fn initial_cluster(members: &[Member], new_id: u64, new_name: &str) -> String {
    let members = members.iter().filter(|member| member.id == new_id || !is_replica(member));
    let parts = members.flat_map(|member| {
        let name = if member.id == new_id { new_name } else { &member.name };
        member.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
    });
    parts.collect::<Vec<_>>().join(",")
}

/// Formats the members' names and IDs for messages.
pub fn names(members: &[Member]) -> String {
    let names = members.iter().map(|member| match member.name.as_str() {
        "" => format!("{:x} (not started yet)", member.id),
        name => format!("{name} ({:x})", member.id),
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Parses a member ID. The error text matches Go's `strconv.ParseUint`.
fn parse_id(argument: &str) -> Result<u64, String> {
    let digits = argument.trim();
    let failed =
        |cause| format!("strconv.ParseUint: parsing {}: {cause}", go_quoted(argument.as_bytes()));
    if digits.is_empty() || !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(failed("invalid syntax"));
    }
    u64::from_str_radix(digits, 16).map_err(|_| failed("value out of range"))
}

/// Returns the configured endpoints or, with `--cluster`, the endpoints of all members.
pub async fn endpoints(context: &Context, is_cluster: bool) -> Result<Vec<String>, CommandError> {
    let endpoints = context.endpoints().await?;
    if !is_cluster {
        return Ok(endpoints);
    }
    // Most releases of etcd need no authentication for this, so do not prompt for a password yet.
    let client = Client::new(&context.global, endpoints, None)?;
    // The list is needed most when quorum is lost.
    let request = MemberListRequest { linearizable: context.program != Program::Callboard };
    let mut response = client.call(request, context.global.command_timeout()).await;
    if response.as_ref().is_err_and(|error| error.is(ServerErrorKind::NoUser)) {
        response = context.client().await?.call(request, context.global.command_timeout()).await;
    }
    let response = response.map_err(|error| {
        let error = CommandError::from(error);
        let prefix = "failed to fetch endpoints from etcd cluster member list";
        CommandError { message: format!("{prefix}: {}", error.message), ..error }
    })?;
    Ok(response.members.into_iter().flat_map(|member| member.client_ur_ls).collect())
}

const EXAMPLE: &str = "example: --peer-urls=http://10.0.0.4:2380";

/// Parses the value of `--peer-urls`, with the errors of etcd's client.
pub fn parse_peer_urls(text: &str) -> Result<Vec<String>, CommandError> {
    let urls: Vec<String> =
        text.split(',').map(|url| url.trim().to_owned()).filter(|url| !url.is_empty()).collect();
    for url in &urls {
        let is_parsed = url.starts_with(|c: char| c.is_ascii_alphabetic());
        if !is_parsed && url.split('/').next().is_some_and(|first| first.contains(':')) {
            let error = "first path segment in URL cannot contain colon";
            let message = format!("parse {}: {error}", go_quoted(url.as_bytes()));
            return Err(CommandError::failure(message).with_hint(EXAMPLE));
        }
        let (scheme, rest) = url.split_once("://").unwrap_or((url, ""));
        let (address, path) = rest.find('/').map_or((rest, ""), |slash| rest.split_at(slash));
        let error = match scheme.to_lowercase().as_str() {
            "http" | "https" if !is_host_and_port(address) => {
                "URL address does not have the form \"host:port\""
            }
            "http" | "https" if !path.is_empty() => "URL must not contain a path",
            "http" | "https" | "unix" | "unixs" => continue,
            _ => "URL scheme must be http, https, unix, or unixs",
        };
        let error = CommandError::failure(format!("{error}: {url}"));
        return Err(error.with_hint(EXAMPLE));
    }
    if urls.is_empty() {
        return Err(CommandError::arguments("member peer urls not provided").with_hint(EXAMPLE));
    }
    Ok(urls)
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };
    let is_host = !host.contains(':') || (host.starts_with('[') && host.ends_with(']'));
    is_host && port.bytes().all(|digit| digit.is_ascii_digit())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_found_by_id_and_by_name() {
        let member = |id, name: &str| Member { id, name: name.to_owned(), ..Member::default() };
        let members = [member(0xa, "b"), member(0xb, "n1"), member(0xc, "")];
        for (argument, id) in [("a", 0xa), ("b", 0xb), ("B ", 0xb), ("n1\r\n", 0xb), ("c", 0xc)] {
            assert_eq!(
                find(&members, argument).unwrap().map(|member| member.id),
                Some(id),
                "{argument:?}"
            );
        }
        assert_eq!(find(&members, "n2").unwrap(), None);
        let twins = [1, 2].map(|id| Member { id, name: "twin".to_owned(), ..Member::default() });
        assert!(find(&twins, "twin").is_err());
    }

    #[test]
    fn ids_are_rejected_in_the_words_of_go() {
        for (argument, cause) in [
            ("zz", "invalid syntax"),
            ("+1", "invalid syntax"),
            ("", "invalid syntax"),
            ("11112222333344445", "value out of range"),
        ] {
            let error = format!("strconv.ParseUint: parsing \"{argument}\": {cause}");
            assert_eq!(parse_id(argument), Err(error));
        }
    }

    #[test]
    fn peer_urls_have_a_scheme_and_a_port() {
        let urls = parse_peer_urls(" http://a:1,,https://[::1]:2 ,unix://x\r\n").unwrap();
        assert_eq!(urls, ["http://a:1", "https://[::1]:2", "unix://x"]);
        for (text, message) in [
            ("a:1", "URL scheme must be http, https, unix, or unixs: a:1"),
            ("10.0.0.1:1", r#"parse "10.0.0.1:1": first path segment in URL cannot contain colon"#),
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://a:1/b", "URL must not contain a path: http://a:1/b"),
            (" ,", "member peer urls not provided"),
        ] {
            assert_eq!(parse_peer_urls(text).unwrap_err().message, message);
        }
    }
}
