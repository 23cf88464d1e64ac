//! The HTTP transport of the S3 client. It adds two things to the one in `object_store`.
//!
//! Requests time out only when they stall, however long they take:
//!
//! | Phase | Fails when |
//! |---|---|
//! | Sending a large body | The server accepts no data for 30 s. The kernel detects this, because the HTTP client sets `TCP_USER_TIMEOUT`. |
//! | Waiting for the response to it | The stall timeout has passed since the last byte can be expected to have left the socket buffers. |
//! | Any other request, and downloads | No data arrives for the stall timeout. |
//!
//! Listings are also cleared of object keys that `object_store` cannot represent, such as `a//b`. A
//! single one of them would otherwise fail the whole listing. A truncated listing that cannot be
//! continued is an error, because `object_store` would take it for a complete one.

use std::{io, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use object_store::{
    Certificate, ClientOptions, PutPayload,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpService, ReqwestConnector,
    },
    path::Path as ObjectPath,
};
use tokio::sync::oneshot;

/// The largest body that is expected to be sent well within the stall timeout.
const SMALL_BODY_BYTES: usize = 64 << 10;
/// How much of a body can be in socket buffers, where its progress cannot be observed. This is
/// Linux's default limit for a send buffer, which only fast links reach.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
/// How many buffered bytes extend the wait for the response by one stall timeout.
const BYTES_PER_STALL_TIMEOUT: usize = 1 << 20;

/// Creates the transport.
#[derive(Debug)]
pub(super) struct Connector {
    /// How long a request may go without progress.
    pub stall_timeout: Duration,
    /// Whether the user has limited the total duration of a request.
    pub has_total_timeout: bool,
    /// CA certificates to trust in addition to the system's.
    pub certificates: Vec<Certificate>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let certificates = self.certificates.iter().cloned();
        let mut options = certificates.fold(options.clone(), ClientOptions::with_root_certificate);
        if !self.has_total_timeout {
            options = options.with_timeout_disabled();
        }
        let connect = |options| ReqwestConnector::default().connect(&options);
        Ok(HttpClient::new(Transport {
            // A read timeout also runs while the body is being sent.
            uploads: connect(options.clone().with_read_timeout_disabled())?,
            others: connect(options.with_read_timeout(self.stall_timeout))?,
            stall_timeout: self.stall_timeout,
        }))
    }
}

#[derive(Debug)]
struct Transport {
    uploads: HttpClient,
    others: HttpClient,
    stall_timeout: Duration,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.body().content_length() > SMALL_BODY_BYTES {
            return self.upload(request).await;
        }
        let query = request.uri().query().unwrap_or_default();
        let is_listing = query.split('&').any(|parameter| parameter == "list-type=2");
        let response = self.others.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let listing = without_unusable_keys(&String::from_utf8_lossy(&body.bytes().await?));
        let element = |tag: &str| Some(listing.split_once(tag)?.1.split_once('<')?.0.trim());
        if element("<IsTruncated>").is_some_and(|value| value.eq_ignore_ascii_case("true"))
            && element("<NextContinuationToken>").is_none_or(str::is_empty)
        {
            let text = "the listing is incomplete: the service must support ListObjectsV2";
            return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other(text)));
        }
        Ok(HttpResponse::from_parts(head, Bytes::from(listing).into()))
    }
}

impl Transport {
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let buffered = request.body().content_length().min(BUFFERED_BYTES_MAX);
        let patience = self.stall_timeout * (1 + buffered.div_ceil(BYTES_PER_STALL_TIMEOUT) as u32);
        let (head, mut body) = request.into_parts();
        let mut chunks = Vec::new();
        while let Some(frame) = body.frame().await {
            chunks.extend(frame?.into_data().ok());
        }
        let (signal, written) = oneshot::channel();
        let last = chunks.pop().unwrap_or_default();
        chunks.push(Bytes::from_owner(LastChunk { bytes: last, _signal: signal }));
        let request = HttpRequest::from_parts(head, PutPayload::from_iter(chunks).into());
        let exchange = async {
            let (head, body) = self.uploads.execute(request).await?.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };
        let stall = async {
            _ = written.await;
            tokio::time::sleep(patience).await;
        };
        tokio::select! {
            response = exchange => response,
            () = stall => {
                let text = format!("upload stalled: no response {patience:?} after the last byte");
                let error = io::Error::new(io::ErrorKind::TimedOut, text);
                Err(HttpError::new(HttpErrorKind::Timeout, error))
            }
        }
    }
}

