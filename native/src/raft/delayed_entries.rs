//! Committed entries without a waiter. They are delivered up to `apply_delay_ms` later, since applying many
//! entries at once costs little more than applying one.
//!
//! These are the entries of followers, and those of leaders whose clients already have their answers. As soon as
//! a caller waits for an entry of a group, all delayed ones of that group are delivered with it. Those of other groups
//! still wait.
//!
//! A caller may also wait for whatever comes next, such as a client that watches the shard. The next entries of that
//! group leave at once, and later ones are delayed again.
//!
//! Invariants:
//! - The entries of a group leave in order, and before any later one of the group.
//! - None waits longer than the delay. Their number and size are bounded.

use super::clock::Clock;
use super::out::{Applied, Out};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// If more entries or bytes wait, all are delivered.
const ENTRIES_MAX: usize = 4096;
const BYTES_MAX: u64 = 1 << 20;

#[derive(Default)]
pub struct DelayedEntries {
    /// Zero: entries are never delayed.
    delay: Duration,
    by_group: BTreeMap<u64, Vec<Applied>>,
    /// Groups whose next entries are not delayed.
    next_wanted: BTreeSet<u64>,
    entries: usize,
    bytes: u64,
    due_at: Option<Instant>,
}

impl DelayedEntries {
    pub fn new(delay: Duration) -> DelayedEntries {
        DelayedEntries { delay, ..DelayedEntries::default() }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// When all entries must leave.
    pub fn due_at(&self) -> Option<Instant> {
        self.due_at
    }

    /// Take the entries that may wait out of `out`. Add the entries that waited and must leave now to `out`.
    pub fn keep_back<A: Default>(&mut self, out: &mut Out<A>, clock: &Clock) {
        if self.delay.is_zero() || (out.applies.is_empty() && self.entries == 0) {
            return;
        }
        let mut wanted = out.wanted_groups();
        let fresh = out.take_applies();
        for applied in &fresh {
            if !wanted.contains(&applied.group) && self.next_wanted.remove(&applied.group) {
                wanted.insert(applied.group);
            }
        }
        for group in &wanted {
            self.release_group(*group, out);
        }
        for applied in fresh {
            if wanted.contains(&applied.group) {
                out.apply(applied);
            } else {
                self.entries += 1;
                self.bytes += applied.bytes();
                self.by_group.entry(applied.group).or_default().push(applied);
            }
        }
        if self.entries > ENTRIES_MAX || self.bytes > BYTES_MAX {
            self.release(out);
        } else if self.entries == 0 {
            self.due_at = None;
        } else {
            self.due_at.get_or_insert_with(|| clock.now() + self.delay);
        }
    }

    /// Do not delay the next entries of a group. If some wait already, nothing changes: the caller releases those.
    pub fn want_next(&mut self, group: u64) {
        if !self.by_group.contains_key(&group) {
            self.next_wanted.insert(group);
        }
    }

    /// Put the entries of a group into `out`.
    pub fn release_group<A: Default>(&mut self, group: u64, out: &mut Out<A>) {
        for applied in self.by_group.remove(&group).into_iter().flatten() {
            self.entries -= 1;
            self.bytes -= applied.bytes();
            out.apply(applied);
        }
    }

    /// Put all entries into `out`.
    pub fn release<A: Default>(&mut self, out: &mut Out<A>) {
        for applied in std::mem::take(&mut self.by_group).into_values().flatten() {
            out.apply(applied);
        }
        (self.entries, self.bytes, self.due_at) = (0, 0, None);
    }
}
