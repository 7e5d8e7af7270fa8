//! Connects the fast path's router with the gRPC server and the links of a gateway.
//!
//! Locks: the server may hold the lock of its calls when it calls a function here. So no function here waits for that
//! lock. What the server has to do is queued as commands, which it carries out in its next turn. Commands are queued
//! under the lock of the router, so that those about one call stay in order.

use super::headers::Value;
use super::inbox::Unary;
use super::server::{Command, Server};
use crate::fast_path::router::{Arrival, Bounds, Done, Frame, Router};
use crate::link::hub::{FrameTaker, Hub};
use crate::link::queue::Body;
use crate::locks::lock;
use bytes::Bytes;
use std::sync::{Mutex, MutexGuard, OnceLock, Weak};
use std::time::{Duration, Instant};

pub struct RouterDriver {
    router: Mutex<Router<Option<Unary>>>,
    began: Instant,
    server: OnceLock<Weak<Server>>,
    hub: OnceLock<Weak<Hub>>,
}

impl RouterDriver {
    pub fn new(bounds: Bounds) -> RouterDriver {
        RouterDriver {
            router: Mutex::new(Router::new(bounds)),
            began: Instant::now(),
            server: OnceLock::new(),
            hub: OnceLock::new(),
        }
    }

    pub fn lock(&self) -> MutexGuard<'_, Router<Option<Unary>>> {
        lock(&self.router)
    }

    pub fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// False: the links are set already.
    pub fn send_by(&self, hub: Weak<Hub>) -> bool {
        self.hub.set(hub).is_ok()
    }

    /// False: another server uses this router.
    pub fn answer_to<'a>(&self, server: Weak<Server>, paths: impl Iterator<Item = &'a str>) -> bool {
        let is_first = self.server.set(server).is_ok();
        if is_first {
            self.lock().serve(paths);
        }
        is_first
    }

    /// Take a complete call. One that Python has to answer from the start is returned.
    pub fn offer(&self, unary: Unary) -> Option<Unary> {
        let authorization = unary.metadata.as_ref().and_then(|metadata| {
            let found = metadata.iter().find(|(name, _)| name.as_str() == "authorization");
            found.map(|(_, value)| match value {
                Value::Text(text) => text.to_str().ok(),
                Value::Binary(_) => None,
            })
        });
        if authorization == Some(None) {
            return Some(unary); // no valid token is binary
        }
        let now = Instant::now();
        let remaining_us =
            unary.deadline.map(|deadline| deadline.saturating_duration_since(now).as_micros() as u64);
        let call = unary.call;
        let method = unary.method as usize;
        let message = unary.message.clone();
        let authorization =
            authorization.flatten().or(unary.conn.peer.certificate.as_deref()).map(str::to_owned);
        let arrival = Arrival {
            call,
            method,
            message: &message,
            authorization: authorization.as_deref(),
            remaining_us,
        };
        let now_us = now.saturating_duration_since(self.began).as_micros() as u64;
        self.lock().offer(&arrival, Some(unary), now_us).err().flatten()
    }

    /// Forget a link that is down. Returns whether the node has answered a request of the router on it.
    pub fn remove_link(&self, link: u64) -> bool {
        let now_us = self.now_us();
        let mut router = self.lock();
        let has_answered = router.remove_link(link, now_us);
        if self.server.get().is_some() {
            self.queue_commands(&mut router);
        }
        has_answered
    }

    pub fn suspect_link(&self, link: u64, now_us: u64) {
        let mut router = self.lock();
        router.suspect_link(link, now_us);
        if self.server.get().is_some() {
            self.queue_commands(&mut router);
        }
    }

    pub fn forget(&self, call: u64) {
        self.lock().forget(call, self.now_us());
    }

    /// Send all frames at the end of a turn. Returns when the next turn is due. `is_draining`: there may be no
    /// further turn, so delayed frames leave too.
    pub fn turn(&self, is_draining: bool) -> Option<Instant> {
        let now_us = self.now_us();
        let (frames, due_us) = {
            let mut router = self.lock();
            router.expire(now_us);
            if is_draining {
                router.links.release_due(u64::MAX);
            }
            self.queue_commands(&mut router);
            (router.take_frames(), router.due_us())
        };
        self.send(frames);
        due_us.map(|due_us| self.began + Duration::from_micros(due_us))
    }

    fn send(&self, mut frames: Vec<Frame>) {
        if frames.is_empty() {
            return;
        }
        let bodies =
            frames.iter_mut().map(|frame| (frame.link, Body::Shared(std::mem::take(&mut frame.body).into())));
        let hub = self.hub.get().and_then(Weak::upgrade);
        let not_taken = match hub {
            Some(hub) => hub.send_many(bodies.collect()),
            None => (0..frames.len()).collect(),
        };
        if not_taken.is_empty() {
            return;
        }
        let now_us = self.now_us();
        let mut router = self.lock();
        not_taken.into_iter().for_each(|place| router.not_taken(&frames[place], now_us));
        self.queue_commands(&mut router);
    }

    fn queue_commands(&self, router: &mut Router<Option<Unary>>) {
        let done = router.take_done();
        let needs_turn = std::mem::take(&mut router.needs_turn);
        if done.is_empty() && !needs_turn {
            return;
        }
        let commands = done.into_iter().filter_map(|done| match done {
            Done::Answer(call, framed) => Some(Command::Reply(call, framed)),
            Done::More(call, tried) => Some(Command::More(call, Box::new(tried))),
            Done::Back(call, held, tried) => {
                held.map(|unary| Command::Back(call, Box::new(Unary { tried: Some(tried), ..unary })))
            }
        });
        if let Some(server) = self.server.get().and_then(Weak::upgrade) {
            server.command(commands.collect());
            if needs_turn {
                server.wake_pump();
            }
        }
    }
}

impl FrameTaker for RouterDriver {
    fn frame(&self, link: u64, body: Bytes) -> Bytes {
        let now_us = self.now_us();
        let mut router = self.lock();
        let rest = router.replied(link, body, now_us);
        self.queue_commands(&mut router);
        rest
    }

    fn down(&self, link: u64, reason: &str) {
        let now_us = self.now_us();
        let mut router = self.lock();
        router.lose_link(link, reason, now_us);
        self.queue_commands(&mut router);
    }
}
