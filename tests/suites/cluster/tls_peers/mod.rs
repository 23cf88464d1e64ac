//! TLS between real member processes: clusters that use it, rejected peers, certificate changes,
//! and other connections by https.

mod calls;
mod fixture;
mod lifecycle;
mod rejected_peers;
