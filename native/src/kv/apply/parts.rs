//! `kv.prepare` and `kv.finish`: a shard's part of a transaction that another shard decides.
//!
//! Version 1 of prepares and decides reports a lock as a conflict, locks rows with a TTL exclusively, and needs all keys
//! of a range in the shard. In version 2, a range stands for those of its keys that the shard owns. Version 3 adds
//! queries, whose part locks all keys, shared. Version 4 locks only their ranges, and adds the steps `rewrite` and
//! `put_unless`. Version 5 adds the steps of `kv.txn@3` that a part may have, and the `refusal` of a decide.
//!
//! Invariants:
//! - From its prepare to its finish, nothing that a part has read or will write changes, or is seen to change.
//! - A part commits only if the decision lists its vote. A late duplicate of a prepare has another revision, and is
//!   discarded.
//! - A finish cannot fail, whatever the epoch is.

use super::draft::{Change, Row};
use super::ledger::OpenPart;
use super::locks::{lock_key, Footprint};
use super::steps::{Steps, TOO_MUCH_READ};
use super::txn::{Txn, DONE, REFUSED};
use super::{Answer, KeyRange, Outcome, Queried, Result, Run, Stop};
use crate::kv::stored::{data_key, DATA};
use crate::limits::{KEPT_ANSWER_BYTES_MAX, READ_AT_ONCE};
use crate::messages::{Finish, IndexCompare, Part, PartBuilder, Prepare, VoteBuf, VoteBuilder};
use crate::proto::{bytes_in, bytes_of, put_value, Value};
use crate::schema::{prepare, verdict, verdict_kind};
use bytes::Bytes;
use std::collections::BTreeMap;

/// As in `core/keys.py`.
const PARTS: &[u8] = b"n\x0cflotta.parts";
const ALL_KEYS: KeyRange<'static> = (b"", b"");

/// The result of a part's queries, compares and steps.
pub enum Checked {
    /// With the expiry times of the rows that its queries have found.
    Holds(Vec<Change>, Vec<(Bytes, u64)>),
    Conflict,
    Locked,
    Refused(Outcome),
}

