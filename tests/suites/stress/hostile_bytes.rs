//! Malicious bytes sent to every port of a real process: request smuggling, connections that stall,
//! and decompression bombs.

use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    thread,
    time::{Duration, Instant},
};

use test_support::{
    grpc::Grpc,
    http::{Client, Request, exchange_raw},
    server::{Server, free_addrs},
};

/// Exceeds the server's longest timeout, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(50);

/// Sends bytes, and returns whether the server closes the connection within [`TIMEOUT`].
fn is_closed_after(addr: SocketAddr, bytes: &[u8]) -> bool {
    let mut tcp = TcpStream::connect(addr).unwrap();
    tcp.set_read_timeout(Some(TIMEOUT)).unwrap();
    _ = tcp.write_all(bytes); // the server may refuse it before the end
    match tcp.read_to_end(&mut Vec::new()) {
        Ok(_) => true,
        Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
    }
}

/// The peer port has a different HTTP/1.1 parser than the client port, so it is tested with the
/// same requests. A request hidden in the body of another must never get a response, whichever
/// headers specify the length.
#[test]
fn a_request_hidden_in_a_body_is_never_processed_on_the_peer_port() {
    let server = Server::start(&[]);
    let hidden = "GET /members HTTP/1.1\r\nHost: hidden\r\n\r\n";
    let both = format!("0\r\n\r\n{hidden}");
    let chunked = "Transfer-Encoding: chunked\r\n";
    let shapes = [
        ("length and encoding", format!("Content-Length: {}\r\n{chunked}", both.len()), &both[..]),
        ("encoding and length", format!("{chunked}Content-Length: {}\r\n", both.len()), &both),
        ("two lengths", "Content-Length: 0\r\nContent-Length: 5\r\n".into(), hidden),
        ("list of lengths", "Content-Length: 0, 5\r\n".into(), hidden),
        ("length with a sign", "Content-Length: +0\r\n".into(), hidden),
        ("length in hexadecimal", "Content-Length: 0x0\r\n".into(), hidden),
        ("length that overflows", "Content-Length: 18446744073709551616\r\n".into(), hidden),
        ("unknown encoding", "Transfer-Encoding: xchunked\r\n".into(), hidden),
        ("encoding twice", "Transfer-Encoding: chunked, chunked\r\n".into(), &both),
        ("chunked is not last", "Transfer-Encoding: chunked, identity\r\n".into(), &both),
        ("a name with a space", format!("Content-Length : {}\r\n", hidden.len()), hidden),
        ("a folded header", format!("X: a\r\n {chunked}"), hidden),
        ("a bare carriage return", format!("X: a\r{chunked}"), hidden),
    ];
    for path in ["/members", "/raft/snapshot/0000000000000001-0000000000000001", "/nope"] {
        for (name, headers, body) in &shapes {
            let request = format!("POST {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n{body}");
            let quiet = Duration::from_millis(300);
            let response =
                exchange_raw(server.peer_addr(), request.as_bytes(), false, quiet).unwrap();
            let text = response.text();
            assert!(response.closed || !text.is_empty(), "{name}, {path}: no response");
            let responses = text.matches("HTTP/1.1 ").count();
            assert!(responses <= 1, "{name}, {path}: {text}");
            assert!(!text.contains("HTTP/1.1 200"), "{name}, {path}: {text}");
        }
    }
    let response =
        exchange_raw(server.peer_addr(), hidden.as_bytes(), false, Duration::ZERO).unwrap();
    assert!(response.bytes.starts_with(b"HTTP/1.1 200"), "the hidden request is valid by itself");
}

