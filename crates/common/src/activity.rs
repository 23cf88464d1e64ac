//! The JSON documents of `/clients`, `/usage` and `/watchers`.
//!
//! Keys and prefixes are percent-encoded, as in `/kv`. Agents and forwarded addresses are the
//! clients' own text, so they must be escaped for display.

use percent_encoding::{AsciiSet, percent_encode};
use serde::{Deserialize, Serialize};

use crate::{named_watchers::NamedWatchers, percent::escaping_all_but, trials::OpenTrial};

/// The agent of `callboard top`. Its watch only observes, so it is not listed as a watcher.
pub const TOP_AGENT: &str = "callboard-top";
/// The agent of `callboard register`. It watches its key only to restore it, so it is not listed
/// either.
pub const REGISTER_AGENT: &str = "callboard-register";
/// The agent with which `callboard proxy` sends one poll for several clients. A member cannot tell
/// which of them have been sent a change.
pub const SHARED_POLL_AGENT: &str = "callboard-proxy-shared";
/// The metadata of a command's streams that has a random number for its process.
pub const PROCESS_METADATA: &str = "callboard-process";
/// The metadata of an error that explains a denial to a command.
pub const DENIAL_METADATA: &str = "callboard-denial";

/// The number of transferred bytes that count as much as one request when sorting by load.
const BYTES_PER_REQUEST: f64 = 10_000.0;

/// What distinguishes one client from another.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    /// The authenticated user. Empty if there is none.
    pub user: String,
    /// The source address of the connection, or `unix` for a Unix socket.
    pub address: String,
    /// The `User-Agent` header.
    pub agent: String,
    /// The `X-Forwarded-For` header, which any client can set.
    pub forwarded_for: String,
}

impl std::fmt::Display for ClientName {
    /// Writes `alice at 10.0.0.5 (curl/8.5.0)`. The text is not escaped.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if !self.user.is_empty() {
            write!(f, "{} at ", self.user)?;
        }
        f.write_str(&self.address)?;
        if !self.agent.is_empty() {
            write!(f, " ({})", self.agent)?;
        }
        if !self.forwarded_for.is_empty() {
            write!(f, " forwarded for {} (unverified)", self.forwarded_for)?;
        }
        Ok(())
    }
}

/// The load that one client causes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientLoad {
    /// The user, address and agent that identify the client.
    #[serde(flatten)]
    pub client: ClientName,
    /// The members that it has used.
    pub members: Vec<String>,
    /// The number of open connections on all of these members.
    pub connections: u64,
    /// Open watches and long polls.
    pub watches: u64,
    /// Requests since the members began to track the client.
    pub requests: u64,
    /// The recent rate of requests. Each message on a gRPC stream is one request.
    pub requests_per_second: f64,
    /// The recent rate of request bytes, without headers.
    pub received_bytes_per_second: f64,
    /// The recent rate of response bytes, without headers.
    pub sent_bytes_per_second: f64,
    /// The recent rate of requests and connections that were rejected or denied.
    pub rejections_per_second: f64,
    /// The recent rate of reads that were large enough to be queued.
    pub queued_reads_per_second: f64,
}

impl ClientLoad {
    /// Returns the bytes per second in both directions.
    pub fn bytes_per_second(&self) -> f64 {
        self.received_bytes_per_second + self.sent_bytes_per_second
    }

    /// Adds the same client's load on another member.
    pub fn add(&mut self, other: ClientLoad) {
        self.members.extend(other.members);
        self.connections += other.connections;
        self.watches += other.watches;
        self.requests += other.requests;
        self.requests_per_second += other.requests_per_second;
        self.received_bytes_per_second += other.received_bytes_per_second;
        self.sent_bytes_per_second += other.sent_bytes_per_second;
        self.rejections_per_second += other.rejections_per_second;
        self.queued_reads_per_second += other.queued_reads_per_second;
    }
}

/// The figure by which clients are sorted, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientOrder {
    /// Requests and bytes together.
    Load,
    /// Sorts by requests per second.
    Requests,
    /// Sorts by bytes per second.
    Bytes,
    /// Sorts by open connections.
    Connections,
    /// Sorts by open watches.
    Watches,
    /// Sorts by rejections per second.
    Rejections,
    /// Queued reads per second.
    Queued,
}

