//! The client's side of an HTTP/2 connection, without I/O.
//!
//! A general library takes about as much CPU time per call as the server, which on two cores would
//! measure the client. This one omits what neither server uses: push, padding, priorities and header
//! blocks of several frames.

use std::{
    collections::{BTreeMap, VecDeque},
    task::Waker,
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};

use super::hpack::{Decoder, Encoder, Fields};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const FRAME_BYTES_MAX: usize = 16_384;
const DEFAULT_WINDOW_BYTES: i64 = 65_535;
/// A receive window large enough that no response fills it.
const WINDOW_BYTES: u32 = 64 << 20;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const SETTINGS_ENABLE_PUSH: u16 = 2;
const SETTINGS_INITIAL_WINDOW_SIZE: u16 = 4;
const CANCEL: u32 = 8;
const METHOD_GET: u8 = 0x82;
const METHOD_POST: u8 = 0x83;
const SCHEME_HTTP: u8 = 0x86;

/// What has arrived on a stream.
#[derive(Default)]
pub struct Stream {
    pub fields: Fields,
    pub body: BytesMut,
    /// Set once the server has ended or reset the stream.
    pub end: Option<Result<(), String>>,
    /// The task to wake when anything arrives.
    pub reader: Option<Waker>,
    /// Whether the request is complete.
    is_sent: bool,
    send_window: i64,
    unacknowledged_bytes: u32,
}

impl Stream {
    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }
}

/// The state of a connection.
#[derive(Default)]
pub struct Session {
    /// The bytes to write to the socket.
    pub output: Vec<u8>,
    streams: BTreeMap<u32, Stream>,
    next_id: u32,
    /// The data that waits for a send window: its stream, and whether it ends the request.
    unsent: VecDeque<(u32, Bytes, bool)>,
    send_window: i64,
    initial_send_window: i64,
    unacknowledged_bytes: u32,
    encoder: Encoder,
    decoder: Decoder,
    error: Option<String>,
}

impl Session {
    /// Creates a session whose output begins with the preface.
    pub fn new() -> Session {
        let (mut output, mut settings) = (PREFACE.to_vec(), Vec::new());
        for (id, value) in [(SETTINGS_ENABLE_PUSH, 0), (SETTINGS_INITIAL_WINDOW_SIZE, WINDOW_BYTES)]
        {
            settings.put_u16(id);
            settings.put_u32(value);
        }
        write_frame(&mut output, SETTINGS, 0, 0, &settings);
        write_frame(&mut output, WINDOW_UPDATE, 0, 0, &WINDOW_BYTES.to_be_bytes());
        let (send_window, initial_send_window) = (DEFAULT_WINDOW_BYTES, DEFAULT_WINDOW_BYTES);
        Session { output, next_id: 1, send_window, initial_send_window, ..Session::default() }
    }

