//! Follows the changes to a v2 key or directory.
//!
//! It polls, as etcdctl does. A poll cannot deliver several events of one revision, so it changes to
//! `stream=true` once Callboard reports such a revision. It cannot stream from the start, because
//! etcd's streams stop after an event from the history.

use std::{collections::BTreeSet, time::Duration};

use callboard_common::http1::BodyLines;
use http::{Method, Response as HttpResponse, response::Parts};
use tokio::time::sleep;

use super::{
    client::{Action, Client, ClientError},
    node::{self, Response},
    url::encode_form,
};

/// The delay before a watch that the server has broken off is opened again.
const REOPEN_DELAY: Duration = Duration::from_millis(100);

/// Yields successive changes to a key.
pub struct V2Watcher {
    client: Client,
    path: String,
    pub is_recursive: bool,
    /// The index of the next change, or 0 to start from now.
    next_index: u64,
    /// The keys that were already yielded at `next_index`.
    yielded: BTreeSet<String>,
    is_streaming: bool,
    stream: Option<(Parts, BodyLines)>,
}

impl V2Watcher {
    /// Starts after the index `after`, or now if it is 0.
    pub fn new(client: Client, path: String, is_recursive: bool, after: u64) -> V2Watcher {
        V2Watcher {
            client,
            path,
            is_recursive,
            next_index: if after == 0 { 0 } else { after.wrapping_add(1) },
            yielded: BTreeSet::new(),
            is_streaming: false,
            stream: None,
        }
    }

    /// Returns the result of one poll unchanged, for a script that keeps the index itself.
    pub async fn poll(&mut self) -> Result<Response, ClientError> {
        let response = loop {
            match self.client.send(&self.action(), None).await {
                // The server limits the duration of requests.
                Ok(response) if response.status().is_success() && response.body().is_empty() => {}
                // The endpoint may be a load balancer that has other members.
                Err(error) if error.is_interrupted() => sleep(REOPEN_DELAY).await,
                response => break response?,
            }
        };
        self.is_streaming = node::has_several_events(&response);
        let event = node::read_response(&response)?;
        self.next_index = event.node.modified_index + 1;
        Ok(event)
    }

    /// Returns the next change, including each one of a revision that has several.
    pub async fn next(&mut self) -> Result<Response, ClientError> {
        if !self.is_streaming {
            match self.poll().await {
                Ok(Response { revision: Some(revision), .. }) => {
                    (self.next_index, self.is_streaming) = (revision, true);
                }
                Err(_) if self.is_streaming => {}
                result => return result,
            }
        }
        loop {
            let event = self.read_stream().await?;
            if event.node.modified_index > self.next_index {
                self.next_index = event.node.modified_index;
                self.yielded.clear();
            }
            // A reopened stream repeats the last revision, because it may have been incomplete.
            if self.yielded.insert(event.node.key.clone()) {
                return Ok(event);
            }
        }
    }

    async fn read_stream(&mut self) -> Result<Response, ClientError> {
        loop {
            let (head, mut lines) = match self.stream.take() {
                Some(stream) => stream,
                None => self.client.open_stream(&self.action()).await?.into_parts(),
            };
            let line = lines.next_line().await;
            if line.is_some() || !head.status.is_success() {
                let response = HttpResponse::from_parts(head, line.unwrap_or_default());
                let event = node::read_response(&response);
                self.stream = Some((response.into_parts().0, lines));
                return event;
            }
            sleep(REOPEN_DELAY).await;
        }
    }

    fn action(&self) -> Action {
        let recursive: &[u8] = if self.is_recursive { b"true" } else { b"false" };
        let index = self.next_index.to_string();
        let mut parameters =
            vec![("recursive", recursive), ("wait", b"true"), ("waitIndex", index.as_bytes())];
        if self.is_streaming {
            parameters.insert(1, ("stream", b"true")); // they must be sorted
        }
        let query = encode_form(&parameters);
        Action { query, is_watch: true, ..Action::new(Method::GET, &self.path) }
    }
}
