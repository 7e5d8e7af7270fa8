//! The keys that the newest entries of a shard's log may have locked, for transactions across shards.
//!
//! The application says up to which entry no lock is held any more. A key is certainly free if no later entry has named
//! it. Keys share slots by their hashes, so a free key may count as locked, but never the reverse.

use std::collections::hash_map::DefaultHasher;
use std::hash::Hasher;

const SLOTS: usize = 4096;

#[derive(Default)]
pub struct RecentLocks {
    /// For each slot the newest entry that may lock one of its keys. Empty until there is one.
    slots: Vec<u64>,
    /// The newest entry that may lock a range.
    range: u64,
    /// The newest entry that may lock anything.
    newest: u64,
}

impl RecentLocks {
    /// The entry at `index` may lock this key; `None`: a range.
    pub fn note(&mut self, index: u64, key: Option<&[u8]>) {
        self.newest = index;
        match key {
            Some(key) => {
                self.slots.resize(SLOTS, 0);
                self.slots[slot_of(key)] = index;
            }
            None => self.range = index,
        }
    }

    /// Whether this key is certainly free, if no entry up to `unlocked` holds a lock. `None`: whether all keys are.
    pub fn is_free(&self, key: Option<&[u8]>, unlocked: u64) -> bool {
        let is_named = |key| self.slots.get(slot_of(key)).is_some_and(|index| *index > unlocked);
        self.newest <= unlocked || key.is_some_and(|key| self.range <= unlocked && !is_named(key))
    }
}

fn slot_of(key: &[u8]) -> usize {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish() as usize % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_free_once_its_last_lock_is_released() {
        let mut locks = RecentLocks::default();
        assert!(locks.is_free(None, 0));
        locks.note(5, Some(b"a"));
        assert!(!locks.is_free(Some(b"a"), 4) && locks.is_free(Some(b"b"), 4) && !locks.is_free(None, 4));
        assert!(locks.is_free(Some(b"a"), 5) && locks.is_free(None, 5));
        locks.note(7, None);
        assert!(!locks.is_free(Some(b"b"), 6) && locks.is_free(Some(b"b"), 7));
    }
}
