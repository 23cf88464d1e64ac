//! Decodes and encodes `/v2/keys` responses.

use std::fmt::Write as _;

use bytes::Bytes;
use http::{Response as HttpResponse, StatusCode};
use serde::{Deserialize, Serialize};

use super::client::ClientError;

/// The maximum nesting depth of a response. Each directory adds two levels.
const DEPTH_MAX: usize = 10_000;

/// A change to a key, or its current state.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Response {
    /// The action, such as `set`.
    pub action: String,
    /// The key.
    pub node: Node,
    /// The key before the change.
    pub prev_node: Option<Node>,
    /// The position from which Callboard has further events in this revision.
    #[serde(skip_serializing)]
    pub next_event: Option<u64>,
    /// The index of the last change in the cluster.
    #[serde(skip)]
    pub index: u64,
}

/// A key or a directory.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Node {
    pub key: String,
    #[serde(skip_serializing_if = "is_default")]
    pub dir: bool,
    /// The value of a key.
    pub value: String,
    /// The content of a directory.
    pub nodes: Option<Vec<Node>>,
    /// The index at which the key was created.
    pub created_index: u64,
    /// The index of the key's last change.
    pub modified_index: u64,
    /// When the key expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    /// The remaining TTL in seconds.
    #[serde(skip_serializing_if = "is_default")]
    pub ttl: i64,
}

/// An error returned by the server.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct KeysError {
    error_code: i64,
    message: String,
    cause: String,
    index: u64,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Reads a response of `/v2/keys`.
pub fn read_response(response: &HttpResponse<Bytes>) -> Result<Response, ClientError> {
    const INVALID: &str = "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";
    let invalid = || ClientError::Response(INVALID.to_owned());
    if !matches!(response.status(), StatusCode::OK | StatusCode::CREATED) {
        let error: KeysError = serde_json::from_slice(response.body()).map_err(|_| invalid())?;
        let KeysError { error_code, message, cause, index } = error;
        return Err(ClientError::Response(format!("{error_code}: {message} ({cause}) [{index}]")));
    }
    if response.body().is_empty() {
        return Err(ClientError::Response("client: response body is empty".to_owned()));
    }
    if depth(response.body()) > DEPTH_MAX {
        return Err(invalid());
    }
    let mut json = serde_json::Deserializer::from_slice(response.body());
    json.disable_recursion_limit(); // the depth is checked
    let mut parsed = Response::deserialize(&mut json).map_err(|_| invalid())?;
    let index = response.headers().get("x-etcd-index").and_then(|index| index.to_str().ok());
    parsed.index = index.and_then(|index| index.parse().ok()).unwrap_or(0);
    Ok(parsed)
}

/// Returns the maximum nesting depth of arrays and objects.
fn depth(json: &[u8]) -> usize {
    let (mut depth, mut deepest, mut is_string, mut is_escaped) = (0usize, 0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_string,
            b'"' => is_string = !is_string,
            _ if is_string => {}
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        deepest = deepest.max(depth);
    }
    deepest
}

/// Serializes as Go does: `<`, `>` and `&` are escaped.
pub fn to_go_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).unwrap_or_default();
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        match c {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => {
                _ = write!(escaped, "\\u{:04x}", u32::from(c));
            }
            c => escaped.push(c),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_directories_are_read() {
        let nested = |depth: usize| {
            let (open, close) = ("{\"nodes\":[".repeat(depth), "]}".repeat(depth));
            let body = format!("{{\"node\":{open}{close},\"action\":\"[\\\"{{\"}}");
            read_response(&HttpResponse::new(Bytes::from(body)))
        };
        assert_eq!(nested(200).unwrap().action, "[\"{");
        assert!(nested(6000).is_err());
    }

    #[test]
    fn json_matches_go() {
        let node =
            Node { key: "/a".into(), value: "<&>\u{2028}é\n".into(), ttl: 5, ..Node::default() };
        assert_eq!(
            to_go_json(&node),
            r#"{"key":"/a","value":"\u003c\u0026\u003e\u2028é\n","nodes":null,"createdIndex":0,"modifiedIndex":0,"ttl":5}"#
        );
    }
}
