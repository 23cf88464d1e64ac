//! Buffers the responses of a watch stream until the transport takes them. Encodes them for any
//! API, and batches small ones into one item where the API allows it.

use std::{collections::VecDeque, sync::Arc};

use bytes::{Bytes, BytesMut};

use super::{
    changes::{Changes, id_len},
    shared_encoding::ResponseRun,
};
use crate::{
    http::v3::{
        codec::{Codec, FrameHead, Piece},
        error::RpcError,
        methods::EncodedMessages,
        pb::etcdserverpb::WatchResponse,
    },
    memory::{ResponseBudget, SHORT_BYTES},
    service::progress::Receipt,
    types::ConnectionId,
};

/// Maximum size of a batch of small responses: the payload of one HTTP/2 frame.
const BATCH_BYTES_MAX: usize = 16 * 1024;
/// Larger responses are encoded as messages, which checks their length.
const JOINED_BYTES_MAX: usize = 16 << 20;
/// The length of a gRPC frame header.
const FRAME_HEAD_BYTES: usize = 5;

/// Encodes a response for the client's API. An error ends the stream.
type EncodeResponse = Box<dyn FnMut(&WatchResponse, Option<&RpcError>) -> Result<Bytes, RpcError>>;

/// The unsent responses of a stream. A large response is not copied, and counts towards
/// `--max-response-bytes` until it is sent.
pub struct ResponseBuffer {
    encode: EncodeResponse,
    /// Set if a response can be sent in pieces.
    codec: Option<&'static dyn Codec>,
    /// Set if responses are Protobuf messages that can be batched.
    frame_head: Option<FrameHead>,
    budget: Arc<ResponseBudget>,
    pub connection: ConnectionId,
    /// Complete items, in order.
    closed: VecDeque<EncodedMessages>,
    /// The encoded part of the current batch.
    open: BytesMut,
    /// The rest of the current batch: responses with the same events, encoded when the run ends.
    run: Option<ResponseRun>,
    /// The encoded length of `run`.
    run_bytes: usize,
    /// Responses in the current batch.
    messages: usize,
    /// The number of items that have been taken.
    taken: usize,
    /// Receipts, each with the value of `taken` at which its responses have all been taken.
    receipts: VecDeque<(usize, Receipt)>,
}

impl ResponseBuffer {
    /// Creates an empty buffer. If `codec` has a frame header, events are sent in the Protobuf encoding
    /// shared by all watches. Otherwise, each response is encoded with `encode` as a separate item.
    pub fn new(
        encode: EncodeResponse,
        codec: Option<&'static dyn Codec>,
        budget: Arc<ResponseBudget>,
        connection: ConnectionId,
    ) -> ResponseBuffer {
        ResponseBuffer {
            encode,
            codec,
            frame_head: codec.and_then(Codec::frame_head),
            budget,
            connection,
            closed: VecDeque::new(),
            open: BytesMut::new(),
            run: None,
            run_bytes: 0,
            messages: 0,
            taken: 0,
            receipts: VecDeque::new(),
        }
    }

    /// Batches responses with this frame header.
    #[cfg(test)]
    pub fn batching(self, frame_head: Option<FrameHead>) -> ResponseBuffer {
        ResponseBuffer { frame_head, ..self }
    }

    /// Adds a response, with the cause if it cancels a watch.
    pub fn push(
        &mut self,
        response: &WatchResponse,
        cause: Option<&RpcError>,
    ) -> Result<(), RpcError> {
        let bytes = (self.encode)(response, cause)?;
        if self.frame_head.is_some() && (1..=SHORT_BYTES).contains(&bytes.len()) {
            self.reserve_batch(bytes.len());
            self.encode_run();
            self.open.extend_from_slice(&bytes);
            return Ok(());
        }
        self.push_alone(bytes.into());
        Ok(())
    }

