//! Compares the v2 tree on the MVCC keyspace, and its watchers, against a simple model. Both must
//! return the same result after every random operation.

mod model;
mod operations;
mod tree;
mod watch;
