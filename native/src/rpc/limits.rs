//! The limits of a server, and their counters.

use super::status::{Status, RESOURCE_EXHAUSTED};
use crate::ranges::check_ranges;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Options {
    pub message_bytes_max: usize,
    /// Limit for a value, which the services check and errors name. 0: messages have no values.
    pub value_bytes_max: usize,
    pub metadata_bytes_max: usize,
    /// Open calls on all connections. Each request of a pipeline counts as one.
    pub calls_max: u64,
    /// Bytes of requests in work on all connections.
    pub request_bytes_max: u64,
    /// Bytes of unwritten replies on all connections. A client with more than an eighth of it may open no streams.
    /// Above it, no client with unwritten replies may.
    pub reply_bytes_max: u64,
    pub connections_max: u64,
    /// Open streams of a connection.
    pub streams_per_connection_max: u32,
    /// Streams that one connection may reset in a second.
    pub resets_per_second_max: u32,
    /// Frames without data that one connection may send in a second, besides those that its calls need.
    pub idle_frames_per_second_max: u32,
    pub keepalive: Duration,
    pub keepalive_timeout: Duration,
    /// Longest pause of a client within a message that it sends or a reply that it reads. Messages of streams may stay
    /// unread longer (`Call::check_stall`).
    pub stall: Duration,
    /// A handler with this many unconsumed bytes of its stream gets no further message. As many more may wait here.
    /// Also how many bytes are queued for the client before the handler has to wait.
    pub stream_window_bytes: usize,
    /// Raises the window that a client gets for each stream above `stream_window_bytes`, but not the queues.
    pub receive_window_bytes: usize,
}

impl Options {
    pub fn check(&self) -> Result<(), String> {
        let counts = [
            ("message_bytes_max", self.message_bytes_max as u64, 1, u64::from(u32::MAX) - 5),
            ("metadata_bytes_max", self.metadata_bytes_max as u64, 1_024, 16 << 20),
            ("calls_max", self.calls_max, 1, 1 << 31),
            ("request_bytes_max", self.request_bytes_max, 1, u64::MAX),
            ("reply_bytes_max", self.reply_bytes_max, 1, u64::MAX),
            ("connections_max", self.connections_max, 1, u64::MAX),
            ("streams_per_connection_max", self.streams_per_connection_max.into(), 1, 1 << 30),
            ("resets_per_second_max", self.resets_per_second_max.into(), 1, 1 << 30),
            ("idle_frames_per_second_max", self.idle_frames_per_second_max.into(), 1, 1 << 30),
            ("keepalive_ms", self.keepalive.as_millis() as u64, 1, 1 << 40),
            ("keepalive_timeout_ms", self.keepalive_timeout.as_millis() as u64, 1, 1 << 40),
            ("stall_ms", self.stall.as_millis() as u64, 1, 1 << 40),
            ("stream_window_bytes", self.stream_window_bytes as u64, 65_535, (1 << 30) - 1),
            ("receive_window_bytes", self.receive_window_bytes as u64, 0, (1 << 30) - 1),
        ];
        check_ranges(&counts)
    }

    /// Add the limit for values to the refusal of a long message. Such a message was not decoded, and usually has too
    /// long a value.
    pub fn explained(&self, refusal: Status) -> Status {
        if refusal.code != RESOURCE_EXHAUSTED || self.value_bytes_max == 0 {
            return refusal;
        }
        let text = format!("{}, and that of value {}", refusal.message, self.value_bytes_max);
        Status::new(refusal.code, text)
    }

    /// Open requests of a pipeline, besides parked ones. A parked call keeps its stream, so there are more streams.
    pub fn pipeline_requests_max(&self) -> u32 {
        self.streams_per_connection_max.div_ceil(2)
    }

    /// The flow-control window that a connection begins with.
    pub fn connection_window_bytes(&self) -> u32 {
        (4 * self.stream_window_bytes).clamp(8 << 20, (1 << 31) - 1) as u32
    }
}

/// A limited resource: how much is used, and how often the limit refused a request.
#[derive(Debug)]
pub struct Capacity {
    used: AtomicU64,
    max: u64,
    refused: AtomicU64,
}

impl Capacity {
    pub fn new(max: u64) -> Capacity {
        Capacity { used: AtomicU64::new(0), max, refused: AtomicU64::new(0) }
    }

    pub fn try_take(&self, amount: u64) -> bool {
        if self.used.fetch_add(amount, Relaxed) + amount <= self.max {
            return true;
        }
        self.used.fetch_sub(amount, Relaxed);
        self.refuse();
        false
    }

    /// Take the amount even above the limit.
    pub fn take(&self, amount: u64) {
        self.used.fetch_add(amount, Relaxed);
    }

    pub fn give_back(&self, amount: u64) {
        self.used.fetch_sub(amount, Relaxed);
    }

    /// Count a refusal by the caller. `try_take` counts its own.
    pub fn refuse(&self) {
        self.refused.fetch_add(1, Relaxed);
    }

    pub fn is_full(&self) -> bool {
        self.used() >= self.max
    }

    pub fn used(&self) -> u64 {
        self.used.load(Relaxed)
    }

    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }
}

/// Counts events in the current second.
#[derive(Debug, Default)]
pub struct Rate {
    second: u64,
    count: u32,
}

impl Rate {
    /// Count one event. Returns the count of this second.
    pub fn count(&mut self, now_ms: u64) -> u32 {
        self.add(now_ms, 1)
    }

    pub fn add(&mut self, now_ms: u64, amount: u32) -> u32 {
        let second = now_ms / 1_000;
        if second != self.second {
            *self = Rate { second, count: 0 };
        }
        self.count = self.count.saturating_add(amount);
        self.count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Default for Options {
        fn default() -> Options {
            Options {
                message_bytes_max: 17 << 20,
                value_bytes_max: 0,
                metadata_bytes_max: 64 << 10,
                calls_max: 20_000,
                request_bytes_max: 256 << 20,
                reply_bytes_max: 256 << 20,
                connections_max: 10_000,
                streams_per_connection_max: 1_000,
                resets_per_second_max: 5_000,
                idle_frames_per_second_max: 20_000,
                keepalive: Duration::from_secs(30),
                keepalive_timeout: Duration::from_secs(10),
                stall: Duration::from_secs(20),
                stream_window_bytes: 1 << 20,
                receive_window_bytes: 0,
            }
        }
    }

    #[test]
    fn capacity_is_bounded_and_reusable() {
        let room = Capacity::new(10);
        assert!(room.try_take(7));
        assert!(!room.try_take(4));
        assert!(room.try_take(3));
        assert!(room.is_full());
        room.give_back(7);
        assert!(room.try_take(4));
        assert_eq!((room.used(), room.refused()), (7, 1));
        room.take(100);
        assert_eq!(room.used(), 107);
    }

    #[test]
    fn rate_resets_every_second() {
        let mut rate = Rate::default();
        assert_eq!([5_000, 5_500, 5_999].map(|ms| rate.count(ms)), [1, 2, 3]);
        assert_eq!([6_000, 6_001].map(|ms| rate.count(ms)), [1, 2]);
    }

    #[test]
    fn options_are_checked_by_name() {
        assert_eq!(Options::default().check(), Ok(()));
        let wrong = Options { stream_window_bytes: 1, ..Options::default() }.check().unwrap_err();
        assert!(wrong.starts_with("stream_window_bytes is 1"), "{wrong}");
    }
}
