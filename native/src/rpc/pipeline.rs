//! The stream `flotta.pipeline.v1.Pipeline/Open`: the client sends frames of requests, and the server sends frames of
//! replies.
//!
//! `Pipeline` has the open requests and the replies of one stream, and `piped` has the requests themselves. A reply
//! that is longer than a frame is sent in chunks with other replies in between, so that small values do not wait for
//! the whole of a large one.
//!
//! Invariant: a stream that ends because the server stops, or because the client has ended it, has answered all its
//! requests except for cancelled ones. After its grace time, a stopping server cuts all open streams.

use super::body::Chunk;
use super::codec::PREFIX_BYTES;
use super::connection::Conn;
use super::gathering::Gathering;
use super::headers::{bytes_of, parse_pair, Metadata};
use super::status::{Status, INVALID_ARGUMENT, UNAVAILABLE};
use super::writer::Outcome;
use crate::proto::{bytes_field_len, pack, put_bytes, put_head, put_number, Fields};
use crate::schema::{piped_header, piped_replies, piped_reply, piped_request, piped_requests};
use bytes::Bytes;
use http::HeaderMap;
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub const PATH: &str = "/flotta.pipeline.v1.Pipeline/Open";
/// A frame of this size gets no more replies. A longer message is split.
const FRAME_BYTES: usize = 64 << 10;
/// Limit for the requests in a frame, and for the cancelled numbers. The shortest ones need far more memory here than
/// in the frame.
const FRAME_REQUESTS_MAX: usize = 1 << 17;
const HEADER_OVERHEAD_BYTES: usize = 32;

pub struct PipelineRequest<'a> {
    pub number: u64,
    pub method: &'a str,
    pub timeout: Option<Duration>,
    pub message: &'a [u8],
    /// The metadata of the request besides that of the stream, as serialised `Header` messages.
    headers: Vec<&'a [u8]>,
}

impl PipelineRequest<'_> {
    /// The size of the metadata, counted as for a call.
    pub fn metadata_bytes(&self) -> usize {
        self.headers.iter().map(|header| header.len() + HEADER_OVERHEAD_BYTES).sum()
    }

    pub fn metadata(&self) -> Result<Metadata, Status> {
        self.headers.iter().filter_map(|header| read_header(header).transpose()).collect()
    }
}

/// The content of a client's frame.
#[derive(Default)]
pub struct RequestFrame<'a> {
    pub requests: Vec<PipelineRequest<'a>>,
    pub cancelled: Vec<u64>,
}

pub fn read_frame(frame: &[u8]) -> Result<RequestFrame<'_>, Status> {
    let mut content = RequestFrame::default();
    for field in Fields(frame) {
        match field {
            Some((piped_requests::REQUESTS, request)) => {
                content.requests.push(read_request(request.bytes().ok_or_else(malformed)?)?)
            }
            // The field is a number, or several packed ones.
            Some((piped_requests::CANCELLED, number)) => match (number.number(), number.bytes()) {
                (Some(number), _) => content.cancelled.push(number),
                (None, packed) => read_numbers(packed.unwrap_or_default(), &mut content.cancelled)?,
            },
            Some(_) => (),
            None => return Err(malformed()),
        }
        if content.requests.len().max(content.cancelled.len()) > FRAME_REQUESTS_MAX {
            let text = format!("a frame has too many requests: the limit is {FRAME_REQUESTS_MAX}");
            return Err(Status::new(INVALID_ARGUMENT, text));
        }
    }
    Ok(content)
}

fn malformed() -> Status {
    Status::new(INVALID_ARGUMENT, "a frame is no flotta.pipeline.v1.RequestFrame")
}

fn read_numbers(packed: &[u8], numbers: &mut Vec<u64>) -> Result<(), Status> {
    let mut left = Fields(packed);
    while !left.0.is_empty() && numbers.len() <= FRAME_REQUESTS_MAX {
        numbers.push(left.read_number().ok_or_else(malformed)?);
    }
    Ok(())
}

