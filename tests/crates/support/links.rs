//! TCP proxies between the members of a cluster, which a test can cut to simulate network failures.
//!
//! Each member has one proxy, whose address the other members use as its peer URL. The proxy reads
//! from the handshake which member is calling.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

/// The maximum number of bytes read for a handshake, which is much shorter.
const HEAD_MAX: usize = 16 << 10;

/// The cut links and the open connections.
#[derive(Debug, Default)]
struct Shared {
    /// The cut links, as (from, to) pairs of hexadecimal member IDs.
    cut: BTreeSet<(String, String)>,
    blocks_snapshots: bool,
    open: Vec<(String, String, TcpStream, TcpStream)>,
}

/// Controls all proxies of a cluster.
#[derive(Clone, Debug, Default)]
pub struct Links(Arc<Mutex<Shared>>);

impl Links {
    /// Starts a proxy to a member's peer port and returns the proxy's address. The handshake names
    /// both members.
    pub fn proxy_to(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let links = self.clone();
        thread::spawn(move || {
            for caller in listener.incoming().flatten() {
                let links = links.clone();
                thread::spawn(move || _ = links.serve(caller, target));
            }
        });
        address
    }

    /// Cuts the link from one member to the other and breaks its open connections.
    pub fn cut(&self, from: &str, to: &str) {
        let mut shared = self.shared();
        shared.cut.insert((from.to_owned(), to.to_owned()));
        for (_, _, one, other) in shared.open.extract_if(.., |link| link.0 == from && link.1 == to)
        {
            _ = one.shutdown(Shutdown::Both);
            _ = other.shutdown(Shutdown::Both);
        }
    }

    /// Makes snapshot transfers fail, so that a member has a leader and stays behind.
    pub fn block_snapshots(&self) {
        self.shared().blocks_snapshots = true;
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.shared().blocks_snapshots = false;
        self.shared().cut.clear();
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap()
    }

    fn serve(&self, mut caller: TcpStream, target: SocketAddr) -> std::io::Result<()> {
        let head = read_head(&mut caller)?;
        let (from, to) = (header(&head, "x-callboard-from"), header(&head, "x-callboard-to"));
        let mut member = TcpStream::connect(target)?;
        caller.set_nodelay(true)?;
        member.set_nodelay(true)?;
        {
            let mut shared = self.shared();
            let is_blocked = shared.blocks_snapshots && head.starts_with(b"GET /raft/snapshot");
            if is_blocked || shared.cut.contains(&(from.clone(), to.clone())) {
                return Ok(()); // the caller sees a connection that closes at once
            }
            shared.open.push((from, to, caller.try_clone()?, member.try_clone()?));
        }
        member.write_all(&head)?;
        let (mut back_from, mut back_to) = (member.try_clone()?, caller.try_clone()?);
        let back = thread::spawn(move || {
            _ = std::io::copy(&mut back_from, &mut back_to);
            _ = back_to.shutdown(Shutdown::Both);
        });
        _ = std::io::copy(&mut caller, &mut member);
        _ = member.shutdown(Shutdown::Both);
        _ = back.join();
        Ok(())
    }
}

fn read_head(caller: &mut TcpStream) -> std::io::Result<Vec<u8>> {
    let mut head = Vec::new();
    let mut buffer = [0; 4096];
    while !head.windows(4).any(|end| end == b"\r\n\r\n") && head.len() < HEAD_MAX {
        match caller.read(&mut buffer)? {
            0 => break,
            len => head.extend(&buffer[..len]),
        }
    }
    Ok(head)
}

/// Returns the value of a header in a request's head, or an empty string.
fn header(head: &[u8], name: &str) -> String {
    let head = String::from_utf8_lossy(head);
    let lines = head.lines().take_while(|line| !line.is_empty());
    let mut values = lines.filter_map(|line| line.split_once(':'));
    let found = values.find(|(found, _)| found.eq_ignore_ascii_case(name));
    found.map_or_default(|(_, value)| value.trim().to_owned())
}
