//! The remembered numbers of owned keys in *blocks*: disjoint key ranges of one replica (ADR 78).
//!
//! Each write makes a new *version* of the replica. Invariant: no key of a block was put or deleted after the version
//! `since`. So the block is right for each state from that version on, live or frozen.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::Arc;

/// A replica can always use the first of these, and up to the second while its process has less than the third.
const RESERVED_BYTES: usize = 32 << 10;
const REPLICA_BYTES_MAX: usize = 2 << 20;
const PROCESS_BYTES_MAX: usize = 64 << 20;
const WRITTEN_BYTES_MAX: usize = 256 << 10;
/// What an entry of a map takes besides its keys.
const ENTRY_BYTES: usize = 128;

static PROCESS_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The keys in [low, high).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    pub low: Vec<u8>,
    pub high: Vec<u8>,
}

impl Span {
    pub fn is_empty(&self) -> bool {
        self.low >= self.high
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        &self.low[..] <= key && key < &self.high[..]
    }

    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        (Included(&self.low), Excluded(&self.high))
    }

    /// The bound at which a scan enters the span.
    pub fn near(&self, reverse: bool) -> &[u8] {
        if reverse {
            &self.high
        } else {
            &self.low
        }
    }

    pub fn far(&self, reverse: bool) -> &[u8] {
        self.near(!reverse)
    }

    pub fn set_near(&mut self, bound: &[u8], reverse: bool) {
        bound.clone_into(if reverse { &mut self.high } else { &mut self.low });
    }

    pub fn set_far(&mut self, bound: &[u8], reverse: bool) {
        self.set_near(bound, !reverse);
    }
}

struct Block {
    high: Vec<u8>,
    count: usize,
    since: u64,
}

#[derive(Default)]
pub struct BlockCounts {
    /// By their low bounds.
    blocks: BTreeMap<Vec<u8>, Block>,
    bytes: usize,
    pub version: u64,
    /// Each key that was written after the version `written_after`, with its last version. They show whether a block
    /// of a frozen state is still right, so they are kept only while a count is under way.
    written: BTreeMap<Vec<u8>, u64>,
    written_bytes: usize,
    written_after: u64,
    counters: Arc<()>,
}

impl BlockCounts {
    /// Hold this for as long as a count may `learn`.
    pub fn watch_writes(&self) -> Arc<()> {
        self.counters.clone()
    }

    /// Begins a version. If the result is true, `forget_key` must follow for each key of the write.
    pub fn begin_write(&mut self) -> bool {
        self.version += 1;
        if Arc::strong_count(&self.counters) > 1 {
            return true;
        }
        self.drop_written();
        !self.blocks.is_empty()
    }

    pub fn forget_key(&mut self, key: &[u8]) {
        if let Some((low, _)) = self.block_at(key) {
            self.remove(&low.clone());
        }
        if self.written_after < self.version && self.written.insert(key.to_vec(), self.version).is_none() {
            self.written_bytes += key.len() + ENTRY_BYTES;
            if self.written_bytes > WRITTEN_BYTES_MAX {
                self.drop_written();
            }
        }
    }

    pub fn forget_span(&mut self, span: &Span) {
        while let Some((low, _)) = self.last_in(span) {
            self.remove(&low.clone());
        }
        self.drop_written();
    }

    pub fn forget_all(&mut self) {
        self.blocks.clear();
        PROCESS_BYTES.fetch_sub(std::mem::take(&mut self.bytes), Relaxed);
        self.drop_written();
    }

    /// The adjacent blocks with which `span` begins and that are right for that version, and the number of their keys.
    pub fn known_run(
        &self,
        span: &Span,
        reverse: bool,
        version: u64,
        blocks_max: usize,
        keys_max: usize,
    ) -> Option<(Span, usize)> {
        if span.is_empty() {
            return None;
        }
        let mut blocks = self.blocks.range::<[u8], _>(span.bounds());
        let mut reached = span.near(reverse);
        let mut keys = 0;
        for _ in 0..blocks_max {
            let Some((low, block)) = (if reverse { blocks.next_back() } else { blocks.next() }) else {
                break;
            };
            let (near, far) = if reverse { (&block.high, low) } else { (low, &block.high) };
            let is_next = near == reached && block.high <= span.high;
            if !is_next || block.since > version || block.count > keys_max - keys {
                break;
            }
            keys += block.count;
            reached = far;
        }
        let mut run = span.clone();
        run.set_far(reached, reverse);
        (!run.is_empty()).then_some((run, keys))
    }