impl ClientOrder {
    /// The values of the `sort` parameter.
    pub const NAMES: [(&str, ClientOrder); 7] = [
        ("load", ClientOrder::Load),
        ("requests", ClientOrder::Requests),
        ("bytes", ClientOrder::Bytes),
        ("connections", ClientOrder::Connections),
        ("watches", ClientOrder::Watches),
        ("rejections", ClientOrder::Rejections),
        ("queued", ClientOrder::Queued),
    ];

    /// Returns the order that puts first the client that uses most of what `option` limits.
    pub fn of_option(option: &str) -> ClientOrder {
        match option {
            "max-connections" | "max-connections-per-address" | "open-files" | "memory" => {
                ClientOrder::Connections
            }
            "max-requests-held" => ClientOrder::Watches,
            "mailbox-large-reads" => ClientOrder::Queued,
            _ => ClientOrder::Load,
        }
    }

    /// Sorts clients. Ties are ordered by load.
    pub fn sort(self, clients: &mut [ClientLoad]) {
        clients.sort_by(|a, b| {
            let by = |order: ClientOrder| order.figure(b).total_cmp(&order.figure(a));
            by(self).then_with(|| by(ClientOrder::Load)).then_with(|| a.client.cmp(&b.client))
        });
    }

    fn figure(self, load: &ClientLoad) -> f64 {
        match self {
            ClientOrder::Load => {
                load.requests_per_second + load.bytes_per_second() / BYTES_PER_REQUEST
            }
            ClientOrder::Requests => load.requests_per_second,
            ClientOrder::Bytes => load.bytes_per_second(),
            ClientOrder::Connections => load.connections as f64,
            ClientOrder::Watches => load.watches as f64,
            ClientOrder::Rejections => load.rejections_per_second,
            ClientOrder::Queued => load.queued_reads_per_second,
        }
    }
}

/// A member whose part of a report is missing or incomplete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unavailable {
    /// The member's name.
    pub member: String,
    pub error: String,
    /// See [`Self::has_restarted`]. Release 0.10.0 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restarted: Option<bool>,
}

impl Unavailable {
    /// The beginning of the error for a member that has restarted or joined recently. The commands
    /// of release 0.10.0 recognize this text, and its members send nothing else.
    const RESTARTED: &str = "it has restarted";

    /// Describes a member whose part is missing or incomplete for another reason than a restart.
    pub fn new(member: String, error: String) -> Unavailable {
        Unavailable { member, error, restarted: Some(false) }
    }

    /// Describes a restarted member, whose earlier watchers may be missing for `seconds_left`.
    pub fn after_restart(member: String, seconds_left: u64) -> Unavailable {
        let error = format!(
            "{} and forgotten the long-poll clients that have not polled since; \
             they count for another {seconds_left}s, so wait or raise the timeout",
            Self::RESTARTED
        );
        Unavailable { member, error, restarted: Some(true) }
    }

    /// Whether the member has listed its watchers, but may have forgotten others in a restart.
    pub fn has_restarted(&self) -> bool {
        // A member of release 0.10.0 says so only in the text.
        self.restarted.unwrap_or_else(|| self.error.starts_with(Self::RESTARTED))
    }
}

/// The response to `GET /clients`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClientsReport {
    /// One page of the clients.
    pub clients: Vec<ClientLoad>,
    /// The number of clients on all pages.
    pub total: usize,
    /// The `after` parameter of the next page, if there is one.
    pub next: Option<String>,
    /// The members whose clients are missing.
    pub unavailable: Vec<Unavailable>,
}

/// The space and the writes of the keys with one prefix.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PrefixUsage {
    /// The prefix. Its figures exclude longer prefixes that are listed separately.
    pub prefix: String,
    /// The number of keys.
    pub keys: u64,
    /// The size of the keys and their values.
    pub bytes: u64,
    /// The size that compacting the history would free.
    pub history_bytes: u64,
    /// The recent rate of puts and deletions.
    pub writes_per_second: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct KeyWrites {
    pub key: String,
    /// Its puts and deletions in the retained history.
    pub writes: u64,
    /// The size that compacting its history would free.
    pub history_bytes: u64,
    /// The recent rate of its puts and deletions.
    pub writes_per_second: f64,
}

