//! The server: the state that its connections and calls share, and the pump that drives the calls.
//!
//! Python and the fast path's router queue commands. The pump carries them out on the I/O thread, many in each
//! wake-up. The pump runs after all other tasks that are ready, so that a turn wakes Python only once.

use super::body::Chunk;
use super::call::{Call, Holds, Meter, MethodKind};
use super::calls::{Calls, Ready};
use super::connection::{Conn, End};
use super::headers::{is_grpc, parse_head, Encodings, Head};
use super::inbox::{Inbox, Unary};
use super::limits::{Capacity, Options};
use super::listener::Listening;
use super::pipeline;
use super::plaintext::PlaintextHosts;
use super::reader::Reader;
use super::router_driver::RouterDriver;
use super::stats::{Counters, Notices};
use super::status::{Status, RESOURCE_EXHAUSTED, UNAVAILABLE, UNIMPLEMENTED};
use super::writer::{Outcome, Writer};
use crate::admission::Admission;
use crate::fast_path::job::CallAttempts;
use crate::fast_path::request::Method as RoutedMethod;
use crate::link::hub::Hub;
use crate::locks::lock;
use crate::metrics::Times;
use crate::peer::Peer;
use crate::tls::ServerTls;
use crate::watchdog::{self, Cause};
use bytes::Bytes;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Limit for refused calls whose rest is being read. Further ones are reset.
const DRAINS_MAX: u64 = 1_000;
/// Their codes depend on the user agent (`faces/kvdb.py`).
const KVDB_WRITES: [&str; 2] = ["/kvdb.gateway.KvGateway/Put", "/kvdb.gateway.KvGateway/Delete"];
/// As in `health_call.py`.
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
const BLOCKED_TRAILER: &str = "x-flotta-blocked";

pub enum Command {
    /// An `Answer` with status OK.
    Reply(u64, Bytes),
    Answer(u64, Option<Bytes>, Outcome),
    Send(u64, Bytes),
    Head(u64, HeaderMap),
    /// Python has consumed messages of this size, so the stream may bring more.
    Credit(u64, usize),
    /// Other calls of the connection no longer wait for this one.
    Park(u64),
    /// Give Python a call that the fast path's router could not answer.
    Back(u64, Box<Unary>),
    /// Notify Python of further attempts that the router has made for such a call.
    More(u64, Box<CallAttempts>),
}

enum Refusal {
    Http(StatusCode),
    Status(Status),
    /// A health check, which the blocked event loop cannot answer.
    Blocked(Cause),
}

fn blocked_outcome(cause: Cause) -> Outcome {
    let mut trailers = HeaderMap::new();
    trailers.insert(BLOCKED_TRAILER, HeaderValue::from_static(cause.code()));
    let message = format!("the event loop is blocked (cause: {})", cause.code());
    Outcome { code: UNAVAILABLE, message, trailers: Some(trailers) }
}

struct Route {
    method: u32,
    kind: MethodKind,
}

pub struct Server {
    pub options: Options,
    pub counters: Counters,
    pub notices: Notices,
    pub inbox: Inbox,
    pub call_capacity: Capacity,
    pub drain_capacity: Capacity,
    pub connection_capacity: Capacity,
    pub request_bytes: Capacity,
    pub reply_bytes: Capacity,
    pub listening: Listening,
    /// None: no port uses TLS.
    pub tls: Option<Arc<ServerTls>>,
    pub plaintext_hosts: PlaintextHosts,
    /// The links, whose connections come to the same ports.
    pub links: Option<Arc<Hub>>,
    /// The fast path's router, which answers many unary calls without Python.
    pub fast_path: Option<Arc<RouterDriver>>,
    /// The router accounts for their memory, so they have no cost here.
    pub scans: Mutex<Admission<Unary>>,
    /// By method: set for the scans and queries that the router may answer.
    pub scan_methods: Vec<Option<RoutedMethod>>,
    routes: HashMap<Box<str>, Route>,
    /// The path of each method, and the times of its calls.
    timed: Vec<(Box<str>, Times)>,
    calls: Mutex<Calls>,
    ready: Arc<Ready>,
    commands: Mutex<Vec<Command>>,
    meters: Mutex<HashMap<u64, Arc<Meter>>>,
    connections: Mutex<HashMap<u64, Arc<Conn>>>,
    connection_gone: Condvar,
    next_connection: AtomicU64,
    draining: AtomicBool,
    /// All connections are being cut.
    closed: AtomicBool,
    began: Instant,
}

