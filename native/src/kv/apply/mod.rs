//! The applier: the only implementation of `kv.write`, `kv.txn`, `kv.take`, `kv.prepare`, `kv.decide` and `kv.finish`,
//! in all their versions. It turns a *run* of consecutive entries into one write to the engine.
//!
//! The rules for locks, ranges and queries also apply outside the log, so the `Host` has them. It sees the rows as they
//! were before the run. So a run ends before an entry whose question would need the run's changes.
//!
//! Invariants:
//! - Everything here defines what log entries do, so it never changes. A new behaviour needs a new version of a command.
//! - Rows and answers depend on no clock, on no order of a hash map, and not on where runs end.
//! - A run has at least one entry. It has either only writes or none, because histories store writes in a shorter form.

mod draft;
mod home;
pub mod ledger;
mod locks;
mod parts;
pub mod request_ids;
mod rows;
mod steps;
mod take;
pub mod txn;
mod write;

use super::entry::{name_and_args, number, stamp_ms};
use crate::hash::shard_index;
use crate::limits::WINDOW_MS;
use bytes::Bytes;
use ledger::Ledger;
pub use locks::Footprint;
use request_ids::IndexedIds;
use rows::Rows;

/// A run ends once it holds this many bytes of rows.
const RUN_BYTES_MAX: usize = 16 << 20;

/// Why an entry was not applied.
#[derive(Debug)]
pub enum Stop {
    /// It has changed nothing, and has to be the first entry of the next run.
    NeedsNewRun,
    /// The entry or a stored row has an unknown format.
    Malformed(&'static str),
    Host(Box<dyn std::error::Error>),
}

pub type Result<T, E = Stop> = std::result::Result<T, E>;
/// Users' keys from the first to before the second. An empty second: all from there on.
pub type KeyRange<'a> = (&'a [u8], &'a [u8]);
/// A transaction's own changes, by stored key.
pub type Own<'a> = Vec<(&'a [u8], Option<&'a [u8]>)>;
/// Stored keys and rows.
pub type Scan<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes)>> + 'a>;

/// The result of checking the queries of a prepare or a decide.
pub enum Queried {
    /// With the expiry time of each key that they have found, if it has one.
    Unchanged(Vec<(Bytes, u64)>),
    Changed,
    Locked,
    TooMuchRead,
}