/// The end of a request body. The HTTP client drops it after writing it to the socket, which is the
/// only progress that it reveals.
struct LastChunk {
    bytes: Bytes,
    _signal: oneshot::Sender<()>,
}

impl AsRef<[u8]> for LastChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Removes the objects with unusable keys from a `ListObjectsV2` response. Keys cannot be mistaken
/// for markup, because `<` is escaped in them.
fn without_unusable_keys(listing: &str) -> String {
    let mut kept = String::with_capacity(listing.len());
    for part in listing.split_inclusive("</Contents>") {
        let (before, object) = part.split_at(part.find("<Contents>").unwrap_or(part.len()));
        kept.push_str(before);
        let key = object.split_once("<Key>").and_then(|(_, rest)| rest.split_once("</Key>"));
        if key.is_none_or(|(key, _)| is_usable(key)) {
            kept.push_str(object);
        }
    }
    kept
}

/// Returns whether `object_store` parses an XML-escaped key without failing or altering it.
fn is_usable(key: &str) -> bool {
    let is_printable = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let code = match number.strip_prefix('x') {
            Some(hex) => u32::from_str_radix(hex, 16),
            None => number.parse(),
        };
        code.ok().and_then(char::from_u32).is_some_and(|character| !character.is_control())
    };
    key.split("&#").skip(1).all(is_printable)
        && !key.ends_with(' ')
        && ObjectPath::parse(key).is_ok_and(|path| path.as_ref() == key)
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[test]
    fn only_unusable_keys_are_removed_from_listings() {
        for (key, is_kept) in [
            ("p/00ab/1f-2.full", true),
            ("it&#39;s &amp; é/a", true),
            ("a//b", false),
            ("/a", false),
            ("a/", false),
            ("a/../b", false),
            ("a\tb", false),
            ("a&#x1;b", false),
            ("a&#10;", false),
        ] {
            let object = |key: &str| format!("<Contents><Key>{key}</Key><Size>1</Size></Contents>");
            let listing = |first: &str| format!("<R><N>b</N>{first}{}<T>t</T></R>", object("z"));
            let expected = listing(&if is_kept { object(key) } else { String::new() });
            assert_eq!(without_unusable_keys(&listing(&object(key))), expected, "{key}");
        }
    }

    /// Uploads more than the socket buffers hold to a server that pauses for `delay` before it
    /// reads, and then responds or not.
    async fn upload(delay: Duration, responds: bool) -> Result<HttpResponse, HttpError> {
        const LEN: usize = 64 << 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/a", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::time::sleep(delay).await;
            let mut buffer = vec![0; 1 << 20];
            loop {
                let len = stream.read(&mut buffer).await.unwrap();
                if len == 0 || buffer[len - 1] == 0xff {
                    break;
                }
            }
            if responds {
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            }
            _ = stream.read(&mut buffer).await;
        });
        let stall_timeout = Duration::from_secs(1);
        let connector = Connector { stall_timeout, has_total_timeout: false, certificates: vec![] };
        let options = ClientOptions::new().with_allow_http(true).with_timeout(stall_timeout);
        let mut body = vec![0; LEN];
        body[LEN - 1] = 0xff;
        let request = http::Request::put(url).header("content-length", LEN);
        connector.connect(&options).unwrap().execute(request.body(body.into()).unwrap()).await
    }

    #[tokio::test]
    async fn slow_upload_outlasts_the_timeouts() {
        assert_eq!(upload(Duration::from_secs(6), true).await.unwrap().status(), 200);
    }

    #[tokio::test]
    async fn upload_without_a_response_times_out() {
        let error = upload(Duration::ZERO, false).await.unwrap_err();
        assert_eq!(error.kind(), HttpErrorKind::Timeout);
        assert!(error.to_string().contains("upload stalled"), "{error}");
    }
}