/// A connection that stalls at any step is closed: TLS handshakes and request heads from peers
/// within 10 seconds, request heads from clients within 30.
#[test]
fn connections_that_stall_are_closed() {
    let [client, peer, tls] = free_addrs();
    let urls = format!("--listen-client-urls=http://{client},https://{tls}");
    let _server = Server::at([client, peer]).alone().with([&urls, "--auto-tls"]).started();
    let head = &b"GET /version HTTP/1.1\r\nHost: localhost\r\nX-Long: "[..];
    // The first bytes of a ClientHello; the rest is never sent.
    let hello = &[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3][..];
    let cases = [
        ("no TLS handshake", tls, &b""[..], 10),
        ("half a handshake", tls, hello, 10),
        ("silence", client, b"", 30),
        ("half a head", client, head, 30),
        ("partial HTTP/2 preface", client, b"PRI * HTTP/2.0\r\n", 30),
        ("partial headers on the peer port", peer, head, 10),
        ("silent peer", peer, b"", 10),
    ];
    thread::scope(|scope| {
        for (name, addr, bytes, seconds) in cases {
            scope.spawn(move || {
                #[allow(clippy::disallowed_methods, reason = "the test measures a timeout")]
                let started = Instant::now();
                let closed = is_closed_after(addr, bytes);
                let elapsed = started.elapsed();
                assert!(closed, "{name}: still open after {elapsed:?}");
                assert!(
                    elapsed > Duration::from_secs(seconds / 2),
                    "{name}: too early, after {elapsed:?}"
                );
                assert!(
                    elapsed < Duration::from_secs(seconds + 15),
                    "{name}: too late, after {elapsed:?}"
                );
            });
        }
    });
    assert_eq!(Client::new(client).get("/readyz").unwrap().status(), 200);
}

/// Returns zeros compressed with gzip as tightly as possible: 258 bytes in 13 bits.
fn bomb(runs: usize) -> Vec<u8> {
    let (mut bits, mut count, mut packed) = (0u64, 0, Vec::with_capacity(runs * 13 / 8 + 40));
    packed.extend([0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3]);
    let mut put = |value: u64, len: u32| {
        bits |= value << count;
        count += len;
        while count >= 8 {
            packed.push(bits as u8);
            bits >>= 8;
            count -= 8;
        }
    };
    put(0b011, 3); // last block, fixed Huffman codes
    put(0b0000_1100, 8); // a literal zero; codes start with their first bit
    for _ in 0..runs {
        put(0b1010_0011, 8); // repeat 258 bytes
        put(0, 5); // from one byte before
    }
    put(0, 7 + 8); // end of block, then padding to a full byte
    let len = 1 + runs * 258;
    packed.extend(crc_of_zeros(len).to_le_bytes());
    packed.extend((len as u32).to_le_bytes());
    packed
}

fn crc_of_zeros(len: usize) -> u32 {
    let mut table = [0u32; 256];
    for (byte, entry) in table.iter_mut().enumerate() {
        *entry = (0..8)
            .fold(byte as u32, |crc, _| (crc >> 1) ^ (0xedb8_8320 & (crc & 1).wrapping_neg()));
    }
    !(0..len).fold(u32::MAX, |crc, _| (crc >> 8) ^ table[(crc & 0xff) as usize])
}

/// Returns the peak memory of a process in bytes.
fn peak_memory(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
    let kilobytes = line.split_whitespace().nth(1).unwrap();
    kilobytes.parse::<u64>().unwrap() << 10
}

/// A body that would be 200 MiB when decompressed. No API decompresses more than the request size
/// limit.
#[test]
fn a_decompression_bomb_uses_no_memory() {
    let server = Server::start(&[]);
    let bomb = bomb((200 << 20) / 258);
    assert!(bomb.len() < 1_500_000, "it must be below the size limit of a request: {}", bomb.len());
    let before = peak_memory(server.pid());

    let mut client = Client::new(server.client_addr());
    let form = "application/x-www-form-urlencoded";
    for (method, path, kind) in [
        ("PUT", "/v2/keys/a", form),
        ("POST", "/v3/kv/put", "application/json"),
        ("PUT", "/kv/a", "application/octet-stream"),
    ] {
        let request = Request::new(method, path)
            .header("Content-Type", kind)
            .header("Content-Encoding", "gzip")
            .body(&bomb[..]);
        if client.send(&request).is_err() {
            client = Client::new(server.client_addr()); // the server closed the connection
        }
    }
    let grpc = Grpc::connect(server.client_addr());
    let mut call = grpc.stream_with(&[("grpc-encoding", "gzip")], "/etcdserverpb.KV/Put");
    let framed = [&[1][..], &(bomb.len() as u32).to_be_bytes(), &bomb].concat();
    call.send_bytes(framed.into(), true);
    let status = call.end();
    assert!(status.message.contains("after decompression larger than max"), "{status:?}");

    assert_eq!(Client::new(server.client_addr()).get("/readyz").unwrap().status(), 200);
    let grown = peak_memory(server.pid()) - before;
    assert!(grown < 60 << 20, "{grown} bytes more than before");
}
