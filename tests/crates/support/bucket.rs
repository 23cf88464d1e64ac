//! An in-memory mock of an S3 bucket, for faults that a real server does not produce on demand.
//!
//! It does not verify signatures. Like the strictest services, it requires a checksum with every
//! upload, as Object Lock does, and has no bulk deletion. Listings have three objects per page.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    io::Write as _,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use crate::fake::ReceivedRequest;

const PAGE_LEN: usize = 3;

/// The mock bucket. Clones share the same contents.
#[derive(Clone, Debug)]
pub struct Bucket {
    addr: SocketAddr,
    files: Arc<Mutex<BTreeMap<String, Vec<u8>>>>,
    is_failing: Arc<AtomicBool>,
    /// Whether uploads with a checksum are rejected, rather than those without one.
    rejects_checksums: Arc<AtomicBool>,
    omits_continuation_tokens: Arc<AtomicBool>,
    /// The session token that requests must carry, if any.
    token: Arc<Mutex<Option<String>>>,
}

impl Bucket {
    /// Starts listening on a loopback port, until the test process exits.
    pub fn start() -> Bucket {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let addr = listener.local_addr().unwrap();
        let bucket = Bucket {
            addr,
            files: Arc::default(),
            is_failing: Arc::default(),
            rejects_checksums: Arc::default(),
            omits_continuation_tokens: Arc::default(),
            token: Arc::default(),
        };
        let serving = bucket.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let bucket = serving.clone();
                thread::spawn(move || {
                    if let Ok(request) = ReceivedRequest::read(stream) {
                        bucket.handle(request);
                    }
                });
            }
        });
        bucket
    }

    /// Returns the environment variables that point a process at this bucket.
    pub fn variables(&self) -> [(&'static str, String); 4] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.addr)),
            ("AWS_ACCESS_KEY_ID", "test".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "secret".to_owned()),
            ("AWS_REGION", "here".to_owned()),
        ]
    }

    /// Sets whether all requests fail with status 503.
    pub fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Release);
    }

    /// Rejects uploads that have a checksum, instead of requiring one as Object Lock does.
    pub fn reject_checksums(&self) {
        self.rejects_checksums.store(true, Ordering::Release);
    }

    /// Omits the continuation token from listings, like a service without `ListObjectsV2`.
    pub fn omit_continuation_tokens(&self) {
        self.omits_continuation_tokens.store(true, Ordering::Release);
    }

    /// Rejects all requests that do not carry this session token.
    pub fn require_token(&self, token: &str) {
        *self.token.lock().unwrap() = Some(token.to_owned());
    }

    /// Adds an empty object. `name` must be escaped for XML.
    pub fn insert(&self, name: &str) {
        self.files.lock().unwrap().insert(name.to_owned(), Vec::new());
    }

    /// Returns the names of all objects.
    pub fn names(&self) -> Vec<String> {
        self.files.lock().unwrap().keys().cloned().collect()
    }

    fn handle(&self, request: ReceivedRequest) {
        if self.is_failing.load(Ordering::Acquire) {
            return request.respond("503 Service Unavailable", "");
        }
        let token = self.token.lock().unwrap().clone();
        if token.is_some() && request.header("x-amz-security-token") != token.as_deref() {
            return request.respond("400 Bad Request", "<Error><Code>ExpiredToken</Code></Error>");
        }
        let line = request.line().to_owned();
        let (method, target) = line.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let name = path.trim_start_matches('/').split_once('/').map_or("", |(_, name)| name);
        let name = &*name.replace("%25", "%");
        let mut files = self.files.lock().unwrap();
        let has_checksum = request.header("x-amz-checksum-sha256").is_some();
        match (method, query) {
            ("PUT", _) if has_checksum == self.rejects_checksums.load(Ordering::Acquire) => {
                respond(request, "400 Bad Request", b"<Error><Code>InvalidRequest</Code></Error>");
            }
            ("PUT", _) => {
                files.insert(name.to_owned(), request.body.clone());
                respond(request, "200 OK", b"");
            }
            ("GET", "") => match files.get(name).cloned() {
                Some(content) => respond(request, "200 OK", &content),
                None => respond(request, "404 Not Found", b""),
            },
            ("GET", _) => {
                let mut xml = "<ListBucketResult>".to_owned();
                let query: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
                let parameter = |name: &str| query.get(name).map_or("", |value| &**value);
                let listed = files.iter().filter(|(name, _)| {
                    name.starts_with(parameter("prefix"))
                        && name.as_str() > parameter("start-after")
                });
                let skipped = parameter("continuation-token").parse().unwrap_or(0);
                let is_truncated = listed.clone().count() > skipped + PAGE_LEN;
                _ = write!(xml, "<IsTruncated>{is_truncated}</IsTruncated>");
                if is_truncated && !self.omits_continuation_tokens.load(Ordering::Acquire) {
                    let next = skipped + PAGE_LEN;
                    _ = write!(xml, "<NextContinuationToken>{next}</NextContinuationToken>");
                }
                for (name, content) in listed.skip(skipped).take(PAGE_LEN) {
                    let size = content.len();
                    _ = write!(
                        xml,
                        "<Contents><Key>{name}</Key><LastModified>2026-01-01T00:00:00.000Z</LastModified>\
                         <ETag>x</ETag><Size>{size}</Size></Contents>"
                    );
                }
                xml.push_str("</ListBucketResult>");
                respond(request, "200 OK", xml.as_bytes());
            }
            ("DELETE", "") => {
                files.remove(name);
                respond(request, "204 No Content", b"");
            }
            _ => respond(request, "501 Not Implemented", b""),
        }
    }
}

fn respond(mut request: ReceivedRequest, status: &str, body: &[u8]) {
    let len = body.len();
    request.send_raw(&format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"x\"\r\n\
         Last-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\nContent-Length: {len}\r\n\r\n"
    ));
    _ = request.stream().write_all(body); // the client may have disconnected
}