fn read_request(message: &[u8]) -> Result<PipelineRequest<'_>, Status> {
    let mut request =
        PipelineRequest { number: 0, method: "", timeout: None, message: b"", headers: Vec::new() };
    for field in Fields(message) {
        let (field, value) = field.ok_or_else(malformed)?;
        match (field, value.number(), value.bytes()) {
            (piped_request::NUMBER, Some(number), _) => request.number = number,
            (piped_request::METHOD, _, Some(method)) => {
                request.method = std::str::from_utf8(method).map_err(|_| malformed())?
            }
            (piped_request::TIMEOUT_MS, Some(ms), _) => {
                request.timeout = (ms > 0).then(|| Duration::from_millis(ms))
            }
            (piped_request::MESSAGE, _, Some(message)) => request.message = message,
            (piped_request::METADATA, _, Some(header)) => request.headers.push(header),
            (piped_request::NUMBER..=piped_request::METADATA, ..) => return Err(malformed()),
            _ => (),
        }
    }
    Ok(request)
}

fn read_header(message: &[u8]) -> Result<Option<(http::HeaderName, super::headers::Value)>, Status> {
    let mut name = &b""[..];
    let mut value = &b""[..];
    for field in Fields(message) {
        match field {
            Some((piped_header::NAME, text)) => name = text.bytes().ok_or_else(malformed)?,
            Some((piped_header::VALUE, text)) => value = text.bytes().ok_or_else(malformed)?,
            Some(_) => (),
            None => return Err(malformed()),
        }
    }
    parse_pair(name, value)
}

struct Reply {
    number: u64,
    message: Option<Chunk>,
    outcome: Outcome,
}

/// Whether the server stops, and whether the client knows that.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Departure {
    #[default]
    Staying,
    Unannounced,
    Announced,
}

/// The open requests of one stream, and the replies that are to be sent.
#[derive(Default)]
pub struct Pipeline {
    /// The metadata of the stream, which all its requests share.
    pub metadata: Option<Metadata>,
    pub metadata_bytes: usize,
    /// Frames of the client that are not read yet.
    pub arrived: VecDeque<Bytes>,
    /// The ids of open requests, by the numbers from the client.
    pub open: HashMap<u64, u64>,
    /// The numbers of the open requests that do not count against the limit.
    parked: HashSet<u64>,
    /// Those that the client has not been told of.
    newly_parked: Vec<u64>,
    replies: VecDeque<Reply>,
    gathering: Gathering,
    /// The replies wait for others (`gathering`).
    is_gathering: bool,
    /// The limit for open requests, until it is sent to the client.
    greeting: Option<u32>,
    departure: Departure,
    /// The client has sent its last frame.
    pub has_all: bool,
}

impl Pipeline {
    pub fn new(
        metadata: Option<Metadata>,
        metadata_bytes: usize,
        requests_max: u32,
        is_leaving: bool,
    ) -> Pipeline {
        Pipeline {
            metadata,
            metadata_bytes,
            greeting: Some(requests_max),
            departure: if is_leaving { Departure::Unannounced } else { Departure::Staying },
            ..Pipeline::default()
        }
    }

    /// The server stops: the stream ends with its last reply.
    pub fn leave(&mut self) {
        if self.departure == Departure::Staying {
            self.departure = Departure::Unannounced;
        }
    }

    pub fn park(&mut self, number: u64) {
        if self.parked.insert(number) {
            self.newly_parked.push(number);
        }
    }

    /// The open requests that are not parked.
    pub fn active(&self) -> usize {
        self.open.len() - self.parked.len()
    }

    fn close(&mut self, number: u64) -> Option<u64> {
        self.parked.remove(&number);
        self.open.remove(&number)
    }

    /// The next frame of the client, or none while the client has too many unread replies.
    pub fn next_arrived(&mut self, requests_max: u32) -> Option<Bytes> {
        if self.replies.len() + self.newly_parked.len() > requests_max as usize {
            return None;
        }
        self.arrived.pop_front()
    }

    /// Drop the replies to these requests, also half-sent ones. Returns the ids of those that were open.
    pub fn cancel(&mut self, numbers: &[u64]) -> Vec<u64> {
        if !numbers.is_empty() && !self.replies.is_empty() {
            let numbers: HashSet<u64> = numbers.iter().copied().collect();
            self.replies.retain(|reply| !numbers.contains(&reply.number));
        }
        numbers.iter().filter_map(|number| self.close(*number)).collect()
    }

