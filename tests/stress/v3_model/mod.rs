//! Compares v3 operations on the keyspace, interleaved with v2 operations, against a simple model
//! that keeps a full copy of every revision.

mod keyspace;
mod model;
mod operations;
