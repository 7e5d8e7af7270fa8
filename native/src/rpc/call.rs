//! One call: a state machine driven by its stream, its timer and `server::Command`.
//!
//! - `Open`: the call has no outcome yet. Python may know of the call.
//! - `Answering`: the call has an outcome, which is being written.
//! - `Draining`: the client has its answer and is still sending. Some clients lose an answer if their stream is reset,
//!   so the rest is read and dropped, within limits.

use super::connection::Conn;
use super::headers::{Encodings, Head, Metadata};
use super::inbox::{Opening, StreamEvent, StreamEventKind};
use super::pipeline::Pipeline;
use super::reader::{Read, Reader};
use super::server::Server;
use super::status::{Status, CANCELLED, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED, UNIMPLEMENTED};
use super::unary::UnaryRequest;
use super::writer::{Lost, Outcome, Writer};
use bytes::Bytes;
use h2::Reason;
use http::HeaderMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

const DRAIN_BYTES_MAX: usize = 1 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// Counts the queued bytes of a stream for the threads of Python that add to it.
#[derive(Debug, Default)]
pub struct Meter {
    unsent_bytes: AtomicUsize,
    /// Python waits until the stream has drained.
    waited_for: AtomicBool,
}

impl Meter {
    /// Count a message before it is queued. True: the sender has to wait until the stream has drained.
    pub fn add(&self, bytes: usize, high_bytes: usize) -> bool {
        let full = self.unsent_bytes.fetch_add(bytes, SeqCst) + bytes > high_bytes;
        if full {
            self.waited_for.store(true, SeqCst);
        }
        full
    }

    /// Count written bytes. True: Python waits, and the stream has drained.
    fn take(&self, bytes: usize, low_bytes: usize) -> bool {
        let left = self.unsent_bytes.fetch_sub(bytes, SeqCst) - bytes;
        left <= low_bytes && self.waited_for.swap(false, SeqCst)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Open,
    Answering,
    Draining { left_bytes: usize },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    Stay,
    Over,
}

/// A stream may stay unread this many times as long as a single reply, unless other clients need the space.
const STREAM_STALL_FACTOR: u32 = 30;

/// The limit that a call counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holds {
    /// The calls in flight.
    Call,
    /// Refused calls whose rest is being read.
    Drain,
}

pub enum Kind {
    /// One request and one reply.
    Unary,
    /// A stream that Python serves.
    Stream(Arc<Meter>),
    Pipeline(Box<Pipeline>),
}

/// The kind of a method's calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MethodKind {
    Unary,
    Stream,
    Pipeline,
}

pub struct Call {
    pub id: u64,
    pub holds: Holds,
    pub phase: Phase,
    /// The deadline of the call, or the end of draining.
    pub timer: Option<Instant>,
    pub reader: Reader,
    pub writer: Writer,
    pub kind: Kind,
    /// Streams and pipelines use only its method and connection.
    pub request: UnaryRequest,
    metadata: Option<Metadata>,
    message: Option<Bytes>,
    input_done: bool,
    /// The bytes that the connection counts for this call.
    held_bytes: usize,
}

impl Call {
    pub fn open(
        conn: &Arc<Conn>,
        method: u32,
        kind: MethodKind,
        mut head: Head,
        reader: Reader,
        writer: Writer,
    ) -> Call {
        let opened = Instant::now();
        let kind = match kind {
            MethodKind::Unary => Kind::Unary,
            MethodKind::Stream => Kind::Stream(Arc::default()),
            MethodKind::Pipeline => {
                let requests_max = conn.server.options.pipeline_requests_max();
                let is_leaving = conn.server.is_draining();
                let metadata = head.metadata.take();
                let bytes = head.metadata_bytes;
                Kind::Pipeline(Box::new(Pipeline::new(metadata, bytes, requests_max, is_leaving)))
            }
        };
        Call {
            id: 0,
            holds: Holds::Call,
            phase: Phase::Open,
            timer: head.timeout.and_then(|timeout| opened.checked_add(timeout)),
            reader,
            writer,
            kind,
            request: UnaryRequest::new(method, conn, opened),
            metadata: head.metadata,
            message: None,
            input_done: false,
            held_bytes: 0,
        }
    }

    /// A refused call. Its outcome is in the writer already.
    pub fn refused(conn: &Arc<Conn>, reader: Reader, writer: Writer) -> Call {
        let head = Head { timeout: None, encodings: Encodings::IDENTITY, metadata: None, metadata_bytes: 0 };
        let call = Call::open(conn, 0, MethodKind::Unary, head, reader, writer);
        Call { holds: Holds::Drain, phase: Phase::Answering, ..call }
    }

