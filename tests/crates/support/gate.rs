//! A TCP proxy that holds back a client's requests, to stall a server at a precise point.

use std::{
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    sync::Arc,
    thread,
};

use crate::clock::pause;

/// Starts a proxy to `target` and returns its address as `host:port`. Each chunk from a client is
/// forwarded once `is_held` returns false for it. The proxy runs until the test process exits.
pub fn start(target: String, is_held: impl Fn(&[u8]) -> bool + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let is_held = Arc::new(is_held);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (target, is_held) = (target.clone(), Arc::clone(&is_held));
            thread::spawn(move || _ = forward(client, &target, &*is_held));
        }
    });
    address
}

fn forward(mut client: TcpStream, target: &str, is_held: &dyn Fn(&[u8]) -> bool) -> io::Result<()> {
    let mut server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_server, mut to_client) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || {
        _ = io::copy(&mut from_server, &mut to_client);
        _ = to_client.shutdown(Shutdown::Both);
    });
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = client.read(&mut buffer) {
        while is_held(&buffer[..len]) {
            pause();
        }
        server.write_all(&buffer[..len])?;
    }
    server.shutdown(Shutdown::Both)
}
