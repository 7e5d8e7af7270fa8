//! The limits of a hub's links. An error names the option.

use crate::ranges::check_ranges;
use std::time::Duration;

#[derive(Debug, Clone)]
pub struct Options {
    /// Bytes of one frame that is received, or that `send_many` takes.
    pub frame_bytes_max: usize,
    /// Unwritten bytes of one link. Above this limit `send_many` refuses frames, and `answer` does not. The oldest Raft
    /// frames are dropped if the Raft frames alone are above it.
    pub unsent_bytes_max: usize,
    /// Received bytes of one link that the application has not polled. Above this limit nothing more is read until half
    /// of it is left.
    pub unread_bytes_max: usize,
    /// Incoming and outgoing links together.
    pub connections_max: usize,
    /// Time limit for the HELLO of an incoming link, and again for the application's answer to it.
    pub hello_timeout: Duration,
    /// A peer that is silent for this long gets a PING, unless this side has stopped reading.
    pub keepalive: Duration,
    /// Time limit for the answer to a PING, and for closing a link.
    pub keepalive_timeout: Duration,
    /// A peer that is silent for this long, despite a PING, is reported. The link stays up.
    pub suspect_after: Option<Duration>,
}

impl Options {
    pub fn check(&self) -> Result<(), String> {
        let ms = |duration: Duration| duration.as_millis() as u64;
        let bounds = [
            ("frame_bytes_max", self.frame_bytes_max as u64, 1, 1 << 30),
            ("unsent_bytes_max", self.unsent_bytes_max as u64, 1, 1 << 40),
            ("unread_bytes_max", self.unread_bytes_max as u64, 1, 1 << 40),
            ("connections_max", self.connections_max as u64, 1, 1 << 20),
            ("hello_timeout_ms", ms(self.hello_timeout), 1, 600_000),
            ("keepalive_ms", ms(self.keepalive), 1, 3_600_000),
            ("keepalive_timeout_ms", ms(self.keepalive_timeout), 1, 3_600_000),
            ("suspect_ms", self.suspect_after.map_or(1, ms), 1, 3_600_000),
        ];
        check_ranges(&bounds)
    }

    pub fn ping_after(&self) -> Duration {
        self.suspect_after.map_or(self.keepalive, |after| self.keepalive.min(after / 3))
    }

    /// A peer that reads nothing for this long counts as dead, or that sends nothing while this side reads.
    pub fn silence_max(&self) -> Duration {
        self.keepalive + self.keepalive_timeout
    }
}
