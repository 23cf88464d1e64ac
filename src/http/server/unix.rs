//! Unix socket listeners. Access is controlled by the file mode; the protocols are the same as on
//! TCP listeners.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr},
    os::unix::{
        fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
        net::UnixListener,
    },
    path::{Path, PathBuf},
    rc::Rc,
};

use actix_web::dev::Service;
use callboard_common::{file_owner, platform};
use socket2::{Domain, SockAddr, Type};
use tokio::net::{TcpListener, TcpStream, UnixStream};

use crate::http::{
    grpc::GrpcContext,
    server::{
        self, Parsed,
        accept::{Security, Socket},
    },
};

/// The socket file's mode: the process's user and group may connect.
const MODE: u32 = 0o660;

/// The file of a listening socket. It is deleted on drop, unless another process has replaced it.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    /// Device and inode of the file.
    file_id: (u64, u64),
}

impl SocketFile {
    /// Listens on `path`. A stale socket file is replaced. Any other file is left in place and
    /// causes an error.
    pub fn listen(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
        if let Some(reason) = obstacle(path)? {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, reason));
        }
        // Bind under a temporary name so that nobody can connect before the mode is set, then
        // rename atomically.
        let temporary = path.with_added_extension("new");
        match fs::symlink_metadata(&temporary) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            found => {
                if !found?.file_type().is_socket() {
                    let text = format!("{} exists and is not a socket", temporary.display());
                    return Err(io::Error::new(io::ErrorKind::AddrInUse, text));
                }
                fs::remove_file(&temporary)?; // left by a process that stopped before the rename
            }
        }
        let listener = UnixListener::bind(&temporary)?;
        fs::set_permissions(&temporary, fs::Permissions::from_mode(MODE))?;
        if let Some(owner) = file_owner::owner() {
            // That user could otherwise not tell after a crash that the socket is stale.
            _ = platform::give_socket_away(&temporary, owner); // some file systems have no owners
        }
        fs::rename(&temporary, path)?;
        let file_id = file_identity(path)?;
        Ok((listener, SocketFile { path: path.to_owned(), file_id }))
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if file_identity(&self.path).is_ok_and(|found| found == self.file_id) {
            _ = fs::remove_file(&self.path); // on failure, the next startup replaces the file
        }
    }
}

fn file_identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::symlink_metadata(path).map(|file| (file.dev(), file.ino()))
}

/// Returns why the file at `path` must not be replaced, or `None` if it may be.
fn obstacle(path: &Path) -> io::Result<Option<&'static str>> {
    let found = match fs::symlink_metadata(path) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if !found.file_type().is_socket() {
        return Ok(Some("the file exists and is not a socket"));
    }
    // CONNREFUSED means that the socket file is stale. Connect in non-blocking mode, because a
    // listener with a full backlog must not delay startup.
    let client = socket2::Socket::new(Domain::UNIX, Type::STREAM, None)?;
    client.set_nonblocking(true)?;
    match client.connect(&SockAddr::unix(path)?).map_err(|error| error.kind()) {
        Err(io::ErrorKind::ConnectionRefused) => Ok(None),
        Err(io::ErrorKind::PermissionDenied) => Ok(Some(
            "permission to the existing socket is denied, as after a run as root; \
             delete it if no process is listening on it",
        )),
        _ => Ok(Some("another process is listening on the socket")),
    }
}

/// A TCP or Unix listener.
pub(in crate::http) trait Listener {
    /// The type of its connections.
    type Stream: Socket;
    /// Waits for the next connection.
    async fn next(&self) -> io::Result<Self::Stream>;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn next(&self) -> io::Result<TcpStream> {
        self.accept().await.map(|(tcp, _)| tcp)
    }
}

impl Listener for tokio::net::UnixListener {
    type Stream = UnixStream;

    async fn next(&self) -> io::Result<UnixStream> {
        self.accept().await.map(|(unix, _)| unix)
    }
}

/// An accepted connection from a TCP or Unix listener.
pub(super) trait Connection: Socket {
    /// The address that the connection counts against. Unix socket connections count as local.
    fn address(&self) -> Option<IpAddr> {
        Some(self.remote().map_or(Ipv4Addr::LOCALHOST.into(), |remote| remote.ip()))
    }

    /// Serves the connection until it is closed.
    async fn serve<S>(self, security: Security, http: Rc<S>, grpc: Rc<GrpcContext>)
    where
        S: Service<Parsed>,
    {
        _ = server::accept_and_serve(self, security, http, grpc).await;
    }
}

impl<S: Socket> Connection for S {}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream as StdUnixStream;

    use super::*;

    #[test]
    fn only_a_socket_without_a_listener_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let mode = || fs::symlink_metadata(&path).unwrap().permissions().mode() & 0o777;

        drop(UnixListener::bind(&path).unwrap()); // leaves a stale socket file
        let (listener, file) = SocketFile::listen(&path).unwrap();
        assert_eq!(mode(), MODE);
        StdUnixStream::connect(&path).unwrap();
        let again = SocketFile::listen(&path).unwrap_err();
        assert_eq!(again.to_string(), "another process is listening on the socket");
        drop(listener);
        drop(file);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "nothing is left");

        fs::write(&path, "of somebody").unwrap();
        let rejected = SocketFile::listen(&path).unwrap_err();
        assert_eq!(rejected.to_string(), "the file exists and is not a socket");
        assert_eq!(fs::read(&path).unwrap(), b"of somebody");

        fs::remove_file(&path).unwrap();
        let temporary = dir.path().join("a.sock.new");
        fs::write(&temporary, "of somebody").unwrap();
        let rejected = SocketFile::listen(&path).unwrap_err();
        assert!(rejected.to_string().contains("a.sock.new"), "{rejected}");
        assert_eq!(fs::read(&temporary).unwrap(), b"of somebody");
        fs::remove_file(&temporary).unwrap();
        drop(UnixListener::bind(&temporary).unwrap()); // left by an interrupted startup
        SocketFile::listen(&path).unwrap();
    }

    #[test]
    fn a_listener_with_a_full_queue_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let (listener, _file) = SocketFile::listen(&path).unwrap();
        rustix::net::listen(&listener, 0).unwrap();
        let address = SockAddr::unix(&path).unwrap();
        let mut waiting = Vec::new();
        loop {
            let client = socket2::Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
            client.set_nonblocking(true).unwrap();
            match client.connect(&address) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                connected => connected.unwrap(),
            }
            waiting.push(client);
        }
        let again = SocketFile::listen(&path).unwrap_err();
        assert_eq!(again.to_string(), "another process is listening on the socket");
    }

    #[test]
    fn another_listeners_socket_file_is_not_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let (listener, file) = SocketFile::listen(&path).unwrap();
        drop(listener);
        let (_listener, _other) = SocketFile::listen(&path).unwrap();
        drop(file);
        StdUnixStream::connect(&path).unwrap();
    }
}