    /// Starts a POST request, or a GET request if it has no body. Returns its stream's ID.
    pub fn open(&mut self, path: &str, headers: &[(&'static str, String)], has_body: bool) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let mut block = Vec::with_capacity(32);
        block.extend([if has_body { METHOD_POST } else { METHOD_GET }, SCHEME_HTTP]);
        self.encoder.encode(":path", path, &mut block);
        self.encoder.encode(":authority", "localhost", &mut block);
        for (name, value) in headers {
            self.encoder.encode(name, value, &mut block);
        }
        let flags = if has_body { END_HEADERS } else { END_HEADERS | END_STREAM };
        write_frame(&mut self.output, HEADERS, flags, id, &block);
        let (end, send_window) = (self.error.clone().map(Err), self.initial_send_window);
        self.streams.insert(id, Stream { end, is_sent: !has_body, send_window, ..<_>::default() });
        id
    }

    /// Returns a stream that has not been closed.
    pub fn stream(&mut self, id: u32) -> &mut Stream {
        self.streams.get_mut(&id).expect("an open stream")
    }

    /// Sends a part of a request's body, as soon as flow control allows.
    pub fn send(&mut self, id: u32, data: Bytes, is_last: bool) {
        self.unsent.push_back((id, data, is_last));
        self.send_unsent();
    }

    /// Forgets a stream, and cancels it if it has not ended.
    pub fn close(&mut self, id: u32) {
        if self.streams.remove(&id).is_some_and(|it| it.end.is_none() || !it.is_sent) {
            write_frame(&mut self.output, RST_STREAM, 0, id, &CANCEL.to_be_bytes());
            self.send_unsent();
        }
    }

    /// Fails all current and future streams.
    pub fn fail(&mut self, error: String) {
        for stream in self.streams.values_mut() {
            stream.end.get_or_insert_with(|| Err(error.clone()));
            stream.wake();
        }
        self.error = Some(error);
    }

    /// Handles the complete frames at the start of `input`, and removes them.
    pub fn receive(&mut self, input: &mut BytesMut) -> Result<(), String> {
        while let Some(mut head) = input.get(..FRAME_HEAD_BYTES) {
            let end = FRAME_HEAD_BYTES + head.get_uint(3) as usize;
            let Some(payload) = input.get(FRAME_HEAD_BYTES..end) else { break };
            self.handle_frame(head.get_u8(), head.get_u8(), head.get_u32(), payload)?;
            input.advance(end);
        }
        self.send_unsent();
        Ok(())
    }

    fn handle_frame(
        &mut self,
        kind: u8,
        flags: u8,
        id: u32,
        mut payload: &[u8],
    ) -> Result<(), String> {
        let mut closed = None;
        let stream = match self.streams.get_mut(&id) {
            Some(stream) => stream,
            None => closed.insert(Stream::default()),
        };
        match kind {
            DATA if flags & !END_STREAM == 0 => {
                stream.body.extend_from_slice(payload);
                for (id, bytes) in
                    [(0, &mut self.unacknowledged_bytes), (id, &mut stream.unacknowledged_bytes)]
                {
                    *bytes += payload.len() as u32;
                    if *bytes > WINDOW_BYTES / 2 {
                        write_frame(&mut self.output, WINDOW_UPDATE, 0, id, &bytes.to_be_bytes());
                        *bytes = 0;
                    }
                }
            }
            HEADERS if flags & !END_STREAM == END_HEADERS => {
                self.decoder.decode(payload, &mut stream.fields).ok_or("invalid headers")?;
            }
            RST_STREAM => {
                stream.end.get_or_insert(Err(format!("reset with code {}", payload.get_u32())));
                stream.is_sent = true;
            }
            SETTINGS | PING if flags == ACK => {}
            SETTINGS => {
                self.apply_settings(payload);
                return Ok(());
            }
            PING => write_frame(&mut self.output, PING, ACK, 0, payload),
            GOAWAY => return Err(format!("GOAWAY: {}", payload[8..].escape_ascii())),
            WINDOW_UPDATE if id == 0 => self.send_window += i64::from(payload.get_u32()),
            WINDOW_UPDATE => stream.send_window += i64::from(payload.get_u32()),
            _ => return Err(format!("unsupported frame of type {kind} with flags {flags:#x}")),
        }
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            stream.end = Some(Ok(()));
        }
        stream.wake();
        Ok(())
    }

    fn apply_settings(&mut self, mut settings: &[u8]) {
        while settings.has_remaining() {
            let (id, value) = (settings.get_u16(), i64::from(settings.get_u32()));
            if id == SETTINGS_INITIAL_WINDOW_SIZE {
                for stream in self.streams.values_mut() {
                    stream.send_window += value - self.initial_send_window;
                }
                self.initial_send_window = value;
            }
        }
        write_frame(&mut self.output, SETTINGS, ACK, 0, &[]);
    }

    fn send_unsent(&mut self) {
        while let Some((id, data, is_last)) = self.unsent.front_mut() {
            let Some(stream) = self.streams.get_mut(id).filter(|it| it.end.is_none()) else {
                self.unsent.pop_front();
                continue;
            };
            let window = self.send_window.min(stream.send_window).max(0) as usize;
            if window == 0 {
                return;
            }
            let part = data.split_to(data.len().min(window).min(FRAME_BYTES_MAX));
            self.send_window -= part.len() as i64;
            stream.send_window -= part.len() as i64;
            stream.is_sent = *is_last && data.is_empty();
            let flags = if stream.is_sent { END_STREAM } else { 0 };
            write_frame(&mut self.output, DATA, flags, *id, &part);
            if data.is_empty() {
                self.unsent.pop_front();
            }
        }
    }
}

fn write_frame(output: &mut Vec<u8>, kind: u8, flags: u8, id: u32, payload: &[u8]) {
    output.put_uint(payload.len() as u64, 3);
    output.extend([kind, flags]);
    output.put_u32(id);
    output.extend_from_slice(payload);
}
