//! The events that Python polls: new calls, stream events, and calls that ended without an answer.
//!
//! The I/O thread adds events, and wakes Python once at the end of its turn, but not again before Python has
//! polled. Python never hears of a unary call that has ended before it was polled.
//!
//! Python takes as many calls at once as it can serve in a short turn. The others wait here, in a flow for each
//! connection. The calls of a flood over one connection therefore wait for each other, and the call of a quiet client
//! waits for at most a quantum of each other connection, and for calls that come back from the fast path's router.

use super::connection::Conn;
use super::fair::FairQueue;
use super::headers::Metadata;
use crate::fast_path::job::CallAttempts;
use crate::locks::lock;
use crate::os::Wakeup;
use bytes::Bytes;
use std::collections::HashSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

const CALLS_PER_TURN: usize = 512;
const BYTES_PER_TURN: usize = 4 << 20;
/// A call is late in the last of so many parts of its time.
const LATE_PARTS: u32 = 8;
/// A longer backlog is logged.
const BACKLOG_CALLS: usize = 4 * CALLS_PER_TURN;

pub struct Unary {
    pub call: u64,
    pub method: u32,
    pub message: Bytes,
    pub metadata: Option<Metadata>,
    pub deadline: Option<Instant>,
    pub conn: Arc<Conn>,
    /// The attempts of the fast path's router. If `message` is empty, Python has the call already, and these are
    /// further attempts.
    pub tried: Option<CallAttempts>,
}

pub struct Opening {
    pub metadata: Option<Metadata>,
    pub deadline: Option<Instant>,
    pub conn: Arc<Conn>,
}

pub enum StreamEventKind {
    Open(Box<Opening>),
    Message(Bytes),
    HalfClose,
    /// The stream has ended without Python's answer. No other event follows.
    Cancelled,
    /// Python may send again: at most a quarter of `stream_window_bytes` is still queued.
    Drained,
}

pub struct StreamEvent {
    pub call: u64,
    pub method: u32,
    pub what: StreamEventKind,
}

pub struct Arrived {
    pub unary: Vec<Unary>,
    pub streams: Vec<StreamEvent>,
    /// Unary calls that ended without an answer.
    pub ended: Vec<u64>,
}

#[derive(Default)]
pub struct Held {
    waiting: FairQueue<Unary>,
    /// Calls that the fast path's router could not answer, and further attempts for them. They go first.
    again: FairQueue<Unary>,
    pub streams: Vec<StreamEvent>,
    /// Unary calls that ended without an answer.
    pub ended: Vec<u64>,
}

fn may_go(unary: &Unary, waiting: usize) -> bool {
    unary.conn.share.admits(waiting)
}

impl Held {
    pub fn push(&mut self, unary: Unary) {
        let flow = unary.conn.number;
        let bytes = unary.message.len();
        let late_at = unary.deadline.map(|deadline| {
            let left = deadline.saturating_duration_since(Instant::now());
            deadline - left / LATE_PARTS
        });
        self.waiting.push(flow, unary, bytes, late_at);
    }

    /// Add a call that the fast path's router could not answer. It is never late, so that its further attempts follow it.
    pub fn push_again(&mut self, unary: Unary) {
        let flow = unary.conn.number;
        let bytes = unary.message.len();
        self.again.push(flow, unary, bytes, None);
    }

    fn has_news(&self) -> bool {
        let has_others = !self.streams.is_empty() || !self.ended.is_empty() || !self.again.is_empty();
        has_others || self.waiting.is_ready(may_go)
    }

    fn take_unary(&mut self) -> Vec<Unary> {
        let now = Instant::now();
        let mut taken = self.again.take(now, CALLS_PER_TURN / 2, BYTES_PER_TURN / 2, |_, _| true);
        let bytes_max = if taken.is_empty() { BYTES_PER_TURN } else { BYTES_PER_TURN / 2 };
        taken.extend(self.waiting.take(now, CALLS_PER_TURN - taken.len(), bytes_max, may_go));
        taken
    }

    /// Drop the calls that ended before Python saw them.
    fn settle(&mut self) {
        if self.ended.is_empty() || (self.waiting.is_empty() && self.again.is_empty()) {
            return;
        }
        let ended: HashSet<u64> = self.ended.iter().copied().collect();
        let mut unseen = HashSet::new();
        let mut is_open = |unary: &Unary| {
            let is_over = ended.contains(&unary.call);
            let is_more = unary.tried.is_some() && unary.message.is_empty(); // Python has seen the call
            if is_over && !is_more {
                unseen.insert(unary.call);
            }
            !is_over
        };
        self.waiting.retain(&mut is_open);
        self.again.retain(&mut is_open);
        self.ended.retain(|call| !unseen.contains(call));
    }

    fn report_backlog(&self) {
        if self.waiting.len() > BACKLOG_CALLS {
            if let Some(unary) = self.waiting.longest() {
                unary.conn.server.notices.note("calls_wait", &unary.conn.peer.address);
            }
        }
    }
}

pub struct Inbox {
    held: Mutex<Held>,
    signalled: AtomicBool,
    pub event: Wakeup,
}

impl Inbox {
    pub fn new() -> io::Result<Inbox> {
        Ok(Inbox { held: Mutex::default(), signalled: AtomicBool::new(false), event: Wakeup::new()? })
    }

    pub fn lock(&self) -> MutexGuard<'_, Held> {
        lock(&self.held)
    }

    /// The calls, and the further attempts for calls, that Python has not seen yet.
    pub fn waiting_calls(&self) -> usize {
        let held = self.lock();
        held.waiting.len() + held.again.len()
    }

    fn signal(&self) {
        if !self.signalled.swap(true, SeqCst) {
            self.event.notify();
        }
    }

    /// Wake Python at the end of a turn, if there are new events.
    pub fn flush(&self) {
        if self.lock().has_news() {
            self.signal();
        }
    }

    /// Take all events, and the calls for one turn. Python is woken again for the other calls.
    pub fn take(&self) -> Arrived {
        self.event.clear();
        // The flag changes before events are taken, so that a later event wakes Python again.
        self.signalled.store(false, SeqCst);
        let mut held = self.lock();
        held.settle();
        let unary = held.take_unary();
        let streams_capacity = held.streams.len();
        let streams = std::mem::replace(&mut held.streams, Vec::with_capacity(streams_capacity));
        let ended = std::mem::take(&mut held.ended);
        held.report_backlog();
        let more = held.has_news();
        drop(held);
        if more {
            self.signal();
        }
        Arrived { unary, streams, ended }
    }
}
