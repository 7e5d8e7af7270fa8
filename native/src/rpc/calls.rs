//! All calls of a server with their timers. Each has a slot with its own waker.
//!
//! The id of a call is its slot and a generation, which repeats only after 2^31 calls. So a late answer to an
//! ended call reaches no other call.

use super::call::{Call, Kind, Next, Phase};
use super::inbox::Unary;
use super::piped::{is_piped, NewRequest, Origin, PipedRequests};
use super::pipeline::{read_frame, PipelineRequest};
use super::server::Server;
use super::status::{Status, DEADLINE_EXCEEDED, INVALID_ARGUMENT, RESOURCE_EXHAUSTED, UNIMPLEMENTED};
use super::unary::UnaryRequest;
use super::writer::Outcome;
use crate::admission::Verdict;
use crate::fast_path::job::CallAttempts;
use crate::locks::lock;
use bytes::Bytes;
use slab::Slab;
use std::collections::BTreeSet;
use std::mem::take;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Instant;
use tokio::sync::Notify;

/// Slots whose streams can move on. A new one wakes the pump of the server.
#[derive(Default)]
pub struct Ready {
    slots: Mutex<Vec<u32>>,
    pub pump: Notify,
}

impl Ready {
    pub fn take(&self) -> Vec<u32> {
        std::mem::take(&mut *lock(&self.slots))
    }
}

struct SlotWaker {
    slot: u32,
    queued: AtomicBool,
    ready: Arc<Ready>,
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, SeqCst) {
            lock(&self.ready.slots).push(self.slot);
            self.ready.pump.notify_one();
        }
    }
}

#[derive(Default)]
pub struct Calls {
    slots: Slab<Slot>,
    /// The waker of each slot, which the next call in the slot uses too.
    wakers: Vec<(Arc<SlotWaker>, Waker)>,
    timers: BTreeSet<(Instant, u32)>,
    generation: u32,
    ready: Arc<Ready>,
    piped: PipedRequests,
    /// Pipelines with new replies, for `write_replies`.
    replied: BTreeSet<u64>,
    /// The clients of pipelines know that the server stops.
    is_leaving: bool,
}

struct Slot {
    call: Call,
    timer: Option<Instant>,
}

impl Calls {
    pub fn new(ready: Arc<Ready>) -> Calls {
        Calls { ready, ..Calls::default() }
    }