    /// The first part of `span` that crosses no bound of a block.
    pub fn first_part(&self, span: &Span, reverse: bool) -> Span {
        let first = if reverse { self.last_in(span) } else { self.first_in(span) };
        let Some((low, block)) = first else { return span.clone() };
        let overlap = Span { low: low.max(&span.low).clone(), high: (&block.high).min(&span.high).clone() };
        if overlap.near(reverse) != span.near(reverse) {
            let mut before = span.clone();
            before.set_far(overlap.near(reverse), reverse);
            return before;
        }
        overlap
    }

    /// Remembers the count of `span` in that version, if it is still right. It joins adjacent blocks `within` the
    /// counted range, up to `keys_max` keys, so that writes and moving bounds do not leave ever smaller blocks.
    pub fn learn(&mut self, span: &Span, count: usize, version: u64, within: &Span, keys_max: usize) {
        if self.last_in(span).is_some() || self.may_have_changed(span, version) {
            return;
        }
        let mut low = span.low.clone();
        let mut new = Block { high: span.high.clone(), count, since: version };
        let joins_before = |(other_low, other): &(&Vec<u8>, &Block)| {
            other.high == span.low && **other_low >= within.low && other.count + count <= keys_max
        };
        if let Some((other_low, _)) = self.last_below(&span.low).filter(joins_before) {
            low = other_low.clone();
            new.join(self.remove(&low));
        }
        let joins_after = |other: &Block| other.high <= within.high && other.count + new.count <= keys_max;
        if self.blocks.get(&span.high).is_some_and(joins_after) {
            new.join(self.remove(&span.high));
        }
        self.bytes += new.bytes(&low);
        let is_process_full = PROCESS_BYTES.fetch_add(new.bytes(&low), Relaxed) > PROCESS_BYTES_MAX;
        self.blocks.insert(low, new);
        if self.bytes > REPLICA_BYTES_MAX || (is_process_full && self.bytes > RESERVED_BYTES) {
            self.evict();
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.written_bytes
    }

    fn may_have_changed(&self, span: &Span, version: u64) -> bool {
        let mut written = self.written.range::<[u8], _>(span.bounds());
        version < self.written_after || written.any(|(_, written_in)| *written_in > version)
    }

    /// Drops the quarter of the blocks that saves the least reading.
    fn evict(&mut self) {
        let mut ranked: Vec<_> = self.blocks.iter().collect();
        ranked.sort_by_key(|(_, block)| (block.count, block.since));
        ranked.truncate(ranked.len().div_ceil(4));
        let lows: Vec<_> = ranked.into_iter().map(|(low, _)| low.clone()).collect();
        for low in lows {
            self.remove(&low);
        }
    }

    fn drop_written(&mut self) {
        self.written.clear();
        self.written_bytes = 0;
        self.written_after = self.version;
    }

    fn remove(&mut self, low: &[u8]) -> Block {
        let block = self.blocks.remove(low).expect("the caller has just found it");
        self.bytes -= block.bytes(low);
        PROCESS_BYTES.fetch_sub(block.bytes(low), Relaxed);
        block
    }

    fn block_at(&self, key: &[u8]) -> Option<(&Vec<u8>, &Block)> {
        let last = self.blocks.range::<[u8], _>((Unbounded, Included(key))).next_back();
        last.filter(|(_, block)| key < &block.high[..])
    }

    fn last_below(&self, bound: &[u8]) -> Option<(&Vec<u8>, &Block)> {
        self.blocks.range::<[u8], _>((Unbounded, Excluded(bound))).next_back()
    }

    fn first_in(&self, span: &Span) -> Option<(&Vec<u8>, &Block)> {
        self.block_at(&span.low).or_else(|| self.blocks.range::<[u8], _>(span.bounds()).next())
    }

    fn last_in(&self, span: &Span) -> Option<(&Vec<u8>, &Block)> {
        self.last_below(&span.high).filter(|(_, block)| block.high > span.low)
    }
}

impl Drop for BlockCounts {
    fn drop(&mut self) {
        self.forget_all();
    }
}

impl Block {
    fn join(&mut self, other: Block) {
        self.count += other.count;
        self.since = self.since.max(other.since);
        if other.high > self.high {
            self.high = other.high;
        }
    }

    fn bytes(&self, low: &[u8]) -> usize {
        low.len() + self.high.len() + ENTRY_BYTES
    }
}
