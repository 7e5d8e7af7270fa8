//! The row in which a shard lists its open parts and counts its decisions. `core/ledger.py` describes it.

use super::{Result, Stop};
use crate::kv::entry::number;
use crate::limits::{ATTEMPT_ID_BYTES, PARTS_BYTES_MAX, PARTS_MAX};

// The row: fence, number of decisions, revision of its last change, and then the open parts.
const PARTS_AT: usize = 24;
// An open part: vote, attempt id, size, and whether it has locked ranges.
const SIZE_AT: usize = 8 + ATTEMPT_ID_BYTES;
const PART_BYTES: usize = SIZE_AT + 5;

/// A part that is prepared, and not yet finished.
#[derive(Clone, Copy)]
pub struct OpenPart {
    /// The revision of its prepare.
    pub vote: u64,
    pub attempt_id: [u8; ATTEMPT_ID_BYTES],
    pub size: u32,
    pub has_ranges: bool,
}

/// Invariants: the parts are in the order of their votes, and no two have the same attempt. The fence never falls.
#[derive(Default)]
pub struct Ledger {
    fence: u64,
    decisions: u64,
    last_revision: u64,
    parts: Vec<OpenPart>,
    is_written: bool,
}

impl Ledger {
    /// `None`: the shard has none yet.
    pub fn read(row: Option<&[u8]>) -> Result<Self> {
        let Some(row) = row else { return Ok(Ledger::default()) };
        let parts = row.get(PARTS_AT..).filter(|parts| parts.len() % PART_BYTES == 0);
        let parts =
            parts.ok_or(Stop::Malformed("the ledger"))?.chunks_exact(PART_BYTES).map(|part| OpenPart {
                vote: number(part, 0),
                attempt_id: std::array::from_fn(|at| part[8 + at]),
                size: u32::from_be_bytes(std::array::from_fn(|at| part[SIZE_AT + at])),
                has_ranges: part[PART_BYTES - 1] != 0,
            });
        let [fence, decisions, last_revision] = [0, 8, 16].map(|at| number(row, at));
        Ok(Ledger { fence, decisions, last_revision, parts: parts.collect(), is_written: false })
    }

    /// `None`: no entry has written it.
    pub fn new_row(&self) -> Option<Vec<u8>> {
        if !self.is_written {
            return None;
        }
        let mut row = [self.fence, self.decisions, self.last_revision].map(u64::to_be_bytes).concat();
        for part in &self.parts {
            row.extend(part.vote.to_be_bytes());
            row.extend(part.attempt_id);
            row.extend(part.size.to_be_bytes());
            row.push(part.has_ranges.into());
        }
        Some(row)
    }

    pub fn fence(&self) -> u64 {
        self.fence
    }

    pub fn has_open_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    pub fn has_range_locks(&self) -> bool {
        self.parts.iter().any(|part| part.has_ranges)
    }

    pub fn locks_ranges_since(&self, revision: u64) -> bool {
        self.parts.last().is_some_and(|part| part.has_ranges && part.vote >= revision)
    }

    pub fn is_full(&self) -> bool {
        let bytes: u64 = self.parts.iter().map(|part| u64::from(part.size)).sum();
        self.parts.len() >= PARTS_MAX || bytes >= PARTS_BYTES_MAX
    }

    pub fn find(&self, attempt_id: &[u8]) -> Option<OpenPart> {
        self.parts.iter().find(|part| part.attempt_id == attempt_id).copied()
    }

    /// An attempt with this fence can never commit afterwards.
    pub fn fence_out(&mut self, fence: u64) {
        self.fence = self.fence.max(fence.saturating_add(1));
        self.is_written = true;
    }

    pub fn open(&mut self, part: OpenPart) {
        assert!(self.find(&part.attempt_id).is_none(), "an attempt is prepared twice");
        self.parts.push(part);
        self.note_change(part.vote);
    }

    pub fn close(&mut self, vote: u64, revision: u64) {
        self.parts.retain(|part| part.vote != vote);
        self.note_change(revision);
    }

    pub fn note_commit(&mut self, has_stored_decision: bool, revision: u64) {
        self.decisions = self.decisions.saturating_add(has_stored_decision.into());
        self.note_change(revision);
    }

    fn note_change(&mut self, revision: u64) {
        self.last_revision = revision;
        self.is_written = true;
    }
}
