//! Counts the simple requests that a storage node works on without Python, for its limits and metrics.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;

/// Unanswered puts, gets that Python does not have yet, and failed puts.
#[derive(Debug, Default)]
pub struct InFlight {
    requests: AtomicU64,
    bytes: AtomicU64,
    lost: AtomicU64,
    unknown: AtomicU64,
}

impl InFlight {
    /// The number of requests, and their bytes.
    pub fn now(&self) -> (u64, u64) {
        (self.requests.load(Relaxed), self.bytes.load(Relaxed))
    }

    /// Since the last call: how many puts were certainly not done (lost), and how many may have been done (unknown).
    pub fn take_failures(&self) -> (u64, u64) {
        (self.lost.swap(0, Relaxed), self.unknown.swap(0, Relaxed))
    }
}

/// A request counts while its ticket lives.
#[derive(Debug)]
pub struct Ticket {
    in_work: Arc<InFlight>,
    bytes: u64,
}

impl Ticket {
    pub fn new(in_work: &Arc<InFlight>, bytes: usize) -> Ticket {
        in_work.requests.fetch_add(1, Relaxed);
        in_work.bytes.fetch_add(bytes as u64, Relaxed);
        Ticket { in_work: in_work.clone(), bytes: bytes as u64 }
    }

    pub fn note_lost(&self) {
        self.in_work.lost.fetch_add(1, Relaxed);
    }

    pub fn note_unknown(&self) {
        self.in_work.unknown.fetch_add(1, Relaxed);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.in_work.requests.fetch_sub(1, Relaxed);
        self.in_work.bytes.fetch_sub(self.bytes, Relaxed);
    }
}
