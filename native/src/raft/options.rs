//! The host's options and their bounds.

use super::error::OpenError;
use crate::ranges::check_ranges;

/// The host begins no round while the outbox has more than this.
pub const OUTBOX_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Clone)]
pub struct Options {
    pub node_num: u32,
    pub seed: u64,
    pub tick_ms: u64,
    pub election_ticks: usize,
    pub heartbeat_ticks: usize,
    pub segment_bytes: u64,
    /// Limit for a payload that Python proposes. The binding checks it, and the host does not.
    pub entry_bytes_max: u64,
    /// A message has at most this much of entries, or one longer entry. A frame of this size gets no more messages.
    pub message_bytes_max: u64,
    pub inflight_messages_max: usize,
    /// Limit for the uncommitted entries of one group. A longer entry is accepted if there are no others.
    pub uncommitted_bytes_max: u64,
    /// A follower that is catching up drops appends while more than this waits to be applied (`catch_up`).
    pub unapplied_bytes_max: u64,
    /// Limit for the proposals, reads and messages that wait for the next round. A longer one is taken if it is alone.
    pub inbox_bytes_max: u64,
    /// A poll has at most this much of entries, or one longer entry; the next polls have the rest.
    pub poll_bytes_max: u64,
    /// A snapshot for a follower is given up after so long without progress.
    pub snapshot_timeout_ticks: u64,
    /// Longest time until a leader notifies its followers of a commit (`commit_notices`), and until a replica with
    /// readers gets an entry without a waiter from its host (`delayed_entries`). 0: no delay.
    pub apply_delay_ms: u64,
    /// All leaders of the host send heartbeats at the same ticks.
    pub in_step: bool,
    /// Prepare the next segment in a thread (threaded mode).
    pub background: bool,
}

impl Options {
    pub fn check(&self) -> Result<(), OpenError> {
        let bounds = [
            ("node_num", u64::from(self.node_num), 1, u64::from(u32::MAX)),
            ("tick_ms", self.tick_ms, 1, 60_000),
            ("heartbeat_ticks", self.heartbeat_ticks as u64, 1, 1000),
            ("election_ticks", self.election_ticks as u64, self.heartbeat_ticks as u64 + 1, 10_000),
            ("segment_bytes", self.segment_bytes, 4096, 1 << 30),
            ("entry_bytes_max", self.entry_bytes_max, 1, 512 << 20),
            ("message_bytes_max", self.message_bytes_max, 1, 512 << 20),
            ("inflight_messages_max", self.inflight_messages_max as u64, 1, 1 << 20),
            ("uncommitted_bytes_max", self.uncommitted_bytes_max, self.message_bytes_max, 1 << 30),
            ("unapplied_bytes_max", self.unapplied_bytes_max, 1, 1 << 30),
            // Besides a checkpoint, a frame has at most the content of one inbox. Its length has 32 bits.
            ("inbox_bytes_max", self.inbox_bytes_max, 1024, 1 << 30),
            ("poll_bytes_max", self.poll_bytes_max, 1, 1 << 34),
            ("snapshot_timeout_ticks", self.snapshot_timeout_ticks, 1, u64::MAX),
            ("apply_delay_ms", self.apply_delay_ms, 0, 1000),
        ];
        check_ranges(&bounds).map_err(OpenError::Invalid)
    }
}