    pub fn len(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn timers(&self) -> usize {
        self.timers.len() + self.piped.timers()
    }

    /// Add a call, and drive it.
    pub fn insert(&mut self, mut call: Call, server: &Server) {
        self.generation = ((self.generation + 1) & 0x7fff_ffff).max(1);
        let entry = self.slots.vacant_entry();
        let slot = entry.key() as u32;
        call.id = u64::from(self.generation) << 32 | u64::from(slot);
        if let Kind::Stream(meter) = &call.kind {
            server.add_meter(call.id, meter.clone());
            call.dispatch_stream(server);
        }
        entry.insert(Slot { call, timer: None });
        if self.wakers.len() <= slot as usize {
            let waker =
                Arc::new(SlotWaker { slot, queued: AtomicBool::new(false), ready: self.ready.clone() });
            self.wakers.push((waker.clone(), waker.into()));
        }
        self.drive(slot, server);
    }

    fn slot_of(&self, id: u64) -> Option<u32> {
        let slot = id as u32;
        self.slots.get(slot as usize).filter(|held| held.call.id == id).map(|_| slot)
    }

    /// Change a call and drive it, if it still exists.
    pub fn with(&mut self, id: u64, server: &Server, act: impl FnOnce(&mut Call)) {
        if let Some(slot) = self.slot_of(id) {
            act(&mut self.slots[slot as usize].call);
            self.drive(slot, server);
        }
    }

    fn drive(&mut self, slot: u32, server: &Server) {
        loop {
            let Some(held) = self.slots.get_mut(slot as usize) else { return };
            let mut context = Context::from_waker(&self.wakers[slot as usize].1);
            let next = held.call.drive(&mut context, server);
            self.after(slot, next, server);
            if !self.take_piped(slot, server) {
                return;
            }
        }
    }

    fn after(&mut self, slot: u32, next: Next, server: &Server) {
        let held = &mut self.slots[slot as usize];
        let timer = if next == Next::Over { None } else { held.call.timer };
        if timer != held.timer {
            if let Some(old) = held.timer.take() {
                self.timers.remove(&(old, slot));
            }
            if let Some(new) = timer {
                self.timers.insert((new, slot));
            }
            held.timer = timer;
        }
        if next == Next::Over {
            let mut call = self.slots.remove(slot as usize).call;
            if let Some(pipeline) = call.pipeline() {
                for id in pipeline.open.values() {
                    self.piped.close(server, *id, None);
                }
            }
            call.close(server);
        }
    }

    pub fn drive_ready(&mut self, server: &Server) {
        for slot in self.ready.take() {
            self.wakers[slot as usize].0.queued.store(false, SeqCst);
            self.drive(slot, server);
        }
    }

    /// End the calls whose time is up. Returns when the next timer is due.
    pub fn ring(&mut self, now: Instant, server: &Server) -> Option<Instant> {
        while let Some((due, slot)) = self.timers.first().copied() {
            if due > now {
                break;
            }
            let next = self.slots[slot as usize].call.ring(server);
            self.after(slot, next, server);
            self.drive(slot, server);
        }
        while let Some(id) = self.piped.overdue(now) {
            server.counters.deadlines_exceeded.add(1);
            let status = Status::new(DEADLINE_EXCEEDED, "the deadline has passed");
            self.end_piped(id, server, None, Outcome::of(status), None);
        }
        let of_calls = self.timers.first().map(|(due, _)| *due);
        of_calls.into_iter().chain(self.piped.next_due()).min()
    }

    /// End the calls whose clients have stalled.
    pub fn check_stalls(&mut self, now: Instant, server: &Server) {
        for slot in 0..self.wakers.len() as u32 {
            let Some(held) = self.slots.get_mut(slot as usize) else { continue };
            if let Some(next) = held.call.check_stall(server, now) {
                self.after(slot, next, server);
                self.drive(slot, server);
            }
        }
    }

    // ---- unary requests, each in a call of its own or on a pipeline

    fn with_request(&mut self, id: u64, act: impl FnOnce(&mut UnaryRequest)) {
        if is_piped(id) {
            self.piped.with(id, act);
        } else if let Some(slot) = self.slot_of(id) {
            let call = &mut self.slots[slot as usize].call;
            if call.phase == Phase::Open {
                act(&mut call.request);
            }
        }
    }

    pub fn park(&mut self, id: u64, server: &Server) {
        self.with_request(id, |request| request.park(server));
        let Some(from) = self.piped.origin(id) else { return };
        let Some(slot) = self.slot_of(from.stream) else { return };
        if let Some(pipeline) = self.slots[slot as usize].call.pipeline() {
            pipeline.park(from.number);
            self.replied.insert(from.stream);
        }
    }

    pub fn fall_back(&mut self, id: u64, server: &Server, unary: Unary) {
        self.with_request(id, |request| request.fall_back(server, unary));
    }

    pub fn report_attempts(&mut self, id: u64, server: &Server, tried: CallAttempts) {
        self.with_request(id, |request| request.report_attempts(server, id, tried));
    }

    pub fn answer(&mut self, id: u64, server: &Server, framed: Option<Bytes>, outcome: Outcome) {
        if is_piped(id) {
            let reply_bytes = framed.as_ref().map_or(0, Bytes::len);
            self.end_piped(id, server, framed, outcome, Some(reply_bytes));
        } else {
            self.with(id, server, |call| call.answer(server, framed, outcome));
        }
    }

    /// Start or refuse waiting scans. Returns when to call this again, by `Server::now_us`.
    pub fn start_scans(&mut self, server: &Server) -> Option<u64> {
        let fast_path = server.fast_path.as_ref()?;
        while !lock(&server.scans).is_idle() {
            let has_capacity = fast_path.lock().pages.admits_routed();
            let is_within_share = |unary: &Unary| unary.conn.share.admits(0);
            let verdict = lock(&server.scans).pop(server.now_us(), has_capacity, is_within_share);
            match verdict {
                None => return lock(&server.scans).due_us(),
                Some(Verdict::Start(unary)) => {
                    self.with_request(unary.call, |request| request.start(server, unary))
                }
                Some(Verdict::Refuse(unary, _)) => {
                    server.notices.note("calls_wait", &unary.conn.peer.address);
                    let text =
                        "the cluster is overloaded: too many scans and queries are waiting at this gateway";
                    self.answer(unary.call, server, None, Outcome::of(Status::new(RESOURCE_EXHAUSTED, text)));
                    server.wake_pump(); // which writes the reply
                }
            }
        }
        None
    }

    // ---- pipelines

    fn end_piped(
        &mut self,
        id: u64,
        server: &Server,
        framed: Option<Bytes>,
        outcome: Outcome,
        reply_bytes: Option<usize>,
    ) {
        let Some((from, conn)) = self.piped.close(server, id, reply_bytes) else { return };
        let Some(slot) = self.slot_of(from.stream) else { return };
        if let Some(pipeline) = self.slots[slot as usize].call.pipeline() {
            pipeline.reply(from.number, framed, outcome, &conn);
            self.replied.insert(from.stream);
        }
    }

    /// Write the replies of each pipeline together. Returns when to call this again for replies that wait for others.
    pub fn write_replies(&mut self, now: Instant, server: &Server) -> Option<Instant> {
        let mut due = None;
        for stream in take(&mut self.replied) {
            let Some(slot) = self.slot_of(stream) else { continue };
            let pipeline = self.slots[slot as usize].call.pipeline();
            match pipeline.and_then(|pipeline| pipeline.gather(now)) {
                None => self.drive(slot, server),
                Some(until) => {
                    self.replied.insert(stream);
                    due = due.into_iter().chain([until]).min();
                }
            }
        }
        due
    }

    /// Notify the clients of pipelines that the server is stopping.
    pub fn leave(&mut self, server: &Server) {
        if !std::mem::replace(&mut self.is_leaving, true) {
            for slot in 0..self.wakers.len() as u32 {
                if let Some(pipeline) =
                    self.slots.get_mut(slot as usize).and_then(|held| held.call.pipeline())
                {
                    pipeline.leave();
                    self.drive(slot, server);
                }
            }
        }
    }

    /// Begin the requests that have arrived on a pipeline, unless its client has too many unread replies. True: the
    /// call can move on.
    fn take_piped(&mut self, slot: u32, server: &Server) -> bool {
        let requests_max = server.options.pipeline_requests_max();
        let mut has_news = false;
        while let Some(held) = self.slots.get_mut(slot as usize) {
            let is_open = held.call.phase == Phase::Open;
            let pipeline = held.call.pipeline().filter(|_| is_open);
            let Some(frame) = pipeline.and_then(|pipeline| pipeline.next_arrived(requests_max)) else {
                break;
            };
            has_news = true;
            match self.take_frame(slot, &frame, server) {
                Ok(()) => self.slots[slot as usize].call.reader.credit(server, frame.len()),
                Err(status) => self.slots[slot as usize].call.refuse(server, status),
            }
        }
        has_news
    }

    fn take_frame(&mut self, slot: u32, frame: &[u8], server: &Server) -> Result<(), Status> {
        let content = read_frame(frame)?;
        if let Some(pipeline) = self.slots[slot as usize].call.pipeline() {
            for id in pipeline.cancel(&content.cancelled) {
                self.piped.close(server, id, None);
            }
        }
        content.requests.into_iter().try_for_each(|request| self.begin_piped(slot, request, server))
    }

    /// Begin a request. Err: the whole stream has to end.
    fn begin_piped(
        &mut self,
        slot: u32,
        request: PipelineRequest<'_>,
        server: &Server,
    ) -> Result<(), Status> {
        let call = &mut self.slots[slot as usize].call;
        let conn = call.request.conn.clone();
        let stream = call.id;
        let Some(pipeline) = call.pipeline() else { return Ok(()) };
        let number = request.number;
        if number == 0 || pipeline.open.contains_key(&number) {
            let text = format!("request number {number} is 0 or belongs to an open request");
            return Err(Status::new(INVALID_ARGUMENT, text));
        }
        let requests_max = server.options.pipeline_requests_max();
        let own_bytes = request.metadata_bytes();
        let own_bytes_max = server.options.metadata_bytes_max;
        let begun = if own_bytes > own_bytes_max {
            let text = format!("the request has {own_bytes} bytes of metadata: the limit is {own_bytes_max}");
            Err(Status::new(RESOURCE_EXHAUSTED, text))
        } else if pipeline.active() >= requests_max as usize {
            let text = format!("too many requests are open on this stream: the limit is {requests_max}");
            Err(Status::new(RESOURCE_EXHAUSTED, text))
        } else if let Some(method) = server.unary_method(request.method) {
            let deadline = request.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
            let message = Bytes::copy_from_slice(request.message);
            let mut metadata = pipeline.metadata.clone();
            if own_bytes > 0 {
                metadata.get_or_insert_default().extend(request.metadata()?);
            }
            let metadata_bytes = pipeline.metadata_bytes + own_bytes;
            let new_request = NewRequest { method, message, metadata, metadata_bytes, deadline };
            self.piped.open(server, &conn, Origin { stream, number }, new_request)
        } else {
            Err(Status::new(UNIMPLEMENTED, format!("there is no unary method {}", request.method)))
        };
        match begun {
            Ok(id) => drop(pipeline.open.insert(number, id)),
            Err(status) => pipeline.reply(number, None, Outcome::of(status), &conn),
        }
        Ok(())
    }
}