/// The shard as it was before the run. `flotta_storage/applier/host.py` describes the methods.
pub trait Host {
    fn read(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>>;
    fn scan(&self, range: KeyRange<'_>, reverse: bool, skips_foreign: bool, own: Own<'_>)
        -> Result<Scan<'_>>;
    fn has_indexed_ids(&self) -> Result<bool>;
    fn outdated_ids(&self, now_ms: u64, limit: usize) -> Result<Vec<Bytes>>;
    fn owns_ranges(&self, ranges: &[KeyRange<'_>]) -> Result<bool>;
    fn is_blocked(&self, wanted: &Footprint<'_>, now_ms: u64) -> Result<bool>;
    fn check_queries(&self, queries: &[&[u8]], now_ms: u64) -> Result<Queried>;
    fn range_locks(
        &self,
        vote: u64,
        scans: &[KeyRange<'_>],
        queries: &[&[u8]],
    ) -> Result<Vec<(Bytes, Bytes)>>;
}

/// The fields of `ShardState`.
#[derive(Default)]
#[cfg_attr(feature = "python", derive(pyo3::FromPyObject))]
pub struct Shard {
    pub shard_id: String,
    pub table: String,
    pub epoch: u64,
    pub shard_index: u64,
    pub shard_count: u64,
    pub has_tags: bool,
    pub has_timed_ids: bool,
    pub sealed: bool,
    pub is_source: bool,
}

impl Shard {
    pub fn owns(&self, key: &[u8]) -> bool {
        let is_whole = self.shard_count == 1;
        !self.sealed
            && (is_whole || shard_index(key, self.has_tags, self.shard_count) == Some(self.shard_index))
    }

    /// Whether an entry that was routed by `epoch` may use the key. 0: the sender knew no epoch.
    pub fn admits(&self, epoch: u64, key: &[u8]) -> bool {
        match epoch {
            0 => self.owns(key),
            _ => epoch == self.epoch && !self.sealed,
        }
    }
}

/// A `TxnOutcome`, or a `WriteResult` with its version and its violation in `encoded`.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub kind: u8,
    pub revision: u64,
    pub encoded: Vec<u8>,
    pub is_duplicate: bool,
}

impl Outcome {
    /// The form in which it is recorded under a request id.
    fn recorded(&self) -> Vec<u8> {
        [&[self.kind][..], &self.revision.to_be_bytes(), &self.encoded].concat()
    }

    fn of_recorded(recorded: &[u8]) -> Result<Self> {
        let (head, encoded) = recorded.split_at_checked(9).ok_or(Stop::Malformed("a recorded outcome"))?;
        Ok(Outcome {
            kind: head[0],
            revision: number(head, 1),
            encoded: encoded.to_vec(),
            is_duplicate: true,
        })
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Answer {
    Outcome(Outcome),
    /// A serialised `Verdict`.
    Verdict(Vec<u8>),
    /// For each grant of a take. `None`: it has won no job.
    Grants(Vec<Option<Outcome>>),
}

/// The users' rows that one entry has changed, and the `Decision` that changed them. `None`: the row is deleted.
#[derive(Debug, PartialEq, Eq)]
pub struct NotedChange {
    pub revision: u64,
    pub now_ms: u64,
    pub rows: Vec<(Vec<u8>, Option<Bytes>)>,
    pub decision: Vec<u8>,
}

pub struct Run<'h> {
    shard: &'h Shard,
    host: &'h dyn Host,
    rows: Rows<'h>,
    indexed_ids: IndexedIds,
    first_revision: u64,
    has_changed_locks: bool,
    pub ledger: Ledger,
    /// The number of entries so far.
    pub count: usize,
    /// Group time.
    pub now_ms: u64,
    /// By the position of the entry. A write that was simply done has none, and nor has a finish.
    pub answers: Vec<(usize, Answer)>,
    /// For each write, the creation time of the row that it has put, or 0.
    pub created_ms: Vec<u64>,
    /// Of all entries but `kv.write@1`.
    pub changes: Vec<NotedChange>,
    /// Likewise, in the source of a merge: by revision, the stored keys that its target has to copy again.
    pub touched: Vec<(u64, Vec<Vec<u8>>)>,
}

impl<'h> Run<'h> {
    /// `now_ms`: the group time before the run.
    pub fn new(
        shard: &'h Shard,
        host: &'h dyn Host,
        ledger: Ledger,
        first_revision: u64,
        now_ms: u64,
    ) -> Self {
        Run {
            shard,
            host,
            rows: Rows::new(host),
            indexed_ids: IndexedIds::default(),
            first_revision,
            has_changed_locks: false,
            ledger,
            count: 0,
            now_ms,
            answers: Vec::new(),
            created_ms: Vec::new(),
            changes: Vec::new(),
            touched: Vec::new(),
        }
    }

    /// Apply the first of the entries, and as many of the following ones as fit into the run.
    pub fn apply(&mut self, entries: &[&[u8]]) -> Result<()> {
        // No request id leaves its window in the run that records it, so sweeps need only the stored ones.
        let first_ms = entries.first().map_or(0, |entry| stamp_ms(entry)).max(self.now_ms);
        let count =
            entries.iter().take_while(|entry| stamp_ms(entry).saturating_sub(first_ms) < WINDOW_MS).count();
        self.indexed_ids.expect(count);
        self.apply_writes(&entries[..count])?;
        if self.count == 0 {
            self.apply_others(&entries[..count])?;
        }
        match self.count {
            0 => Err(Stop::Malformed("a log entry")),
            _ => Ok(()),
        }
    }

    fn apply_others(&mut self, entries: &[&[u8]]) -> Result<()> {
        for entry in entries {
            let before_ms = self.now_ms;
            let writes_before = self.rows.writes;
            let revision = self.revision();
            self.now_ms = before_ms.max(stamp_ms(entry));
            match self.apply_other(entry) {
                Ok(answer) => self.answers.extend(answer.map(|answer| (self.count, answer))),
                Err(Stop::NeedsNewRun) => {
                    assert_eq!(self.rows.writes, writes_before, "an entry that is put off has changed rows");
                    self.now_ms = before_ms;
                    break;
                }
                Err(failure) => return Err(failure),
            }
            self.count += 1;
            // Python checks the following entries against the new locks of queries.
            if self.ledger.locks_ranges_since(revision) || self.rows.bytes > RUN_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    fn apply_other(&mut self, entry: &[u8]) -> Result<Option<Answer>> {
        let (name, args) = name_and_args(entry).ok_or(Stop::NeedsNewRun)?;
        let answer = match name {
            b"kv.txn@1" | b"kv.txn@2" | b"kv.txn@3" => Answer::Outcome(self.txn(args)?),
            b"kv.write@2" => Answer::Outcome(self.extended_write(entry)?),
            b"kv.take@1" => Answer::Grants(self.take(args)?),
            b"kv.prepare@1" | b"kv.prepare@2" | b"kv.prepare@3" | b"kv.prepare@4" | b"kv.prepare@5" => {
                self.prepare(args, version_of(name))?
            }
            b"kv.decide@1" | b"kv.decide@2" | b"kv.decide@3" | b"kv.decide@4" | b"kv.decide@5" => {
                self.decide(args, version_of(name))?
            }
            b"kv.finish@1" => return self.finish(args).map(|()| None),
            _ => return Err(Stop::NeedsNewRun),
        };
        Ok(Some(answer))
    }

    /// The changes for the engine, without the ledger, in the order of their keys. `None`: the row is deleted.
    pub fn written(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        // A lone entry may have taken an unreadable row for absent.
        self.rows.written(self.count > 1)
    }

    /// Of the current entry.
    fn revision(&self) -> u64 {
        self.first_revision + self.count as u64
    }

    fn outcome(&self, kind: u8, encoded: Vec<u8>) -> Outcome {
        Outcome { kind, revision: self.revision(), encoded, is_duplicate: false }
    }

    /// Call it before the host is asked about locks.
    fn need_stored_locks(&self) -> Result<()> {
        match self.has_changed_locks {
            true => Err(Stop::NeedsNewRun),
            false => Ok(()),
        }
    }

    /// Call it before the host reads users' rows or index entries.
    fn need_stored_rows(&self) -> Result<()> {
        match self.changes.is_empty() {
            true => Ok(()),
            false => Err(Stop::NeedsNewRun),
        }
    }
}

fn version_of(name: &[u8]) -> u8 {
    name[name.len() - 1] - b'0'
}