/// The figure by which prefixes are sorted, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsageOrder {
    /// Recent writes.
    Writes,
    /// The share of the storage quota: keys, values and history.
    Size,
    /// The number of keys.
    Keys,
    /// The size of the history.
    History,
}

impl UsageOrder {
    /// The values of the `sort` parameter.
    pub const NAMES: [(&str, UsageOrder); 4] = [
        ("writes", UsageOrder::Writes),
        ("size", UsageOrder::Size),
        ("keys", UsageOrder::Keys),
        ("history", UsageOrder::History),
    ];
}

/// The response to `GET /usage`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UsageReport {
    /// The revision of the state that was examined.
    pub revision: u64,
    /// The figures of the requested prefix as a whole.
    pub sum: PrefixUsage,
    /// One page of the prefixes.
    pub prefixes: Vec<PrefixUsage>,
    /// The number of prefixes on all pages.
    pub total: usize,
    /// The `after` parameter of the next page, if there is one.
    pub next: Option<String>,
    /// The keys that were written most often.
    pub most_rewritten: Vec<KeyWrites>,
}

/// Whether a watcher has a request open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WatcherState {
    /// A watch or a long poll is open.
    Open,
    /// The client's last long poll has ended, and its next one is expected.
    BetweenPolls,
    /// The watch ended before all of its changes were sent.
    Disconnected,
    /// It has asked for the changes after a revision that its member has not reached.
    Ahead,
}

/// A watch, or the long polls of one client for the same keys.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WatcherStatus {
    /// The member that serves it.
    pub member: String,
    /// Identifies it on that member.
    pub id: u64,
    /// The client. Its address includes the port.
    #[serde(flatten)]
    pub client: ClientName,
    /// `grpc`, `gateway`, `kv`, `v2` or `services`.
    pub api: String,
    pub long_poll: bool,
    /// The key, or the first key of the range.
    pub key: String,
    /// The end of the range, as in the v3 API. Empty for a single key.
    pub range_end: String,
    /// The time since the watch or the first poll began.
    pub age_seconds: f64,
    /// Whether a request is open.
    pub state: WatcherState,
    /// The time for which no request has been open.
    pub absent_seconds: Option<f64>,
    /// The revision of the last change that was written to the connection, or else the revision
    /// after which the watcher started.
    pub sent_revision: u64,
    /// Whether a change to the requested keys has yet to be sent.
    pub behind: bool,
}

/// The response to `GET /watchers`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WatchersReport {
    /// The revision up to which changes were considered. Lower than the requested one if the
    /// responding member has not reached that.
    pub revision: u64,
    /// One page of the watchers. Those that are behind come first.
    pub watchers: Vec<WatcherStatus>,
    /// The number of watchers on all pages.
    pub total: usize,
    /// Like `total`, but watchers that may belong to one program count once. `--at-least` is
    /// compared with this.
    pub distinct: usize,
    /// How many of `total` are behind.
    pub behind: usize,
    /// The `after` parameter of the next page, if there is one.
    pub next: Option<String>,
    /// The watchers that have a name.
    pub named: NamedWatchers,
    /// The deployments of these keys that the cluster holds, oldest first.
    pub trials: Vec<OpenTrial>,
    /// The members whose watchers are missing or, if a revision was requested, may be.
    pub unavailable: Vec<Unavailable>,
}

/// Percent-encodes a key for use in a path, a query or a JSON document.
pub fn encode_key(key: &[u8]) -> String {
    const ESCAPED: &AsciiSet = &escaping_all_but(b"-_.~/:@");
    percent_encode(key, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_report_without_the_field_is_judged_by_its_text() {
        for (json, has_restarted) in [
            (r#"{"member":"n1","error":"other words","restarted":true}"#, true),
            (r#"{"member":"n1","error":"it has restarted","restarted":false}"#, false),
            (r#"{"member":"n1","error":"it has restarted and forgotten"}"#, true),
            (r#"{"member":"n1","error":"no response"}"#, false),
        ] {
            let member: Unavailable = serde_json::from_str(json).unwrap();
            assert_eq!(member.has_restarted(), has_restarted, "{json}");
        }
    }

    #[test]
    fn a_restart_keeps_the_text_that_release_0_10_0_recognizes() {
        let member = Unavailable::after_restart("n1".to_owned(), 5);
        assert!(member.has_restarted());
        assert!(member.error.starts_with("it has restarted"));
    }
}