    /// Reset a refused call that cannot be drained.
    pub fn dismiss(mut self) {
        self.writer.reset(Reason::REFUSED_STREAM);
    }

    pub fn pipeline(&mut self) -> Option<&mut Pipeline> {
        match &mut self.kind {
            Kind::Pipeline(pipeline) => Some(pipeline),
            _ => None,
        }
    }

    fn event(&self, server: &Server, what: StreamEventKind) {
        server.inbox.lock().streams.push(StreamEvent { call: self.id, method: self.request.method, what });
    }

    pub fn dispatch_stream(&mut self, server: &Server) {
        let metadata = self.metadata.take();
        let deadline = self.timer;
        let conn = self.request.conn.clone();
        self.event(server, StreamEventKind::Open(Box::new(Opening { metadata, deadline, conn })));
    }

    /// End the call without an answer of Python or of the router.
    fn end_open(&mut self, server: &Server) {
        match self.kind {
            Kind::Unary => self.request.end(server, self.id),
            Kind::Stream(_) if self.phase == Phase::Open => self.event(server, StreamEventKind::Cancelled),
            _ => (),
        }
        self.phase = Phase::Answering;
    }

    fn lost(&mut self, server: &Server) -> Next {
        self.end_open(server);
        Next::Over
    }

    pub fn refuse(&mut self, server: &Server, status: Status) {
        self.end_open(server);
        self.reader.forget(server);
        self.writer.fail(Outcome::of(status));
    }

    /// Take the answer of Python or of the fast path's router, unless the call has an outcome already.
    pub fn answer(&mut self, server: &Server, payload: Option<Bytes>, outcome: Outcome) {
        if self.phase != Phase::Open {
            return;
        }
        self.phase = Phase::Answering;
        self.reader.forget(server);
        match self.kind {
            Kind::Unary => self.request.answered(server, payload.as_ref().map_or(0, Bytes::len)),
            Kind::Stream(_) => server.remove_meter(self.id),
            Kind::Pipeline(_) => (),
        }
        if let Some(framed) = payload {
            self.writer.push(framed, &self.request.conn);
        }
        self.writer.finish(outcome);
    }

    pub fn send(&mut self, framed: Bytes) {
        if self.phase == Phase::Open {
            self.writer.push(framed, &self.request.conn);
        }
    }

    pub fn send_head(&mut self, extra: HeaderMap) {
        if self.phase == Phase::Open {
            // `drive` notices a lost stream.
            let _ = self.writer.send_head(extra);
        }
    }

    pub fn ring(&mut self, server: &Server) -> Next {
        self.timer = None;
        match self.phase {
            Phase::Open => {
                server.counters.deadlines_exceeded.add(1);
                self.refuse(server, Status::new(DEADLINE_EXCEEDED, "the deadline has passed"));
                Next::Stay
            }
            Phase::Answering => {
                self.writer.reset(Reason::CANCEL);
                Next::Over
            }
            Phase::Draining { .. } => Next::Over,
        }
    }

    /// End a call whose client leaves a reply unread or a message unfinished for too long. A stream without messages
    /// may stay open.
    pub fn check_stall(&mut self, server: &Server, now: Instant) -> Option<Next> {
        let stalled = |since: Option<Instant>, timeout: Duration| {
            since.is_some_and(|since| now.saturating_duration_since(since) >= timeout)
        };
        let stall = server.options.stall;
        // A client may work on each message of a stream for a while, unless others need the space.
        let has_time = !matches!(self.kind, Kind::Unary)
            && server.reply_bytes.used() < server.options.reply_bytes_max / 2;
        if stalled(self.writer.blocked_since, if has_time { stall * STREAM_STALL_FACTOR } else { stall }) {
            server.counters.stalled_replies.add(1);
            server.notices.note("unread_reply", &self.request.conn.peer.address);
            self.writer.reset(Reason::CANCEL);
            return Some(self.lost(server));
        }
        if self.phase == Phase::Open && stalled(self.reader.waiting_since, stall) {
            server.counters.stalled_requests.add(1);
            server.notices.note("unfinished_request", &self.request.conn.peer.address);
            self.refuse(server, Status::new(CANCELLED, "the rest of the message did not come in time"));
            return Some(Next::Stay);
        }
        None
    }

    /// Read and write as far as possible.
    pub fn drive(&mut self, cx: &mut Context<'_>, server: &Server) -> Next {
        let next = self.advance(cx, server);
        self.note_held(self.reader.unreleased_bytes);
        next
    }

    fn note_held(&mut self, held_bytes: usize) {
        if held_bytes != self.held_bytes {
            self.request.conn.note_held(self.held_bytes, held_bytes);
            self.held_bytes = held_bytes;
        }
    }