/// `fields` are in the order of their numbers.
pub fn verdict_with(kind: u64, fields: &[(u64, Value<'_>)]) -> Answer {
    let mut encoded = Vec::new();
    put_value(&mut encoded, verdict::KIND, Value::Number(kind));
    for (field, value) in fields {
        put_value(&mut encoded, *field, *value);
    }
    Answer::Verdict(encoded)
}

fn part_key(vote: u64) -> Vec<u8> {
    [PARTS, &vote.to_be_bytes()].concat()
}

impl Run<'_> {
    /// Lock the keys of a part, store its new rows aside, and vote. No user's row changes yet.
    pub(super) fn prepare(&mut self, message: &[u8], version: u8) -> Result<Answer> {
        let prepared =
            |vote: &[u8]| verdict_with(verdict_kind::PREPARED, &[(verdict::VOTE, Value::Bytes(vote))]);
        let stale = |flag| verdict_with(verdict_kind::STALE, &[(flag, Value::Number(1))]);
        let asked = Prepare(message);
        let txn = Txn::read(bytes_in(message, prepare::TXN))?;
        let queries: Vec<_> = bytes_of(message, prepare::QUERIES).collect();
        if let Some(known) = self.ledger.find(asked.attempt().id()) {
            return Ok(prepared(Part(&self.stored_part(known)?).vote().0));
        }
        if self.shard.sealed || self.shard.epoch != asked.epoch() || !self.owns_part(&txn, version)? {
            return Ok(verdict_with(verdict_kind::STALE, &[]));
        }
        if self.ledger.is_full() {
            return Ok(stale(verdict::IS_HELD));
        }
        self.rows.prefetch(self.stored_keys(txn.keys()), READ_AT_ONCE)?;
        if version > 1 && self.is_blocked(|| Footprint::of(&txn), self.now_ms)? {
            return Ok(stale(verdict::IS_LOCKED));
        }
        let (changes, queried) = match self.check_part(&txn, &queries, version)? {
            Checked::Holds(changes, queried) => (changes, queried),
            Checked::Conflict => return Ok(verdict_with(verdict_kind::CONFLICT, &[])),
            Checked::Locked => return Ok(stale(verdict::IS_LOCKED)),
            Checked::Refused(outcome) => return Ok(Answer::Outcome(outcome)),
        };

        let wanted = Footprint::of(&txn);
        let expiry_ms = self.expiry_times(&wanted, queried, version)?;
        let held = locks_of(&wanted, &expiry_ms, !queries.is_empty(), version);
        if version == 1 && self.is_blocked(|| locks_of(&wanted, &expiry_ms, false, version), u64::MAX)? {
            return Ok(verdict_with(verdict_kind::CONFLICT, &[]));
        }
        let locked_queries = if version >= 4 { &queries[..] } else { &[] };
        self.lock(&held, &expiry_ms, locked_queries)?;

        let vote = self.vote(asked.group(), &changes);
        let locked: Vec<_> = held.keys().collect();
        let keys: Vec<_> = changes.iter().map(Change::key).collect();
        let rows: Vec<_> =
            changes.iter().map(|change| change.row.as_ref().map_or(&[][..], |row| &row.stored)).collect();
        let attempt = Some(asked.attempt());
        let part =
            PartBuilder { attempt, vote: Some(vote.view()), locked: &locked, keys: &keys, rows: &rows }
                .build();
        let bounds =
            locked_queries.iter().flat_map(|query| [IndexCompare(query).start(), IndexCompare(query).end()]);
        let size = part.0.len() + bounds.map(<[u8]>::len).sum::<usize>();
        self.ledger.open(OpenPart {
            vote: self.revision(),
            attempt_id: asked
                .attempt()
                .id()
                .try_into()
                .map_err(|_| Stop::Malformed("the id of an attempt"))?,
            size: size.try_into().map_err(|_| Stop::Malformed("the size of a part"))?,
            has_ranges: !held.scans.is_empty() || !queries.is_empty(),
        });
        self.rows.note_absent(&part_key(self.revision()));
        self.rows.put(part_key(self.revision()), part.0);
        Ok(prepared(&vote.0))
    }

    /// Apply or discard a prepared part as it was decided, and release its locks.
    pub(super) fn finish(&mut self, message: &[u8]) -> Result<()> {
        let asked = Finish(message);
        let Some(open) = self.ledger.find(asked.attempt_id()) else { return Ok(()) };
        let row = self.stored_part(open)?;
        let part = Part(&row);
        let is_committed = asked.decision().votes().any(|vote| vote == part.vote());
        if !is_committed && self.has_changed_locks && open.vote >= self.first_revision {
            return Err(Stop::NeedsNewRun); // strict indexes check a part's rows after the run that prepares it
        }
        let written = part.keys().filter(|_| is_committed).map(data_key);
        self.rows.prefetch(part.locked().map(lock_key).chain(written).collect(), READ_AT_ONCE)?;
        if is_committed {
            let mut changes = Vec::new();
            for (key, new) in part.keys().zip(part.rows()) {
                let new = (!new.is_empty()).then(|| Row::of(row.slice_ref(new))).transpose()?;
                changes.push(Change { row: new, ..Change::read(&mut self.rows, key)? });
            }
            self.store(changes, asked.decision().0, &[]);
        }
        self.unlock(open, part.locked())?;
        self.rows.delete(part_key(open.vote));
        self.ledger.close(open.vote, self.revision());
        Ok(())
    }

    fn stored_part(&mut self, part: OpenPart) -> Result<Bytes> {
        self.rows.get(&part_key(part.vote))?.ok_or(Stop::Malformed("the row of an open part"))
    }

    pub(super) fn owns_part(&self, txn: &Txn<'_>, version: u8) -> Result<bool> {
        match version {
            1 => self.owns_all(txn),
            _ => Ok(txn.keys().all(|key| self.shard.owns(key))),
        }
    }

    /// The rows that a part would write now, or why it cannot. Nothing is written.
    pub(super) fn check_part(&mut self, txn: &Txn<'_>, queries: &[&[u8]], version: u8) -> Result<Checked> {
        let mut expiry_ms = Vec::new();
        if !queries.is_empty() {
            self.need_stored_rows()?;
            self.need_stored_locks()?;
            expiry_ms = match self.host.check_queries(queries, self.now_ms)? {
                Queried::Unchanged(expiry_ms) => expiry_ms,
                Queried::Changed => return Ok(Checked::Conflict),
                Queried::Locked => return Ok(Checked::Locked),
                Queried::TooMuchRead => {
                    return Ok(Checked::Refused(self.outcome(REFUSED, vec![TOO_MUCH_READ])))
                }
            };
        }
        let done = Steps::run(self, txn, KEPT_ANSWER_BYTES_MAX, version > 1)?;
        Ok(match (done.outcome.kind, done.succeeded) {
            (DONE, true) => {
                Checked::Holds(done.changes.into_iter().filter(Change::is_visible).collect(), expiry_ms)
            }
            (DONE, false) => Checked::Conflict,
            _ => Checked::Refused(done.outcome),
        })
    }

    pub(super) fn vote(&self, group: u64, changes: &[Change]) -> VoteBuf {
        VoteBuilder {
            shard_id: self.shard.shard_id.as_bytes(),
            group,
            shard_index: self.shard.shard_index,
            shard_count: self.shard.shard_count,
            revision: self.revision(),
            has_rows: !changes.is_empty(),
        }
        .build()
    }

    /// By key, of the live rows with a TTL that a part only reads. The compares have held, so the ranges are short.
    fn expiry_times(
        &mut self,
        wanted: &Footprint<'_>,
        mut read: Vec<(Bytes, u64)>,
        version: u8,
    ) -> Result<BTreeMap<Bytes, u64>> {
        for key in &wanted.reads {
            let head = Change::read(&mut self.rows, key)?.before;
            read.extend(head.map(|head| (Bytes::copy_from_slice(key), head.expire_ms)));
        }
        for range in &wanted.scans {
            self.need_stored_rows()?;
            for scanned in self.host.scan(*range, false, version > 1, Vec::new())? {
                let (stored_key, row) = scanned?;
                read.push((stored_key.slice(DATA.len()..), Row::of(row)?.head.expire_ms));
            }
        }
        read.retain(|(key, expire_ms)| *expire_ms > self.now_ms && !wanted.writes.contains(&key[..]));
        Ok(read.into_iter().collect())
    }
}

/// What a part locks. `expiry_ms`: see `expiry_times`.
fn locks_of<'a>(
    wanted: &Footprint<'a>,
    expiry_ms: &'a BTreeMap<Bytes, u64>,
    has_queries: bool,
    version: u8,
) -> Footprint<'a> {
    let mut held = Footprint::of_keys(wanted.reads.iter().copied(), wanted.writes.iter().copied());
    held.scans = if has_queries && matches!(version, 2 | 3) { vec![ALL_KEYS] } else { wanted.scans.clone() };
    for key in expiry_ms.keys() {
        if version == 1 {
            held.reads.remove(&key[..]);
            held.writes.insert(key);
        } else {
            held.reads.insert(key);
        }
    }
    held
}
