//! The requests on the streams of `pipeline`. They have no stream of their own, unlike the calls in `calls`.
//!
//! Invariant: the id of such a request has the highest bit, and that of a call does not.

use super::connection::Conn;
use super::headers::Metadata;
use super::server::Server;
use super::status::{Status, RESOURCE_EXHAUSTED};
use super::unary::UnaryRequest;
use bytes::Bytes;
use slab::Slab;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

const PIPED: u64 = 1 << 63;
/// Counted for each request besides its bytes.
const OVERHEAD_BYTES: u64 = 64;

pub fn is_piped(id: u64) -> bool {
    id & PIPED != 0
}

struct PipedRequest {
    id: u64,
    request: UnaryRequest,
    from: Origin,
    due: Option<Instant>,
    charged_bytes: u64,
}

/// The stream of a request, and the number that the client gave the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Origin {
    pub stream: u64,
    pub number: u64,
}

pub struct NewRequest {
    pub method: u32,
    pub message: Bytes,
    pub metadata: Option<Metadata>,
    pub metadata_bytes: usize,
    pub deadline: Option<Instant>,
}

#[derive(Default)]
pub struct PipedRequests {
    slots: Slab<PipedRequest>,
    timers: BTreeSet<(Instant, u32)>,
    generation: u32,
}

impl PipedRequests {
    /// Add a request, and return its id. Err: the server has no space for the request.
    pub fn open(
        &mut self,
        server: &Server,
        conn: &Arc<Conn>,
        from: Origin,
        question: NewRequest,
    ) -> Result<u64, Status> {
        server.counters.calls.add(1);
        conn.note_call(server.now_ms());
        let charged_bytes = (question.message.len() + question.metadata_bytes) as u64 + OVERHEAD_BYTES;
        if !server.call_capacity.try_take(1) {
            server.notices.note("too_many_calls", &conn.peer.address);
            return Err(Status::new(RESOURCE_EXHAUSTED, "too many calls are in flight"));
        }
        if !server.request_bytes.try_take(charged_bytes) {
            server.call_capacity.give_back(1);
            return Err(Status::new(RESOURCE_EXHAUSTED, "too many bytes of requests are in flight"));
        }
        self.generation = (self.generation + 1) & 0x7fff_ffff;
        let entry = self.slots.vacant_entry();
        let slot = entry.key() as u32;
        let id = PIPED | u64::from(self.generation) << 32 | u64::from(slot);
        let NewRequest { method, message, metadata, deadline, .. } = question;
        let mut request = UnaryRequest::new(method, conn, Instant::now());
        request.dispatch(server, id, message, metadata, deadline);
        entry.insert(PipedRequest { id, request, from, due: deadline, charged_bytes });
        self.timers.extend(deadline.map(|due| (due, slot)));
        Ok(id)
    }

    /// Change a request, if it still exists.
    pub fn with(&mut self, id: u64, act: impl FnOnce(&mut UnaryRequest)) {
        if let Some(piped) = self.slots.get_mut(id as u32 as usize).filter(|piped| piped.id == id) {
            act(&mut piped.request);
        }
    }

    pub fn origin(&self, id: u64) -> Option<Origin> {
        self.slots.get(id as u32 as usize).filter(|piped| piped.id == id).map(|piped| piped.from)
    }

    /// Remove a request that is over. Returns its origin and connection. `reply_bytes`: None if the request
    /// was not answered.
    pub fn close(
        &mut self,
        server: &Server,
        id: u64,
        reply_bytes: Option<usize>,
    ) -> Option<(Origin, Arc<Conn>)> {
        let slot = id as u32;
        self.slots.get(slot as usize).filter(|piped| piped.id == id)?;
        let mut piped = self.slots.remove(slot as usize);
        if let Some(due) = piped.due {
            self.timers.remove(&(due, slot));
        }
        match reply_bytes {
            Some(reply_bytes) => piped.request.answered(server, reply_bytes),
            None => piped.request.end(server, id),
        }
        server.request_bytes.give_back(piped.charged_bytes);
        server.call_capacity.give_back(1);
        Some((piped.from, piped.request.conn))
    }

    /// The id of the next request whose deadline has passed.
    pub fn overdue(&self, now: Instant) -> Option<u64> {
        let (due, slot) = self.timers.first()?;
        (*due <= now).then(|| self.slots[*slot as usize].id)
    }

    pub fn next_due(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due)
    }

    pub fn timers(&self) -> usize {
        self.timers.len()
    }
}
