//! Sends state changes to the service manager, as `sd_notify(3)` does. The `sd-notify` crate does not
//! support the abstract sockets that container runtimes and user sessions may provide.

use std::{
    env, io,
    os::unix::{
        ffi::OsStrExt as _,
        net::{SocketAddr, UnixDatagram},
    },
};

use callboard_common::platform;

/// The process serves clients.
pub const READY: &str = "READY=1\n";
/// The startup may take another 90 seconds.
pub const EXTEND_TIMEOUT: &str = "EXTEND_TIMEOUT_USEC=90000000\n";
/// The process has begun to shut down.
pub const STOPPING: &str = "STOPPING=1\n";

/// Sends `state` to the socket in `NOTIFY_SOCKET`, if that is set.
pub fn notify(state: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty()) else { return };
    let send = || -> io::Result<usize> {
        let address = match socket.as_bytes().strip_prefix(b"@") {
            Some(name) => platform::abstract_socket_address(name)?,
            None => SocketAddr::from_pathname(&socket)?,
        };
        UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)
    };
    if let Err(error) = send() {
        tracing::warn!(%error, ?socket, "failed to notify the service manager");
    }
}
