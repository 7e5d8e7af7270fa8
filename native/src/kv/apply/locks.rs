//! Takes and releases the locks of parts. `core/locking/key_locks.py` describes them, and decides what they block.

use super::ledger::OpenPart;
use super::txn::Txn;
use super::{KeyRange, Result, Run};
use crate::limits::READ_AT_ONCE;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

// As in `core/keys.py`.
const LOCKS: &[u8] = b"n\x0cflotta.locks";
const RANGE_LOCKS: &[u8] = b"n\x0dflotta.ranges";
const OF_QUERIES: &[u8] = b"q";

// A lock is its mode, and then the votes of its holders.
const EXCLUSIVE: &[u8] = b"x";
const SHARED: &[u8] = b"s";
/// Shared, and followed by the expiry time of the row.
const EXPIRING: &[u8] = b"t";

/// The keys and ranges that an entry may read and write.
#[derive(Default)]
pub struct Footprint<'a> {
    pub reads: BTreeSet<&'a [u8]>,
    pub writes: BTreeSet<&'a [u8]>,
    pub scans: Vec<KeyRange<'a>>,
    pub clears: Vec<KeyRange<'a>>,
}

impl<'a> Footprint<'a> {
    pub fn of_keys(
        reads: impl IntoIterator<Item = &'a [u8]>,
        writes: impl IntoIterator<Item = &'a [u8]>,
    ) -> Self {
        Footprint {
            reads: reads.into_iter().collect(),
            writes: writes.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Of both branches, because the compares cannot be decided while their keys are locked.
    pub fn of(txn: &Txn<'a>) -> Self {
        let mut wanted = Footprint::default();
        for item in txn.items() {
            match (item.range(), item.is_read()) {
                (Some(range), true) => wanted.scans.push(range),
                (Some(range), false) => wanted.clears.push(range),
                (None, true) => wanted.reads.extend([item.key]),
                (None, false) => wanted.writes.extend([item.key]),
            }
        }
        wanted.reads.retain(|key| !wanted.writes.contains(key));
        wanted
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &'a [u8]> + '_ {
        self.reads.union(&self.writes).copied()
    }
}

pub fn lock_key(key: &[u8]) -> Vec<u8> {
    [LOCKS, key].concat()
}

impl Run<'_> {
    /// Whether the entry has to wait for an open part. The host is asked only if some lock is in the footprint.
    pub(super) fn is_blocked<'a>(
        &mut self,
        wanted: impl FnOnce() -> Footprint<'a>,
        now_ms: u64,
    ) -> Result<bool> {
        if !self.ledger.has_open_parts() {
            return Ok(false);
        }
        let wanted = wanted();
        let mut may_meet_lock =
            self.ledger.has_range_locks() || !wanted.scans.is_empty() || !wanted.clears.is_empty();
        for key in wanted.keys() {
            may_meet_lock = may_meet_lock || self.rows.get(&lock_key(key))?.is_some();
        }
        if !may_meet_lock {
            return Ok(false);
        }
        self.need_stored_locks()?;
        self.host.is_blocked(&wanted, now_ms)
    }

    /// Lock `writes` exclusively, and `reads`, `scans` and `queries` shared. `is_blocked` must have found nothing.
    pub(super) fn lock(
        &mut self,
        held: &Footprint<'_>,
        expiry_ms: &BTreeMap<Bytes, u64>,
        queries: &[&[u8]],
    ) -> Result<()> {
        let holder = self.revision().to_be_bytes();
        self.has_changed_locks = true;
        if self.ledger.has_open_parts() {
            self.rows.prefetch(held.keys().map(lock_key).collect(), READ_AT_ONCE)?;
        } else {
            held.keys().for_each(|key| self.rows.note_absent(&lock_key(key)));
        }
        for key in &held.writes {
            self.rows.put(lock_key(key), [EXCLUSIVE, &holder].concat());
        }
        for key in &held.reads {
            let lock = match (self.rows.get(&lock_key(key))?, expiry_ms.get(*key)) {
                (Some(lock), _) => [&lock[..], &holder].concat(),
                (None, Some(time_ms)) => [EXPIRING, &time_ms.to_be_bytes(), &holder].concat(),
                (None, None) => [SHARED, &holder].concat(),
            };
            self.rows.put(lock_key(key), lock);
        }
        if !held.scans.is_empty() || !queries.is_empty() {
            for (key, row) in self.host.range_locks(self.revision(), &held.scans, queries)? {
                self.rows.put(key.to_vec(), row);
            }
        }
        Ok(())
    }

    pub(super) fn unlock<'a>(&mut self, part: OpenPart, keys: impl Iterator<Item = &'a [u8]>) -> Result<()> {
        let holder = part.vote.to_be_bytes();
        self.has_changed_locks = true;
        for key in keys.map(lock_key) {
            let lock = self.rows.get(&key)?.unwrap_or_default();
            let mode_bytes = if lock.starts_with(EXPIRING) { 9 } else { 1 };
            let (mode, holders) = lock.split_at_checked(mode_bytes).unwrap_or_default();
            let others: Vec<_> = holders.chunks(holder.len()).filter(|other| *other != holder).collect();
            self.rows.write(key, (!others.is_empty()).then(|| [mode, &others.concat()].concat().into()));
        }
        if part.has_ranges {
            self.rows.delete([RANGE_LOCKS, &holder].concat());
            self.rows.delete([RANGE_LOCKS, &holder, OF_QUERIES].concat());
        }
        Ok(())
    }
}
