//! A unary request from its complete message to its outcome. The fast path's router or Python answers it, unless
//! it ends earlier, such as at its deadline.
//!
//! Invariant: Python answers each request that it was given, or is notified that the request has ended.

use super::connection::Conn;
use super::headers::Metadata;
use super::inbox::Unary;
use super::server::Server;
use crate::admission::{Request, FLOW_RUNNING_MAX};
use crate::fast_path::job::CallAttempts;
use crate::fast_path::scan_call::{flow_hash, has_page_token};
use crate::locks::lock;
use bytes::Bytes;
use std::mem::take;
use std::sync::Arc;
use std::time::Instant;

/// Who has to answer a request.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Handler {
    /// The request has not started, or is over.
    #[default]
    Unassigned,
    FastPath,
    /// The request is in the inbox, or Python has taken it out.
    Python,
}

pub struct UnaryRequest {
    pub method: u32,
    pub conn: Arc<Conn>,
    opened: Instant,
    handler: Handler,
    /// The request counts as one of its connection's requests in progress.
    is_active: bool,
    /// Its ticket in the queue of scans, until it ends or is parked. A scan keeps it in Python, so that an overload
    /// there is refused before it costs anything.
    scan: Option<u64>,
    /// Its id, once the router has left it to Python. The router waits for late replies until Python answers.
    fallback: Option<u64>,
}

impl UnaryRequest {
    pub fn new(method: u32, conn: &Arc<Conn>, opened: Instant) -> UnaryRequest {
        let conn = conn.clone();
        UnaryRequest {
            method,
            conn,
            opened,
            handler: Handler::Unassigned,
            is_active: false,
            scan: None,
            fallback: None,
        }
    }

    /// Start the request. A scan waits for admission first.
    pub fn dispatch(
        &mut self,
        server: &Server,
        call: u64,
        message: Bytes,
        metadata: Option<Metadata>,
        deadline: Option<Instant>,
    ) {
        let conn = self.conn.clone();
        let unary = Unary { call, method: self.method, message, metadata, deadline, conn, tried: None };
        match server.scan_methods[self.method as usize] {
            None => self.start(server, unary),
            Some(method) => {
                let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
                let request = Request {
                    flow: (self.conn.number, flow_hash(method, &unary.message)),
                    running_max: FLOW_RUNNING_MAX,
                    cost: 0,
                    timeout_us: left.and_then(|left| left.as_micros().try_into().ok()).unwrap_or(u64::MAX),
                    is_later_page: has_page_token(method, &unary.message),
                };
                self.scan = Some(lock(&server.scans).push(request, |_| unary, server.now_us()));
            }
        }
    }

    /// Give the request to the fast path's router, or else to Python.
    pub fn start(&mut self, server: &Server, unary: Unary) {
        self.is_active = true;
        self.conn.share.begin_call();
        let is_within_share = self.conn.share.admits(1);
        let left = match &server.fast_path {
            Some(fast_path) if is_within_share => fast_path.offer(unary),
            _ => Some(unary),
        };
        match left {
            None => self.handler = Handler::FastPath,
            Some(unary) => {
                self.handler = Handler::Python;
                server.inbox.lock().push(unary);
            }
        }
    }

    /// Give Python a request that the fast path's router could not answer.
    pub fn fall_back(&mut self, server: &Server, unary: Unary) {
        if self.handler == Handler::FastPath {
            self.handler = Handler::Python;
            self.fallback = Some(unary.call);
            server.inbox.lock().push_again(unary);
        }
    }

    /// Report to Python how further attempts of the router at storage nodes have ended. Python has the request already,
    /// and gets them as the same request without a message.
    pub fn report_attempts(&self, server: &Server, call: u64, tried: CallAttempts) {
        if self.handler == Handler::Python {
            let report = Unary {
                call,
                method: self.method,
                message: Bytes::new(),
                metadata: None,
                deadline: None,
                conn: self.conn.clone(),
                tried: Some(tried),
            };
            server.inbox.lock().push_again(report);
        }
    }

    pub fn answered(&mut self, server: &Server, reply_bytes: usize) {
        self.park(server);
        if let (Some(call), Some(fast_path)) = (self.fallback.take(), &server.fast_path) {
            fast_path.forget(call);
        }
        if self.handler != Handler::Unassigned {
            self.handler = Handler::Unassigned;
            server.note_time(self.method, self.opened.elapsed());
            self.conn.share.note_reply(reply_bytes);
        }
    }

    pub fn end(&mut self, server: &Server, call: u64) {
        self.park(server);
        let handler = take(&mut self.handler);
        if handler == Handler::Unassigned {
            return;
        }
        // The time of an unanswered request is noted, too, whether its client or its deadline has ended it. Otherwise
        // the slowest requests would be missing.
        server.note_time(self.method, self.opened.elapsed());
        if let Some(fast_path) = &server.fast_path {
            fast_path.forget(call); // Python may wait for further attempts
        }
        if handler == Handler::Python {
            server.inbox.lock().ended.push(call);
        }
    }

    /// The request is no longer in progress, and no other request of its connection waits for it.
    pub fn park(&mut self, server: &Server) {
        if let Some(ticket) = self.scan.take() {
            lock(&server.scans).leave(ticket, server.now_us());
        }
        if take(&mut self.is_active) {
            self.conn.share.end_call();
        }
    }
}
