//! The request ids without a time in a leader's newest entries, such as those of KvDB's clients.
//!
//! Such an id may have a record of any age up to `WINDOW_MS`, so the memory keeps ids for that long. It begins after
//! the shard's last change. It is *complete* if no other record is still valid: the shard has been without such records
//! since then, or a whole window has passed.
//!
//! Invariant: an id counts as new only if a complete memory lacks it.

use super::recent_ids::{hash_of, IDS_MAX};
use crate::limits::WINDOW_MS;
use std::collections::{HashSet, VecDeque};

const PART_MS: u64 = WINDOW_MS / 4;
/// A window overlaps this many parts, unless they fill up early.
const PARTS_MAX: usize = 6;

/// What the application knows about the records in the shard's rows.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub struct StoredIds {
    /// An index at which the shard had no record of an id without a time.
    pub none_at: Option<u64>,
    /// Records from a merge or a promotion were made no later than this, which may be ahead of group time.
    pub until_ms: u64,
}

struct Part {
    first_ms: u64,
    last_ms: u64,
    ids: HashSet<u32>,
}

#[derive(Default)]
pub struct UntimedIds {
    parts: VecDeque<Part>,
    /// The first group time that was known for certain. The times of earlier parts may be too early.
    seen_ms: Option<u64>,
    /// The time of the newest id that was dropped.
    dropped_ms: Option<u64>,
}

impl UntimedIds {
    /// Group time is known from now on.
    pub fn see(&mut self, now_ms: u64) {
        self.seen_ms.get_or_insert(now_ms);
    }

    /// Whether the memory has all ids with a valid record. `since`: the last entry before the memory.
    pub fn is_complete(&self, since: u64, stored: StoredIds, now_ms: u64) -> bool {
        if self.dropped_ms.is_none() && stored.none_at.is_some_and(|index| index >= since) {
            return true;
        }
        let unknown_until_ms = stored.until_ms.max(self.dropped_ms.unwrap_or(0));
        self.seen_ms.is_some_and(|seen_ms| seen_ms.max(unknown_until_ms).saturating_add(WINDOW_MS) <= now_ms)
    }

    /// Remember an id that may be recorded at `now_ms`. True if the memory lacked it.
    pub fn note(&mut self, now_ms: u64, key: &[u8], request_id: &[u8]) -> bool {
        let is_closed = |part: &Part| now_ms >= part.first_ms + PART_MS || part.ids.len() >= IDS_MAX;
        if self.parts.back().is_none_or(is_closed) {
            // Reserve the expected size, since growing would delay a write by the time of many others.
            let ids = HashSet::with_capacity(self.parts.back().map_or(0, |part| part.ids.len()));
            self.parts.push_back(Part { first_ms: now_ms, last_ms: now_ms, ids });
        }
        let id = hash_of(key, request_id);
        let is_new = self.parts.iter().all(|part| !part.ids.contains(&id));
        if let Some(newest) = self.parts.back_mut() {
            newest.ids.insert(id);
            newest.last_ms = newest.last_ms.max(now_ms);
        }
        self.drop_outdated(now_ms);
        is_new
    }

    /// Free the parts whose records have expired, and those over the limit.
    pub fn drop_outdated(&mut self, now_ms: u64) {
        while let Some(last_ms) = self.parts.front().map(|oldest| oldest.last_ms) {
            if self.parts.len() <= PARTS_MAX && now_ms < last_ms + WINDOW_MS {
                return;
            }
            self.dropped_ms = self.dropped_ms.max(Some(last_ms));
            self.parts.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: u64 = 1 << 40;
    const NONE_AT_7: StoredIds = StoredIds { none_at: Some(7), until_ms: 0 };

    fn memory() -> UntimedIds {
        let mut memory = UntimedIds::default();
        memory.see(T0);
        memory
    }

    #[test]
    fn memory_is_complete_without_older_records_or_after_a_window() {
        let memory = memory();
        assert!(memory.is_complete(7, NONE_AT_7, T0));
        assert!(!memory.is_complete(8, NONE_AT_7, T0 + WINDOW_MS - 1), "entry 8 may have recorded an id");
        assert!(memory.is_complete(8, NONE_AT_7, T0 + WINDOW_MS));
        let merged = StoredIds { none_at: None, until_ms: T0 + 5 };
        assert!(!memory.is_complete(8, merged, T0 + WINDOW_MS + 4));
        assert!(memory.is_complete(8, merged, T0 + WINDOW_MS + 5));
    }

    #[test]
    fn steady_load_keeps_each_id_for_a_window() {
        let mut memory = memory();
        let step_ms = 1_000;
        let steps = WINDOW_MS / step_ms;
        for step in 0..4 * steps {
            let now_ms = T0 + step * step_ms;
            assert!(memory.note(now_ms, b"key", &step.to_be_bytes()));
            assert!(memory.is_complete(7, NONE_AT_7, now_ms));
            let oldest = hash_of(b"key", &step.saturating_sub(steps - 1).to_be_bytes());
            assert!(memory.parts.iter().any(|part| part.ids.contains(&oldest)));
        }
        memory.drop_outdated(T0 + 5 * WINDOW_MS);
        assert!(memory.parts.is_empty());
    }

    #[test]
    fn id_that_is_used_again_is_kept_for_another_window() {
        let mut memory = memory();
        assert!(memory.note(T0, b"key", b"a"));
        assert!(!memory.note(T0 + WINDOW_MS, b"key", b"a"));
        assert!(!memory.note(T0 + 2 * WINDOW_MS - 1, b"key", b"a"));
    }

    #[test]
    fn burst_makes_the_memory_incomplete_for_a_window() {
        let mut memory = memory();
        for number in 0..=PARTS_MAX * IDS_MAX {
            memory.note(T0 + 1, b"key", &number.to_be_bytes());
        }
        assert_eq!(memory.parts.len(), PARTS_MAX);
        assert!(!memory.is_complete(7, NONE_AT_7, T0 + WINDOW_MS));
        assert!(memory.is_complete(7, NONE_AT_7, T0 + WINDOW_MS + 1));
    }
}
