//! The request ids of the newest entries of a shard's log. They show whether a write is certainly new.
//!
//! A shard refuses an id whose time is more than `SKEW_MS` ahead of group time. Let the memory begin at group time T.
//! Then an id with a time after T + `SKEW_MS` is in no older entry. It is new if the memory lacks it, and no merge or
//! mirror has brought it (`Lane::ids_until_ms`).
//!
//! Invariant: an id counts as new only if that is certain. If two ids have the same hash, the shard's rows are looked
//! up.

use crate::limits::SKEW_MS;
use std::collections::hash_map::DefaultHasher;
use std::collections::{HashSet, VecDeque};
use std::hash::{Hash, Hasher};

/// A part of the memory covers this much group time. Four complete parts and the newest one cover more than `SKEW_MS`.
const PART_MS: u64 = SKEW_MS / 3;
const PARTS: usize = 5;
/// Limit for the ids in one part. If more come in that time, the memory covers too little, and the shard's
/// rows are looked up.
pub const IDS_MAX: usize = if cfg!(test) { 1 << 9 } else { 1 << 21 };

struct Part {
    /// The last entry before this part.
    since: u64,
    /// Group time at that entry, or a later time.
    since_ms: u64,
    ids: HashSet<u32>,
}

#[derive(Default)]
pub struct RecentIds {
    /// Empty until group time is known.
    parts: VecDeque<Part>,
}

impl RecentIds {
    /// Begin after entry `last`, with group time `group_ms`. Later calls do nothing.
    pub fn begin(&mut self, last: u64, group_ms: u64) {
        if self.parts.is_empty() {
            self.parts.push_back(Part { since: last, since_ms: group_ms, ids: HashSet::new() });
        }
    }

    /// The last entry before the memory, if it has begun.
    pub fn since(&self) -> Option<u64> {
        self.parts.front().map(|part| part.since)
    }

    /// An id with a later time is new if the memory lacks it.
    pub fn certain_after_ms(&self) -> Option<u64> {
        self.parts.front().map(|part| part.since_ms + SKEW_MS)
    }

    /// Remember the id of the entry after `last`, at group time `now_ms`. True if the memory has begun and lacked it.
    pub fn note(&mut self, last: u64, now_ms: u64, key: &[u8], request_id: &[u8]) -> bool {
        let Some(newest) = self.parts.back() else { return false };
        if now_ms >= newest.since_ms + PART_MS || newest.ids.len() >= IDS_MAX {
            // Reserve the expected size, since growing would delay a write by the time of many others.
            let ids = HashSet::with_capacity(newest.ids.len());
            self.parts.push_back(Part { since: last, since_ms: now_ms, ids });
            if self.parts.len() > PARTS {
                self.parts.pop_front();
            }
        }
        let id = hash_of(key, request_id);
        let is_new = self.parts.iter().all(|part| !part.ids.contains(&id));
        // Also if it is known: the hash may be that of another id, whose part is dropped sooner.
        if let Some(newest) = self.parts.back_mut() {
            newest.ids.insert(id);
        }
        is_new
    }
}

pub fn hash_of(key: &[u8], request_id: &[u8]) -> u32 {
    let mut hasher = DefaultHasher::new();
    (key, request_id).hash(&mut hasher);
    hasher.finish() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: u64 = 1 << 40;

    fn note(memory: &mut RecentIds, last: u64, now_ms: u64, request_id: &str) -> bool {
        memory.note(last, now_ms, b"key", request_id.as_bytes())
    }

    #[test]
    fn an_id_is_new_once() {
        let mut memory = RecentIds::default();
        assert!(!note(&mut memory, 5, T0, "a") && memory.since().is_none(), "the memory has not begun");
        memory.begin(5, T0);
        memory.begin(6, T0 + 1);
        assert_eq!((memory.since(), memory.certain_after_ms()), (Some(5), Some(T0 + SKEW_MS)));
        assert!(note(&mut memory, 5, T0, "a") && note(&mut memory, 6, T0, "b"));
        assert!(!note(&mut memory, 7, T0, "a"));
        assert!(memory.note(8, T0, b"another key", b"a"));
    }

    #[test]
    fn window_covers_current_ids_and_no_more() {
        let mut memory = RecentIds::default();
        memory.begin(0, T0);
        let steps = 1_000;
        let step_ms = 500;
        for last in 0..steps {
            let now_ms = T0 + last * step_ms;
            assert!(note(&mut memory, last, now_ms, &last.to_string()));
            let since = memory.since().unwrap();
            assert_eq!(memory.certain_after_ms().unwrap(), T0 + since * step_ms + SKEW_MS);
            if last * step_ms > SKEW_MS {
                assert!(
                    memory.certain_after_ms().unwrap() < now_ms,
                    "an id that names the present is certain"
                );
            }
        }
        let since = memory.since().unwrap();
        assert!((steps - since) * step_ms <= PARTS as u64 * PART_MS, "{since}");
        let end_ms = T0 + steps * step_ms - 1;
        assert!((since..steps).all(|last| !note(&mut memory, steps, end_ms, &last.to_string())));
        assert!(note(&mut memory, steps, end_ms, &(since - 1).to_string()));
    }

    #[test]
    fn known_hash_outlives_the_part_that_had_it_first() {
        let mut memory = RecentIds::default();
        memory.begin(0, T0);
        assert!(note(&mut memory, 0, T0, "a"));
        for part in 1..=PARTS as u64 {
            assert!(!note(&mut memory, part, T0 + part * PART_MS - 1, "a"));
            note(&mut memory, part, T0 + part * PART_MS, &part.to_string());
        }
        assert!(!note(&mut memory, 9, T0 + PARTS as u64 * PART_MS, "a"));
    }

    #[test]
    fn burst_shortens_the_window_within_bounded_memory() {
        let mut memory = RecentIds::default();
        memory.begin(0, T0);
        let most = (PARTS * IDS_MAX) as u64;
        for last in 0..most + 10 {
            memory.note(last, T0, b"", &last.to_be_bytes());
        }
        assert!(memory.since().unwrap() > 0);
        assert!(memory.parts.iter().map(|part| part.ids.len()).sum::<usize>() as u64 <= most);
    }
}