    /// Add a reply. `framed`: a message with the prefix of gRPC.
    pub fn reply(&mut self, number: u64, framed: Option<Bytes>, outcome: Outcome, conn: &Arc<Conn>) {
        self.close(number);
        let message = framed.map(|framed| Chunk::new(framed.slice(PREFIX_BYTES..), conn));
        self.replies.push_back(Reply { number, message, outcome });
    }

    /// Decide whether the replies leave now. Returns when to decide again, if they wait.
    pub fn gather(&mut self, now: Instant) -> Option<Instant> {
        let bytes: usize =
            self.replies.iter().filter_map(|reply| reply.message.as_ref().map(Chunk::len)).sum();
        let open = if bytes < FRAME_BYTES { self.active() } else { 0 };
        let until = self.gathering.wait(self.replies.len(), open, now);
        self.is_gathering = until.is_some();
        until
    }

    /// The outcome of the stream, if it has nothing more to do.
    pub fn end(&self) -> Option<Outcome> {
        let is_over = self.open.is_empty() && self.replies.is_empty() && self.arrived.is_empty();
        if !is_over {
            return None;
        }
        if self.has_all {
            return Some(Outcome::OK);
        }
        if self.departure == Departure::Staying {
            return None;
        }
        Some(Outcome::of(Status::new(UNAVAILABLE, "the server is stopping")))
    }

    /// The next frame for the client, with the prefix of gRPC.
    pub fn next_frame(&mut self) -> Option<Bytes> {
        let has_replies = !self.is_gathering && !self.replies.is_empty();
        let has_news = has_replies || !self.newly_parked.is_empty();
        if self.greeting.is_none() && self.departure != Departure::Unannounced && !has_news {
            return None;
        }
        let mut frame = vec![0; PREFIX_BYTES];
        put_number(
            &mut frame,
            piped_replies::REQUESTS_MAX,
            u64::from(self.greeting.take().unwrap_or_default()),
        );
        if self.departure == Departure::Unannounced {
            self.departure = Departure::Announced;
            put_number(&mut frame, piped_replies::LEAVING, 1);
        }
        put_bytes(&mut frame, piped_replies::PARKED, &pack(self.newly_parked.drain(..)));
        while frame.len() < FRAME_BYTES {
            let Some(mut reply) = self.replies.pop_front() else { break };
            match &mut reply.message {
                Some(message) if message.len() > FRAME_BYTES => {
                    let chunk = message.split_to(FRAME_BYTES - frame.len());
                    put_reply(&mut frame, reply.number, &chunk.take_bytes(), true, &Outcome::OK);
                    self.replies.push_back(reply);
                }
                message => {
                    let message = message.take().map(Chunk::take_bytes).unwrap_or_default();
                    put_reply(&mut frame, reply.number, &message, false, &reply.outcome);
                }
            }
        }
        let length = u32::try_from(frame.len() - PREFIX_BYTES).expect("a frame is short");
        frame[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Some(frame.into())
    }
}

fn put_reply(frame: &mut Vec<u8>, number: u64, message: &[u8], more: bool, outcome: &Outcome) {
    let mut rest = Vec::new();
    put_number(&mut rest, piped_reply::NUMBER, number);
    put_number(&mut rest, piped_reply::CODE, u64::from(outcome.code));
    put_bytes(&mut rest, piped_reply::DETAILS, outcome.message.as_bytes());
    outcome.trailers.iter().for_each(|trailers| put_headers(&mut rest, trailers));
    put_number(&mut rest, piped_reply::MORE, u64::from(more));
    let message_bytes = bytes_field_len(piped_reply::MESSAGE, message.len());
    put_head(frame, piped_replies::REPLIES, rest.len() + message_bytes);
    frame.extend_from_slice(&rest);
    put_bytes(frame, piped_reply::MESSAGE, message);
}

fn put_headers(reply: &mut Vec<u8>, trailers: &HeaderMap) {
    for (name, value) in trailers {
        let mut header = Vec::new();
        put_bytes(&mut header, piped_header::NAME, name.as_str().as_bytes());
        put_bytes(&mut header, piped_header::VALUE, &bytes_of(name, value));
        put_head(reply, piped_reply::TRAILERS, header.len());
        reply.extend_from_slice(&header);
    }
}