    /// Returns the codec, without which [`Self::push_piece`] must not be used.
    pub fn codec(&self) -> Option<&'static dyn Codec> {
        self.codec
    }

    /// Returns whether responses are sent as Protobuf rather than as text.
    pub fn is_protobuf(&self) -> bool {
        self.frame_head.is_some()
    }

    pub fn push_piece(&mut self, response: &WatchResponse, piece: Piece) {
        let bytes = self.codec.expect("a buffer with a codec").encode_piece(response, piece);
        let (messages, rest_len) = (piece.is_first.into(), piece.rest_len);
        self.push_alone(EncodedMessages { messages, rest_len, ..bytes.into() });
    }

    /// Returns the budget for the memory of unsent responses.
    pub fn budget(&self) -> &Arc<ResponseBudget> {
        &self.budget
    }

    /// Adds a response with encoded events.
    pub fn push_changes(&mut self, changes: &Changes<'_>) -> Result<(), RpcError> {
        let len = changes.len();
        let Some(put_head) = self.frame_head.filter(|_| len <= JOINED_BYTES_MAX) else {
            return self.push(&changes.to_message(), None);
        };
        let framed_len = len + FRAME_HEAD_BYTES;
        if framed_len <= SHORT_BYTES {
            self.push_short(changes, framed_len, put_head);
            return Ok(());
        }
        if let [events] = changes.events[..]
            && events.len() > SHORT_BYTES
        {
            // Several watches may share these events, so avoid copying them for each.
            let events = self.budget.track_shared(self.connection, events.clone());
            let mut head = BytesMut::new();
            put_head(&mut head, len);
            changes.write_head(&mut head);
            self.close();
            self.closed.push_back(head.freeze().into());
            self.closed.push_back(EncodedMessages { messages: 0, ..events.into() });
            return Ok(());
        }
        let mut alone = BytesMut::with_capacity(framed_len);
        put_head(&mut alone, len);
        changes.write(&mut alone);
        self.push_alone(alone.freeze().into());
        Ok(())
    }

    /// Adds one response with the same events for as many of the watches `ids` as fit in a batch.
    /// Returns the number added, which is at least 1.
    pub fn push_shared(
        &mut self,
        changes: &mut Changes<'_>,
        ids: &[i64],
    ) -> Result<usize, RpcError> {
        changes.watch_id = ids[0];
        self.push_changes(changes)?;
        let Some(run) = &mut self.run else { return Ok(1) }; // it is not in a batch
        let len_but_id = changes.len() - id_len(ids[0]) + FRAME_HEAD_BYTES;
        let room = BATCH_BYTES_MAX.saturating_sub(self.open.len());
        let mut pushed = 1;
        for &id in &ids[1..] {
            let run_bytes = self.run_bytes + len_but_id + id_len(id);
            if run_bytes > room {
                break;
            }
            self.run_bytes = run_bytes;
            pushed += 1;
        }
        run.push_watches(&ids[1..pushed]);
        self.messages += pushed - 1;
        Ok(pushed)
    }

    /// Adds a receipt for the responses that have just been added.
    pub fn push_receipt(&mut self, receipt: Receipt) {
        let due = self.taken + self.closed.len() + usize::from(self.messages > 0);
        self.receipts.push_back((due, receipt));
    }

    /// Takes the receipts whose responses have been taken.
    pub fn take_receipts(&mut self) -> impl Iterator<Item = Receipt> {
        std::iter::from_fn(|| Some(self.receipts.pop_front_if(|(due, _)| *due <= self.taken)?.1))
    }

    /// Whether the buffer can accept another response without exceeding its limit.
    pub fn has_room(&self) -> bool {
        self.closed.is_empty() && self.open.len() + self.run_bytes < BATCH_BYTES_MAX
    }

    /// Whether everything has been taken.
    pub fn is_empty(&self) -> bool {
        self.closed.is_empty() && self.messages == 0
    }

    /// Takes the next item if it is complete: no response will be added to it.
    pub fn take_closed(&mut self) -> Option<EncodedMessages> {
        self.closed.pop_front().inspect(|_| self.taken += 1)
    }

    /// Takes the next item, complete or not.
    pub fn take(&mut self) -> Option<EncodedMessages> {
        self.closed.pop_front().or_else(|| self.take_open()).inspect(|_| self.taken += 1)
    }

    /// Accounts for another response of `len` bytes in the current batch, closing the batch first
    /// if it would become too large.
    fn reserve_batch(&mut self, len: usize) {
        if self.open.len() + self.run_bytes + len > BATCH_BYTES_MAX {
            self.close();
        }
        self.messages += 1;
    }

    /// Adds a small response to the current batch. `len` includes the frame header.
    fn push_short(&mut self, changes: &Changes<'_>, len: usize, put_head: FrameHead) {
        if changes.watch_count == 1 {
            self.reserve_batch(len);
            self.encode_run();
            self.open.reserve(len);
            put_head(&mut self.open, len - FRAME_HEAD_BYTES);
            changes.write(&mut self.open);
            return;
        }
        let continues_run = self.run.as_ref().is_some_and(|run| run.has_same_events(changes));
        if !continues_run && len.saturating_mul(changes.watch_count) > SHORT_BYTES {
            self.close(); // other streams can share a batch that begins with this run
        }
        self.reserve_batch(len);
        match &mut self.run {
            Some(run) if continues_run => run.push_watches(&[changes.watch_id]),
            _ => {
                self.encode_run();
                self.run = Some(ResponseRun::new(changes, put_head));
            }
        }
        self.run_bytes += len;
    }

    /// Encodes the run, if there is one.
    fn encode_run(&mut self) {
        if let Some(run) = self.run.take() {
            self.open.reserve(std::mem::take(&mut self.run_bytes));
            run.write(&mut self.open);
        }
    }

    /// Adds an item that is not part of a batch.
    fn push_alone(&mut self, item: EncodedMessages) {
        let bytes = self.budget.track_shared(self.connection, item.bytes);
        self.close();
        self.closed.push_back(EncodedMessages { bytes, ..item });
    }

    /// Completes the current batch.
    fn close(&mut self) {
        let closed = self.take_open();
        self.closed.extend(closed);
    }

    fn take_open(&mut self) -> Option<EncodedMessages> {
        let bytes = match self.run.take() {
            Some(run) if self.open.is_empty() => {
                run.into_bytes(std::mem::take(&mut self.run_bytes))
            }
            run => {
                self.run = run;
                self.encode_run();
                std::mem::take(&mut self.open).freeze()
            }
        };
        let messages = std::mem::take(&mut self.messages);
        (messages > 0).then(|| EncodedMessages { messages, ..bytes.into() })
    }
}