impl Server {
    pub fn new(
        methods: Vec<(String, bool)>,
        options: Options,
        tls: Option<Arc<ServerTls>>,
        links: Option<Arc<Hub>>,
        fast_path: Option<Arc<RouterDriver>>,
    ) -> io::Result<Arc<Server>> {
        let ready = Arc::new(Ready::default());
        let route = |(number, (path, streaming)): (usize, (String, bool))| {
            let kind = match streaming {
                true if path == pipeline::PATH => MethodKind::Pipeline,
                true => MethodKind::Stream,
                false => MethodKind::Unary,
            };
            (path.into_boxed_str(), Route { method: number as u32, kind })
        };
        let has_router = fast_path.is_some();
        let scan_method = |path: &str| RoutedMethod::of(path).filter(|method| has_router && method.is_scan());
        Ok(Arc::new(Server {
            counters: Counters::default(),
            notices: Notices::default(),
            inbox: Inbox::new()?,
            call_capacity: Capacity::new(options.calls_max),
            drain_capacity: Capacity::new(DRAINS_MAX),
            connection_capacity: Capacity::new(options.connections_max),
            request_bytes: Capacity::new(options.request_bytes_max),
            reply_bytes: Capacity::new(options.reply_bytes_max),
            listening: Listening::default(),
            tls,
            plaintext_hosts: PlaintextHosts::default(),
            links,
            fast_path,
            scans: Mutex::new(Admission::new(0)),
            scan_methods: methods.iter().map(|(path, _)| scan_method(path)).collect(),
            timed: methods.iter().map(|(path, _)| (path.as_str().into(), Times::default())).collect(),
            routes: methods.into_iter().enumerate().map(route).collect(),
            calls: Mutex::new(Calls::new(ready.clone())),
            ready,
            commands: Mutex::default(),
            meters: Mutex::default(),
            connections: Mutex::default(),
            connection_gone: Condvar::new(),
            next_connection: AtomicU64::new(1),
            draining: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            began: Instant::now(),
            options,
        }))
    }

    pub fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    pub fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    // ---- called by any thread

    /// Queue commands, with one wake-up for all.
    pub fn command(&self, mut given: Vec<Command>) {
        if given.is_empty() {
            return;
        }
        let mut commands = lock(&self.commands);
        if commands.is_empty() {
            *commands = given;
        } else {
            commands.append(&mut given);
        }
        drop(commands);
        self.ready.pump.notify_one();
    }

    /// Queue framed messages on streams, except for ended ones. Returns the streams above their high-water mark.
    pub fn send(&self, messages: Vec<(u64, Bytes)>) -> Vec<u64> {
        let mut above = Vec::new();
        let mut commands = Vec::with_capacity(messages.len());
        {
            let meters = lock(&self.meters);
            for (call, framed) in messages {
                let Some(meter) = meters.get(&call) else { continue };
                if meter.add(framed.len(), self.options.stream_window_bytes) && above.last() != Some(&call) {
                    above.push(call);
                }
                commands.push(Command::Send(call, framed));
            }
        }
        self.command(commands);
        above
    }

    pub fn is_draining(&self) -> bool {
        self.draining.load(SeqCst)
    }

    /// Accept no connections except those that wait already, and ask all clients to start no more calls.
    pub fn drain(&self) {
        self.draining.store(true, SeqCst);
        self.listening.close();
        for conn in lock(&self.connections).values() {
            conn.drain();
        }
        self.wake_pump(); // which notifies pipelines
    }

    /// Drain, wait for the calls in flight for up to `grace`, then cut all connections except links. Blocks.
    pub fn stop(&self, grace: Duration) {
        self.drain();
        let until = Instant::now() + grace;
        self.wait_for_connections(until);
        for conn in lock(&self.connections).values() {
            conn.end(End::Goodbye(Reason::NO_ERROR));
        }
        self.wait_for_connections(Instant::now() + Duration::from_secs(2));
        self.close();
    }

    /// Cut all connections except links at once.
    pub fn close(&self) {
        self.drain();
        self.closed.store(true, SeqCst);
        for conn in lock(&self.connections).values() {
            conn.end(End::Cut);
        }
        self.ready.pump.notify_one();
    }

