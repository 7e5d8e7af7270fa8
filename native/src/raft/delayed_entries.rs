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
//! Applying has a fixed cost for each group. So if many groups have entries, those without readers take turns: only the
//! `GROUPS_PER_DELAY` that have waited longest leave after each delay.
//!
//! Invariants:
//! - The entries of a group leave in order, and before any later one of the group.
//! - The entries of a group with readers are due after one delay, and all others after `DELAYS_MAX`.
//! - Their number and size are bounded.

use super::clock::Clock;
use super::out::{Applied, Out, Payload};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// If more entries or bytes wait, all are delivered.
const ENTRIES_MAX: usize = 4096;
const BYTES_MAX: u64 = 1 << 20;
const GROUPS_PER_DELAY: usize = 4;
const DELAYS_MAX: u32 = 16;
/// At most so many entries wait for a later turn, since a scan may need them all at once.
const POSTPONED_ENTRIES_MAX: usize = 768;
/// How long a group counts as having readers.
const READER_TTL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct DelayedEntries {
    /// Zero: entries are never delayed.
    delay: Duration,
    /// The entries, and when the first one came.
    by_group: BTreeMap<u64, (Vec<Applied>, Instant)>,
    read_until: BTreeMap<u64, Instant>,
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

    /// When `release_due` must be called.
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
                self.by_group
                    .entry(applied.group)
                    .or_insert_with(|| (Vec::new(), clock.now()))
                    .0
                    .push(applied);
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

    /// The group has a reader. True: some of its entries may be overdue, so the caller must release them.
    pub fn note_reader(&mut self, group: u64, now: Instant) -> bool {
        self.read_until.insert(group, now + READER_TTL).is_none() && self.by_group.contains_key(&group)
    }

    /// Put the entries that cannot wait for another delay into `out`.
    pub fn release_due<A: Default>(&mut self, now: Instant, out: &mut Out<A>) {
        self.read_until.retain(|_, until| now < *until);
        // The application's own proposals have deadlines.
        let is_proposed = |applied: &Applied| matches!(applied.payload, Payload::Answered(_));
        let mut queue = Vec::with_capacity(self.by_group.len());
        for (group, (entries, since)) in &self.by_group {
            let may_wait = now < *since + self.delay * (DELAYS_MAX - 1)
                && !self.read_until.contains_key(group)
                && !entries.iter().any(is_proposed);
            queue.push((may_wait, *since, *group));
        }
        queue.sort_unstable();
        for (place, (may_wait, _, group)) in queue.into_iter().enumerate() {
            if !may_wait || place < GROUPS_PER_DELAY || self.entries > POSTPONED_ENTRIES_MAX {
                self.release_group(group, out);
            }
        }
        self.due_at = (self.entries > 0).then(|| now + self.delay);
    }

    /// Put the entries of a group into `out`.
    pub fn release_group<A: Default>(&mut self, group: u64, out: &mut Out<A>) {
        for applied in self.by_group.remove(&group).into_iter().flat_map(|(entries, _)| entries) {
            self.entries -= 1;
            self.bytes -= applied.bytes();
            out.apply(applied);
        }
    }

    /// Put all entries into `out`.
    pub fn release<A: Default>(&mut self, out: &mut Out<A>) {
        for applied in std::mem::take(&mut self.by_group).into_values().flat_map(|(entries, _)| entries) {
            out.apply(applied);
        }
        (self.entries, self.bytes, self.due_at) = (0, 0, None);
    }
}
