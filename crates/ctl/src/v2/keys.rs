//! The commands that read and change keys.

use std::{
    ffi::{OsStr, OsString},
    io::{self, Read as _},
    os::unix::ffi::OsStrExt as _,
};

use http::Method;

use super::{
    client::{Action, Client},
    flags::Parsed,
    node::{self, Node, Response},
    session::{Failure, SERVER_ERROR, Session},
    url::{canonical_path, encode_form, escape_path},
};
use crate::output::Text;

/// The condition on the existence of a key that is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PrevExist {
    Any,
    Yes,
    No,
}

/// Returns the path of a key in the API.
pub fn path_of(key: &OsStr) -> String {
    format!("/v2/keys{}", escape_path(&canonical_path(key.as_bytes())))
}

/// Returns the first argument.
pub fn key_of(args: &Parsed) -> Result<&OsStr, Failure> {
    args.arguments
        .first()
        .map(OsString::as_os_str)
        .ok_or_else(|| Failure::arguments("key required"))
}

async fn request(session: &Session, action: &Action) -> Result<Response, Failure> {
    let client = session.client().await?;
    request_with(session, &client, action).await
}

async fn request_with(
    session: &Session,
    client: &Client,
    action: &Action,
) -> Result<Response, Failure> {
    let response = client.send(action, Some(session.deadline())).await;
    let response = response.and_then(|response| node::read_response(&response));
    response.map_err(|error| Failure::with_detail(SERVER_ERROR, &error))
}

async fn read(session: &Session, key: &OsStr, args: &Parsed) -> Result<Response, Failure> {
    let flag = |name| if args.is_on(name) { b"true".as_slice() } else { b"false" };
    let parameters =
        [("quorum", flag("quorum")), ("recursive", flag("recursive")), ("sorted", flag("sort"))];
    let action =
        Action { query: encode_form(&parameters), ..Action::new(Method::GET, path_of(key)) };
    request(session, &action).await
}

/// Runs `get`.
pub async fn get(session: &Session, args: &Parsed) -> Result<(), Failure> {
    let response = read(session, key_of(args)?, args).await?;
    if response.node.dir {
        return Err(Failure::new(format!("{}: is a directory", response.node.key)));
    }
    node::print(session, &response)
}

/// Runs `ls`.
pub async fn ls(session: &Session, args: &Parsed) -> Result<(), Failure> {
    let key = args.arguments.first().map_or(OsStr::new("/"), OsString::as_os_str);
    let response = read(session, key, args).await?;
    if session.format() != "simple" {
        return node::print(session, &response);
    }
    session.print(|text| {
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

/// Runs `set`.
pub async fn set(session: &Session, args: &Parsed) -> Result<(), Failure> {
    write_value(session, args, PrevExist::Any).await
}

/// Runs `update`.
pub async fn update(session: &Session, args: &Parsed) -> Result<(), Failure> {
    write_value(session, args, PrevExist::Yes).await
}

/// Runs `mk`.
pub async fn mk(session: &Session, args: &Parsed) -> Result<(), Failure> {
    if !args.is_on("in-order") {
        return write_value(session, args, PrevExist::No).await;
    }
    let path = path_of(key_of(args)?);
    let body = body(args, Some(&value_of(args)?));
    let action = Action { body: Some(body), ..Action::new(Method::POST, path) };
    node::print(session, &request(session, &action).await?)
}

/// Runs `mkdir`.
pub async fn mkdir(session: &Session, args: &Parsed) -> Result<(), Failure> {
    write_directory(session, args, PrevExist::No).await
}

/// Runs `setdir`.
pub async fn setdir(session: &Session, args: &Parsed) -> Result<(), Failure> {
    write_directory(session, args, PrevExist::Any).await
}

/// Runs `updatedir`.
pub async fn updatedir(session: &Session, args: &Parsed) -> Result<(), Failure> {
    write_directory(session, args, PrevExist::Yes).await
}

async fn write_value(
    session: &Session,
    args: &Parsed,
    prev_exist: PrevExist,
) -> Result<(), Failure> {
    let path = path_of(key_of(args)?);
    let body = body(args, Some(&value_of(args)?));
    let action = put(path, body, false, prev_exist, args);
    node::print(session, &request(session, &action).await?)
}

async fn write_directory(
    session: &Session,
    args: &Parsed,
    prev_exist: PrevExist,
) -> Result<(), Failure> {
    let action = put(path_of(key_of(args)?), body(args, None), true, prev_exist, args);
    let response = request(session, &action).await?;
    if session.format() == "simple" { Ok(()) } else { node::print(session, &response) }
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

/// Runs `rm`.
pub async fn rm(session: &Session, args: &Parsed) -> Result<(), Failure> {
    remove(session, args, args.is_on("dir")).await
}

/// Runs `rmdir`.
pub async fn rmdir(session: &Session, args: &Parsed) -> Result<(), Failure> {
    remove(session, args, true).await
}

async fn remove(session: &Session, args: &Parsed, is_directory: bool) -> Result<(), Failure> {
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
    let response = request(session, &action).await?;
    if response.node.dir && session.format() == "simple" {
        return Ok(());
    }
    node::print(session, &response)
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

/// Returns the form with the value and the time to live.
fn body(args: &Parsed, value: Option<&[u8]>) -> (&'static str, String) {
    let ttl = args.number("ttl");
    let ttl = (ttl > 0).then(|| ttl.to_string());
    let ttl = ttl.as_ref().map(|ttl| ("ttl", ttl.as_bytes()));
    let parameters: Vec<_> = ttl.into_iter().chain(value.map(|value| ("value", value))).collect();
    ("application/x-www-form-urlencoded", encode_form(&parameters))
}

/// Returns the second argument, or else all of standard input.
fn value_of(args: &Parsed) -> Result<Vec<u8>, Failure> {
    if let Some(value) = args.arguments.get(1) {
        return Ok(value.as_bytes().to_vec());
    }
    let mut value = Vec::new();
    match io::stdin().lock().read_to_end(&mut value) {
        Ok(1..) => Ok(value),
        _ => Err(Failure::arguments("value required")),
    }
}
