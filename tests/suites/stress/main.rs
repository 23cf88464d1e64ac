//! Tests that try very many cases or load a server: disk crashes at every step, and hostile clients.

mod corruption;
mod crash;
mod hostile_bytes;
mod hostile_clients;
mod recovery;
mod v3_random_input;
mod watch_many;
