//! The share of one connection in the server: its unary calls in progress, and the unwritten bytes of all its replies.
//!
//! A connection may give Python or the fast path's router its next unary call only while its unwritten replies,
//! and the expected replies to its calls in progress, are so small that others do not wait behind them. So the unary
//! calls of a client that does not read, or asks for too much, wait in the inbox, where they cost little.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Limit for the unwritten and expected bytes of replies.
const AHEAD_BYTES: u64 = 8 << 20;
/// Calls that may be in progress before the first reply. Each reply allows two more.
const FIRST_CALLS: u64 = 32;

#[derive(Debug, Default)]
pub struct Share {
    unwritten_bytes: AtomicU64,
    /// Open unary calls: those that wait, and those in progress in Python or in the fast path's router.
    calls: AtomicU64,
    replies: AtomicU64,
    /// The mean length of the latest replies.
    reply_bytes: AtomicU64,
}

impl Share {
    pub fn unwritten_bytes(&self) -> u64 {
        self.unwritten_bytes.load(Relaxed)
    }

    pub fn add_unwritten(&self, bytes: usize) {
        self.unwritten_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Count written bytes. True: the next call may go again.
    pub fn give_back_unwritten(&self, bytes: usize) -> bool {
        let before = self.unwritten_bytes.fetch_sub(bytes as u64, Relaxed);
        before > AHEAD_BYTES && before - bytes as u64 <= AHEAD_BYTES
    }

    pub fn begin_call(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    pub fn end_call(&self) {
        self.calls.fetch_sub(1, Relaxed);
    }

    /// Count the reply to a call.
    pub fn note_reply(&self, reply_bytes: usize) {
        self.replies.fetch_add(1, Relaxed);
        let mean = self.reply_bytes.load(Relaxed);
        self.reply_bytes.store(mean - mean / 8 + reply_bytes as u64 / 8, Relaxed);
    }

    /// Whether the next call may go to Python or to the fast path's router. `waiting_calls` includes this call.
    /// Callers ask again after each call that ends.
    pub fn admits(&self, waiting_calls: usize) -> bool {
        let at_work = self.calls.load(Relaxed).saturating_sub(waiting_calls as u64);
        if at_work >= FIRST_CALLS + 2 * self.replies.load(Relaxed) {
            return false;
        }
        let expected_bytes = at_work * self.reply_bytes.load(Relaxed);
        self.unwritten_bytes() + expected_bytes <= AHEAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end_with(share: &Share, reply_bytes: usize) {
        share.end_call();
        share.note_reply(reply_bytes);
    }

    /// Begins calls while it may; how many.
    fn begun(share: &Share) -> u64 {
        let mut calls = 0;
        share.begin_call();
        while share.admits(1) && calls < 100_000 {
            calls += 1;
            share.begin_call();
        }
        share.end_call();
        calls
    }

    #[test]
    fn small_replies_lift_the_call_limit() {
        let share = Share::default();
        assert_eq!(begun(&share), FIRST_CALLS);
        (0..FIRST_CALLS).for_each(|_| end_with(&share, 100));
        assert_eq!(begun(&share), 3 * FIRST_CALLS);
        (0..50_000).for_each(|_| {
            share.begin_call();
            end_with(&share, 100);
        });
        assert!(begun(&share) > 50_000);
    }

    #[test]
    fn large_replies_limit_active_calls_but_allow_one() {
        let share = Share::default();
        (0..1_000).for_each(|_| {
            share.begin_call();
            end_with(&share, 1 << 20);
        });
        assert!((7..=10).contains(&begun(&share)));
        let huge = Share::default();
        (0..1_000).for_each(|_| {
            huge.begin_call();
            end_with(&huge, 64 << 20);
        });
        assert_eq!(begun(&huge), 1);
    }

    #[test]
    fn slow_reader_gets_backpressure() {
        let share = Share::default();
        share.add_unwritten(12 << 20);
        assert_eq!(begun(&share), 0);
        assert!(!share.give_back_unwritten(1 << 20));
        assert!(share.give_back_unwritten(4 << 20));
        assert!(!share.give_back_unwritten(4 << 20));
        assert!(begun(&share) > 0);
    }
}