    /// Give back everything that the ended call has taken.
    pub fn close(mut self, server: &Server) {
        self.reader.forget(server);
        self.note_held(0);
        if let Kind::Stream(_) = self.kind {
            server.remove_meter(self.id);
        }
        match self.holds {
            Holds::Call => server.call_capacity.give_back(1),
            Holds::Drain => server.drain_capacity.give_back(1),
        }
    }

    fn advance(&mut self, cx: &mut Context<'_>, server: &Server) -> Next {
        if let Poll::Ready(reset) = self.writer.poll_reset(cx) {
            if reset.is_some() {
                server.note_reset(&self.request.conn);
            }
            return self.lost(server);
        }
        if self.phase == Phase::Open && !self.input_done && self.read(cx, server).is_err() {
            return self.lost(server);
        }
        let mut taken_bytes = 0;
        let conn = self.request.conn.clone();
        let mut written = self.writer.poll_write(cx, server, &conn, &mut taken_bytes);
        while matches!(written, Poll::Ready(Ok(()))) && self.write_replies(server) {
            written = self.writer.poll_write(cx, server, &conn, &mut taken_bytes);
        }
        if let Kind::Stream(meter) = &self.kind {
            let low_bytes = server.options.stream_window_bytes / 4;
            let is_drained = taken_bytes > 0 && meter.take(taken_bytes, low_bytes);
            if is_drained && self.phase == Phase::Open {
                self.event(server, StreamEventKind::Drained);
            }
        }
        match (written, self.phase) {
            (Poll::Ready(Err(Lost)), _) => self.lost(server),
            (Poll::Ready(Ok(())), Phase::Answering) => {
                if self.reader.ended {
                    return Next::Over;
                }
                self.timer = Some(Instant::now() + DRAIN_TIME);
                self.drain(cx, DRAIN_BYTES_MAX)
            }
            (Poll::Ready(Ok(())), Phase::Draining { left_bytes }) => self.drain(cx, left_bytes),
            _ => Next::Stay,
        }
    }

    /// Give the writer the next frame of a pipeline, or at last its outcome. False: there is neither.
    fn write_replies(&mut self, server: &Server) -> bool {
        let Kind::Pipeline(pipeline) = &mut self.kind else { return false };
        if self.phase != Phase::Open {
            return false;
        }
        if let Some(frame) = pipeline.next_frame() {
            self.writer.push(frame, &self.request.conn);
            return true;
        }
        let Some(outcome) = pipeline.end() else { return false };
        self.phase = Phase::Answering;
        self.reader.forget(server);
        self.writer.finish(outcome);
        true
    }

    fn drain(&mut self, cx: &mut Context<'_>, mut left_bytes: usize) -> Next {
        let done = self.reader.poll_discard(cx, &mut left_bytes);
        self.phase = Phase::Draining { left_bytes };
        if done {
            Next::Over
        } else {
            Next::Stay
        }
    }

    fn read(&mut self, cx: &mut Context<'_>, server: &Server) -> Result<(), Lost> {
        let has_many = !matches!(self.kind, Kind::Unary);
        while let Poll::Ready(read) = self.reader.poll_read(cx, server, has_many) {
            match read {
                Read::Message(message) => match &mut self.kind {
                    Kind::Pipeline(pipeline) => pipeline.arrived.push_back(message),
                    Kind::Stream(_) => self.event(server, StreamEventKind::Message(message)),
                    Kind::Unary if self.message.is_none() => self.message = Some(message),
                    Kind::Unary => {
                        let text = "a unary call has one message, not several";
                        self.refuse(server, Status::new(UNIMPLEMENTED, text));
                        break;
                    }
                },
                Read::End => {
                    self.input_done = true;
                    self.end_input(server);
                    break;
                }
                Read::Failed(status) => {
                    if status.code == RESOURCE_EXHAUSTED {
                        server.notices.note("too_big", &self.request.conn.peer.address);
                    }
                    self.refuse(server, status);
                    break;
                }
                Read::Lost => return Err(Lost),
            }
        }
        Ok(())
    }

    fn end_input(&mut self, server: &Server) {
        match &mut self.kind {
            Kind::Pipeline(pipeline) => pipeline.has_all = true,
            Kind::Stream(_) => self.event(server, StreamEventKind::HalfClose),
            Kind::Unary => match self.message.take() {
                Some(message) => {
                    let metadata = self.metadata.take();
                    let deadline = self.timer;
                    self.request.dispatch(server, self.id, message, metadata, deadline);
                }
                None => {
                    let text = "a unary call has one message, not none";
                    self.refuse(server, Status::new(UNIMPLEMENTED, text));
                }
            },
        }
    }
}