    fn wait_for_connections(&self, until: Instant) {
        let mut connections = lock(&self.connections);
        while !connections.is_empty() || !self.listening.is_closed() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return;
            }
            let waited = self.connection_gone.wait_timeout(connections, left.min(Duration::from_millis(100)));
            connections = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    /// The paths of the methods, in the order of their numbers.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.timed.iter().map(|(path, _)| &**path)
    }

    /// The number of a method with one request and one reply.
    pub fn unary_method(&self, path: &str) -> Option<u32> {
        self.routes.get(path).filter(|route| route.kind == MethodKind::Unary).map(|route| route.method)
    }

    /// The complete calls that neither Python nor the router has begun.
    pub fn waiting_calls(&self) -> usize {
        let scans = lock(&self.scans).waiting();
        scans + self.inbox.waiting_calls()
    }

    pub fn timers(&self) -> usize {
        lock(&self.calls).timers()
    }

    // ---- on the I/O thread

    pub fn add_connection(self: &Arc<Server>, peer: Peer) -> Arc<Conn> {
        let number = self.next_connection.fetch_add(1, SeqCst);
        let conn = Arc::new(Conn::new(number, peer, self.clone()));
        self.counters.accepted_connections.add(1);
        lock(&self.connections).insert(number, conn.clone());
        // This comes after the insertion, so that a drain at the same time misses no connection.
        if self.is_draining() {
            conn.drain();
        }
        conn
    }

    pub fn remove_connection(&self, conn: &Conn) {
        lock(&self.connections).remove(&conn.number);
        self.connection_gone.notify_all();
        self.ready.pump.notify_one();
    }

    /// Wake the pump after a change that calls may wait for.
    pub fn wake_pump(&self) {
        self.ready.pump.notify_one();
    }

    pub fn note_time(&self, method: u32, took: Duration) {
        self.timed[method as usize].1.add(took);
    }

    /// The path of each called method, its calls by duration (`metrics.rs`), and the sum of their durations in
    /// nanoseconds.
    pub fn call_times(&self) -> Vec<(String, Vec<u64>, u64)> {
        let seen = self.timed.iter().map(|(path, times)| (path.to_string(), times.seen()));
        let called = seen.filter(|(_, (slots, _))| slots.iter().any(|count| *count > 0));
        called.map(|(path, (slots, total_ns))| (path, slots, total_ns)).collect()
    }

    pub fn add_meter(&self, call: u64, meter: Arc<Meter>) {
        lock(&self.meters).insert(call, meter);
    }

    pub fn remove_meter(&self, call: u64) {
        lock(&self.meters).remove(&call);
    }

    pub fn note_reset(&self, conn: &Conn) {
        self.counters.resets.add(1);
        if conn.count_reset(self.now_ms(), self.options.resets_per_second_max) {
            self.counters.reset_floods.add(1);
            self.notices.note("reset_flood", &conn.peer.address);
            conn.end(End::Goodbye(Reason::ENHANCE_YOUR_CALM));
        }
    }

    pub fn accept(&self, conn: &Arc<Conn>, request: Request<RecvStream>, respond: SendResponse<Chunk>) {
        self.counters.calls.add(1);
        conn.note_call(self.now_ms());
        let (parts, body) = request.into_parts();
        let admitted = self.admit(conn, &parts);
        let encodings = admitted.as_ref().map_or(Encodings::IDENTITY, |(_, head)| head.encodings);
        let mut reader = Reader::new(body, encodings.request, self.options.message_bytes_max);
        let mut writer = Writer::new(respond, encodings);
        let charged = admitted.and_then(|(route, head)| {
            let charged = reader.charge(self, if head.metadata.is_some() { head.metadata_bytes } else { 0 });
            match charged {
                Ok(()) => Ok((route, head)),
                Err(status) => {
                    self.call_capacity.give_back(1);
                    Err(Refusal::Status(status))
                }
            }
        });
        let call = match charged {
            Ok((route, head)) => Call::open(conn, route.method, route.kind, head, reader, writer),
            Err(refusal) => {
                match refusal {
                    // `drive` notices a lost stream.
                    Refusal::Http(status) => drop(writer.send_http(status)),
                    Refusal::Status(status) => writer.finish(Outcome::of(status)),
                    Refusal::Blocked(cause) => writer.finish(blocked_outcome(cause)),
                }
                Call::refused(conn, reader, writer)
            }
        };
        if call.holds == Holds::Drain && !self.drain_capacity.try_take(1) {
            call.dismiss();
            return;
        }
        lock(&self.calls).insert(call, self);
        self.ready.pump.notify_one();
    }

    fn admit(&self, conn: &Conn, parts: &http::request::Parts) -> Result<(&Route, Head), Refusal> {
        if parts.method != Method::POST {
            return Err(Refusal::Http(StatusCode::METHOD_NOT_ALLOWED));
        }
        if !is_grpc(&parts.headers) {
            return Err(Refusal::Http(StatusCode::UNSUPPORTED_MEDIA_TYPE));
        }
        let refuse = |code, text: String| Err(Refusal::Status(Status::new(code, text)));
        let Some(route) = self.routes.get(parts.uri.path()) else {
            return refuse(UNIMPLEMENTED, format!("there is no method {}", parts.uri.path()));
        };
        if let Some(cause) = watchdog::blockage().filter(|_| parts.uri.path() == HEALTH_CHECK) {
            return Err(Refusal::Blocked(cause));
        }
        let mut head =
            parse_head(&parts.headers, self.options.metadata_bytes_max).map_err(Refusal::Status)?;
        if KVDB_WRITES.contains(&parts.uri.path()) {
            head.add_user_agent(&parts.headers);
        }
        // Only a client that does not read its own replies is refused for unread replies.
        let share = self.options.reply_bytes_max / 8;
        let unwritten_bytes = conn.share.unwritten_bytes();
        if unwritten_bytes > share || (self.reply_bytes.is_full() && unwritten_bytes > 0) {
            self.reply_bytes.refuse();
            self.notices.note("unread_replies", &conn.peer.address);
            return refuse(RESOURCE_EXHAUSTED, "too many replies are not read".to_owned());
        }
        if !self.call_capacity.try_take(1) {
            self.notices.note("too_many_calls", &conn.peer.address);
            return refuse(RESOURCE_EXHAUSTED, "too many calls are in flight".to_owned());
        }
        Ok((route, head))
    }

    /// Runs until the server is closed and its last call is over.
    pub async fn pump(self: Arc<Server>) {
        let stall_every = (self.options.stall / 4).max(Duration::from_millis(10));
        let mut next_check = Instant::now() + stall_every;
        let sleep = tokio::time::sleep_until(next_check.into());
        tokio::pin!(sleep);
        loop {
            tokio::select! {
                () = self.ready.pump.notified() => (),
                () = &mut sleep => (),
            }
            let of_calls = self.turn();
            let of_router = self.fast_path.as_ref().and_then(|fast_path| fast_path.turn(self.is_draining()));
            let due = of_calls.into_iter().chain(of_router).min();
            let now = Instant::now();
            if now >= next_check {
                self.check_stalls(now);
                next_check = now + stall_every;
            }
            // This also happens in the last turn, which may have ended calls that Python knows.
            self.inbox.flush();
            if self.closed.load(SeqCst) && lock(&self.calls).is_empty() && lock(&self.connections).is_empty()
            {
                return;
            }
            let wanted = due.map_or(next_check, |due| due.min(next_check));
            if sleep.deadline() > wanted.into() || sleep.is_elapsed() {
                sleep.as_mut().reset(wanted.into());
            }
        }
    }

    /// Do everything that is due. Returns when the next timer is due.
    fn turn(&self) -> Option<Instant> {
        let commands = std::mem::take(&mut *lock(&self.commands));
        let mut calls = lock(&self.calls);
        for command in commands {
            self.carry_out(&mut calls, command);
        }
        calls.drive_ready(self);
        if self.is_draining() {
            calls.leave(self);
        }
        let now = Instant::now();
        let due = calls.ring(now, self);
        let of_replies = calls.write_replies(now, self);
        let of_scans = calls.start_scans(self); // last, because each step above may add or end scans
        let of_scans = of_scans.and_then(|due_us| self.began.checked_add(Duration::from_micros(due_us)));
        due.into_iter().chain(of_replies).chain(of_scans).min()
    }

    fn carry_out(&self, calls: &mut Calls, command: Command) {
        match command {
            Command::Reply(id, framed) => calls.answer(id, self, Some(framed), Outcome::OK),
            Command::Answer(id, framed, outcome) => calls.answer(id, self, framed, outcome),
            Command::Send(id, framed) => calls.with(id, self, |call| call.send(framed)),
            Command::Head(id, headers) => calls.with(id, self, |call| call.send_head(headers)),
            Command::Credit(id, bytes) => calls.with(id, self, |call| call.reader.credit(self, bytes)),
            Command::Park(id) => calls.park(id, self),
            Command::Back(id, unary) => calls.fall_back(id, self, *unary),
            Command::More(id, tried) => calls.report_attempts(id, self, *tried),
        }
    }

    fn check_stalls(&self, now: Instant) {
        lock(&self.calls).check_stalls(now, self);
        if !lock(&self.scans).is_idle() {
            self.wake_pump(); // an ended call may have made room
        }
        let now_ms = self.now_ms();
        for conn in lock(&self.connections).values() {
            if conn.is_blocked(now_ms, self.options.stall) {
                self.counters.stalled_replies.add(1);
                self.notices.note("unread_connection", &conn.peer.address);
                conn.end(End::Cut);
            }
        }
    }
}
