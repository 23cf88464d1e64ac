//! Tracks which changes each watcher has been sent, and which it has applied.
//!
//! | module | responsibility |
//! |-|-|
//! | `table` | the table of watches and long polls |
//! | `confirmation` | what a named watcher says in a request |
//! | `named` | decides which named watchers have applied a change |
//! | `remembered` | the named watchers of members that cannot list them |
//! | `lag` | decides from the history which watchers are behind |
//! | `member_report` | builds one member's part of a report |
//! | `absence` | decides whether a watcher has continued on another member |
//! | `distinct` | counts the programs that are known to differ |
//! | `shared_identity` | detects long-poll clients that can hide each other |
//!
//! A watcher's client comes from [`super::load`], and its position from `service::progress`.
//! Everything else is derived when a report is requested.

pub(crate) mod absence;
pub mod confirmation;
pub(crate) mod distinct;
pub(crate) mod lag;
pub(crate) mod member_report;
pub mod named;
pub mod remembered;
pub(crate) mod shared_identity;
pub(crate) mod table;

pub use self::table::WatcherTable;
