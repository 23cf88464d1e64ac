//! Tests the gRPC API of the real process: framing, errors, limits, and hostile clients.

mod calls;
mod connections;
mod hostile;
mod range_stream;
