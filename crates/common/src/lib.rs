//! Code shared by the server and the client commands: TLS, DNS, the HTTP/1.1 client, and the
//! cluster model and diagnostics behind `/cluster` and `callboard doctor`.

pub mod activity;
pub mod capacity;
pub mod client_options;
pub mod cluster;
pub mod diagnostics;
pub mod dial;
pub mod dns;
pub mod endpoint_failure;
pub mod error_messages;
pub mod file_owner;
pub mod go_values;
pub mod http1;
pub mod lease_id;
pub mod mailboxes;
pub mod member_mark;
pub mod metric_names;
pub mod named_watchers;
pub mod percent;
pub mod platform;
pub mod quoting;
pub mod replica;
pub mod services;
pub mod sizes;
pub mod text;
pub mod tls;
pub mod trials;
