//! The commands that read and change keys.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
};

use callboard_client::{
    output::Text,
    v2::{
        client::{Action, Client},
        node::{self, Node, Response},
        url::{canonical_path, encode_form},
    },
};
use callboard_common::percent::encode_path;
use http::Method;

use super::{
    context::{SERVER_ERROR, V2CommandError, V2Context},
    flags::Parsed,
    output,
};

/// The existence precondition for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PrevExist {
    Any,
    Yes,
    No,
}

/// Returns the path of a key in the API.
pub fn path_of(key: &OsStr) -> String {
    format!("/v2/keys{}", encode_path(&canonical_path(key.as_bytes())))
}

/// Returns the first argument.
pub fn key_of(args: &Parsed) -> Result<&OsStr, V2CommandError> {
    args.arguments
        .first()
        .map(OsString::as_os_str)
        .ok_or_else(|| V2CommandError::arguments("key required"))
}

async fn request(context: &V2Context, action: &Action) -> Result<Response, V2CommandError> {
    let client = context.client().await?;
    request_with(context, &client, action).await
}

async fn request_with(
    context: &V2Context,
    client: &Client,
    action: &Action,
) -> Result<Response, V2CommandError> {
    let response = client.send(action, Some(context.deadline())).await;
    let response = response.and_then(|response| node::read_response(&response));
    response.map_err(|error| V2CommandError::with_detail(SERVER_ERROR, &error))
}

async fn read(context: &V2Context, key: &OsStr, args: &Parsed) -> Result<Response, V2CommandError> {
    let flag = |name| if args.is_on(name) { b"true".as_slice() } else { b"false" };
    let parameters =
        [("quorum", flag("quorum")), ("recursive", flag("recursive")), ("sorted", flag("sort"))];
    let action =
        Action { query: encode_form(&parameters), ..Action::new(Method::GET, path_of(key)) };
    request(context, &action).await
}

pub async fn get(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let response = read(context, key_of(args)?, args).await?;
    if response.node.dir {
        return Err(V2CommandError::new(format!("{}: is a directory", response.node.key)));
    }
    output::print(context, &response)
}

pub async fn ls(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    let key = args.arguments.first().map_or(OsStr::new("/"), OsString::as_os_str);
    let response = read(context, key, args).await?;
    if context.format() != "simple" {
        return output::print(context, &response);
    }
    context.print(|text| {
        if !response.node.dir {
            text.data_line(response.node.key.as_bytes());
        }
        list(text, response.node.nodes.as_deref().unwrap_or_default(), args.is_on("p"));
    })
}

fn list(text: &mut Text, nodes: &[Node], with_slash: bool) {
    for node in nodes {
        text.data(node.key.as_bytes());
        text.data_line(if node.dir && with_slash { b"/" } else { b"" });
        list(text, node.nodes.as_deref().unwrap_or_default(), with_slash);
    }
}

pub async fn set(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    write_value(context, args, PrevExist::Any).await
}

pub async fn update(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    write_value(context, args, PrevExist::Yes).await
}

pub async fn mk(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    if !args.is_on("in-order") {
        return write_value(context, args, PrevExist::No).await;
    }
    let path = path_of(key_of(args)?);
    let body = body(args, Some(&value_of(args)?));
    let action = Action { body: Some(body), ..Action::new(Method::POST, path) };
    output::print(context, &request(context, &action).await?)
}

pub async fn mkdir(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    write_directory(context, args, PrevExist::No).await
}

pub async fn setdir(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    write_directory(context, args, PrevExist::Any).await
}

pub async fn updatedir(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    write_directory(context, args, PrevExist::Yes).await
}

async fn write_value(
    context: &V2Context,
    args: &Parsed,
    prev_exist: PrevExist,
) -> Result<(), V2CommandError> {
    let path = path_of(key_of(args)?);
    let body = body(args, Some(&value_of(args)?));
    let action = put(path, body, false, prev_exist, args);
    output::print(context, &request(context, &action).await?)
}

