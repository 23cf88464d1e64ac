//! A member, and pollers that follow its folder `/app/`.

use std::{
    process::{Child, Command, Stdio},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::long_polls;
use crate::support::{
    http::Connection,
    process,
    server::{Program, Server},
};

/// A client that follows the folder on its own connection.
struct Poller {
    connection: Connection,
    /// The parameter `watcher`, if any.
    parameter: String,
    etag: String,
}

impl Poller {
    /// Starts a poll, which confirms the last response.
    async fn send(&mut self) {
        let Poller { connection, parameter, etag } = self;
        let request = format!(
            "GET /kv/app/?prefix&wait&etag={etag}{parameter} HTTP/1.1\r\nHost: localhost\r\n\r\n"
        );
        connection.send(request.as_bytes()).await.expect("an open connection");
    }

    async fn receive(&mut self) {
        let response = self.connection.read_response().await.expect("a response");
        assert_eq!(response.status, 200);
        let etag = self.connection.header_of(&response, "etag").expect("a tag").trim_matches('"');
        assert_ne!(etag, self.etag, "the poll has returned without a change");
        etag.clone_into(&mut self.etag);
    }
}

/// A member and the pollers of its folder.
pub struct Fleet {
    pub server: Server,
    writer: Connection,
    pollers: Vec<Poller>,
    changes: usize,
}

impl Fleet {
    pub async fn start(server: Server, count: usize, has_names: bool) -> Fleet {
        let writer = Connection::open(server.address()).await.expect("a connection");
        let mut fleet = Fleet { server, writer, pollers: Vec::new(), changes: 0 };
        fleet.write().await;
        for index in 0..count {
            let connection = long_polls::connect(fleet.server.address(), index).await;
            let parameter = if has_names { format!("&watcher=web-{index}") } else { String::new() };
            let mut poller = Poller { connection, parameter, etag: "0".to_owned() };
            poller.send().await;
            fleet.pollers.push(poller);
        }
        fleet.follow().await;
        fleet.settle().await;
        fleet
    }

    pub async fn write(&mut self) {
        self.changes += 1;
        let head = "PUT /kv/app/version HTTP/1.1\r\nHost: localhost\r\nContent-Length: 8";
        let request = format!("{head}\r\n\r\n{:08}", self.changes);
        assert!(self.writer.call(request.as_bytes()).await.expect("a response").status < 300);
    }

    /// Has each poller receive a change and poll again.
    pub async fn follow(&mut self) {
        let follow = async |poller: &mut Poller| {
            poller.receive().await;
            poller.send().await;
        };
        join_all(self.pollers.iter_mut().map(follow)).await;
    }

    /// Waits until the member has parked the polls.
    pub async fn settle(&self) {
        while process::is_busy(self.server.pid()) {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Returns the number of pollers.
    pub fn size(&self) -> usize {
        self.pollers.len()
    }

    /// Like [`Fleet::follow`], but the first poller rejects the change once all have received it.
    pub async fn reject(&mut self) {
        let parameter = self.pollers[0].parameter.clone();
        self.pollers[0].parameter.push_str("&rejected=invalid");
        join_all(self.pollers.iter_mut().map(Poller::receive)).await;
        join_all(self.pollers.iter_mut().map(Poller::send)).await;
        self.pollers[0].parameter = parameter;
    }

    /// Starts a client command that waits for the verdicts of all pollers.
    pub fn deploy(&self, program: &Program, args: &[&str]) -> Child {
        let mut command = Command::new(&program.path);
        command.args(args).arg("--timeout=5m").env_clear();
        command.arg(format!("--endpoints={}", self.server.address()));
        command.arg(format!("--applied-by={}", self.size()));
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("a process")
    }
}