async fn write_directory(
    context: &V2Context,
    args: &Parsed,
    prev_exist: PrevExist,
) -> Result<(), V2CommandError> {
    let action = put(path_of(key_of(args)?), body(args, None), true, prev_exist, args);
    let response = request(context, &action).await?;
    if context.format() == "simple" { Ok(()) } else { output::print(context, &response) }
}

fn put(
    path: String,
    body: (&'static str, String),
    is_directory: bool,
    prev_exist: PrevExist,
    args: &Parsed,
) -> Action {
    let mut parameters: Vec<(&str, &[u8])> = Vec::new();
    if is_directory {
        parameters.push(("dir", b"true"));
    }
    match prev_exist {
        PrevExist::Any => {}
        PrevExist::Yes => parameters.push(("prevExist", b"true")),
        PrevExist::No => parameters.push(("prevExist", b"false")),
    }
    let index = index_condition(args, "swap-with-index");
    parameters.extend(index.as_ref().map(|index| ("prevIndex", index.as_bytes())));
    parameters.extend(value_condition(args, "swap-with-value"));
    Action {
        query: encode_form(&parameters),
        body: Some(body),
        is_one_shot: prev_exist == PrevExist::No,
        ..Action::new(Method::PUT, path)
    }
}

pub async fn rm(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    remove(context, args, args.is_on("dir")).await
}

pub async fn rmdir(context: &V2Context, args: &Parsed) -> Result<(), V2CommandError> {
    remove(context, args, true).await
}

async fn remove(
    context: &V2Context,
    args: &Parsed,
    is_directory: bool,
) -> Result<(), V2CommandError> {
    let mut parameters: Vec<(&str, &[u8])> = Vec::new();
    if is_directory {
        parameters.push(("dir", b"true"));
    }
    let index = index_condition(args, "with-index");
    parameters.extend(index.as_ref().map(|index| ("prevIndex", index.as_bytes())));
    parameters.extend(value_condition(args, "with-value"));
    if args.is_on("recursive") {
        parameters.push(("recursive", b"true"));
    }
    let action = Action {
        query: encode_form(&parameters),
        is_one_shot: true,
        ..Action::new(Method::DELETE, path_of(key_of(args)?))
    };
    let response = request(context, &action).await?;
    if response.node.dir && context.format() == "simple" {
        return Ok(());
    }
    output::print(context, &response)
}

/// Returns the index that the key must have, if the user gives one.
fn index_condition(args: &Parsed, flag: &str) -> Option<String> {
    let index = args.number(flag).cast_unsigned();
    (index != 0).then(|| index.to_string())
}

/// Returns the value that the key must have, if the user gives one.
fn value_condition<'a>(args: &'a Parsed, flag: &str) -> Option<(&'static str, &'a [u8])> {
    let value = args.text(flag).as_bytes();
    (!value.is_empty()).then_some(("prevValue", value))
}

/// Returns the form body with the value and TTL.
fn body(args: &Parsed, value: Option<&[u8]>) -> (&'static str, String) {
    let ttl = args.number("ttl");
    let ttl = (ttl > 0).then(|| ttl.to_string());
    let ttl = ttl.as_ref().map(|ttl| ("ttl", ttl.as_bytes()));
    let parameters: Vec<_> = ttl.into_iter().chain(value.map(|value| ("value", value))).collect();
    ("application/x-www-form-urlencoded", encode_form(&parameters))
}

/// Returns the second argument, or else all of standard input.
fn value_of(args: &Parsed) -> Result<Vec<u8>, V2CommandError> {
    if let Some(value) = args.arguments.get(1) {
        return Ok(value.as_bytes().to_vec());
    }
    let mut value = Vec::new();
    match io::stdin().lock().read_to_end(&mut value) {
        Ok(1..) => Ok(value),
        _ => Err(V2CommandError::arguments("value required")),
    }
}
