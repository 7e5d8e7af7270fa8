//! Answers retries with their first outcome. `core/dedup.py` explains the window, and `core/timed_ids.py` the two forms
//! of a record.
//!
//! Invariants: a lookup reads both forms. An indexed record and its key in the index by time are written and deleted
//! together. Each new one first removes up to `SWEPT_PER_RECORD` outdated ones, in the order of that index.

use super::{Outcome, Result, Run, Stop};
use crate::kv::entry::number;
use crate::kv::ids::{attempt_ms, untimely};
use crate::kv::stored::{id_by_time_key, id_key, id_of_tail, id_tail, split_id_by_time_key, timed_id_key};
use crate::limits::{FINGERPRINT_BYTES, PROMPT_MS, SWEPT_PER_RECORD, WINDOW_MS};
use bytes::Bytes;

/// A record: its time, the fingerprint, and the outcome.
const FINGERPRINT_AT: usize = 8;
const OUTCOME_AT: usize = FINGERPRINT_AT + FINGERPRINT_BYTES;
/// Outdated keys are read ahead by this much group time, so that a run seldom reads them twice.
const READAHEAD_MS: u64 = 1_000;
const READAHEAD_RECORDS_MAX: usize = 1_024;

pub struct RequestId<'a> {
    id: &'a [u8],
    fingerprint: &'a [u8],
    pub indexed_key: Vec<u8>,
    /// With the latest time at which it can be recorded under that key.
    timed_key: Option<(Vec<u8>, u64)>,
}

/// Why a request is not executed.
pub enum Earlier {
    /// The recorded outcome of the same request.
    Duplicate(Bytes),
    /// The id belongs to another request.
    Conflict,
    Untimely,
}

/// What a run knows about the indexed records that were stored before it.
#[derive(Default)]
pub struct IndexedIds {
    /// `None`: the host was not asked.
    may_exist: Option<bool>,
    /// The first keys of the index by time, at most `limit`, that are outdated at `read_for_ms`.
    outdated: Vec<Bytes>,
    limit: usize,
    read_for_ms: u64,
    /// How many of them are deleted.
    passed: usize,
}

impl IndexedIds {
    /// Each record removes `SWEPT_PER_RECORD` keys, and may replace one more.
    pub fn expect(&mut self, records: usize) {
        self.limit = records.min(READAHEAD_RECORDS_MAX) * (SWEPT_PER_RECORD + 1);
    }
}

fn is_outdated(recorded_ms: u64, now_ms: u64) -> bool {
    now_ms.checked_sub(recorded_ms).is_some_and(|age| age >= WINDOW_MS)
}

fn recorded_ms(record: &[u8]) -> Result<u64> {
    let time = record.get(..FINGERPRINT_AT).ok_or(Stop::Malformed("the record of a request id"))?;
    Ok(number(time, 0))
}

impl Run<'_> {
    /// `None`: the id is empty.
    pub fn request_id<'a>(
        &self,
        key: &[u8],
        id: &'a [u8],
        fingerprint: &'a [u8],
    ) -> Result<Option<RequestId<'a>>> {
        if id.is_empty() {
            return Ok(None);
        }
        let indexed_key =
            id_key(self.shard.table.as_bytes(), key, id).ok_or(Stop::Malformed("a request id"))?;
        let first_ms = attempt_ms(id).filter(|_| self.shard.has_timed_ids);
        let timed_key = first_ms.map(|ms| (timed_id_key(ms, id_tail(&indexed_key)), ms + PROMPT_MS));
        Ok(Some(RequestId { id, fingerprint, indexed_key, timed_key }))
    }

    /// Read the records of the ids together with other stored keys.
    pub fn prefetch<'a>(
        &mut self,
        mut keys: Vec<Vec<u8>>,
        ids: impl IntoIterator<Item = &'a RequestId<'a>>,
        at_once: usize,
    ) -> Result<()> {
        for id in ids {
            keys.extend(self.record_keys(id).map(<[u8]>::to_vec));
        }
        self.rows.prefetch(keys, at_once)
    }

    /// Saves a read for each timed id in most shards. It costs as much as a few of those reads.
    pub(super) fn ask_for_indexed_ids(&mut self) -> Result<()> {
        if self.indexed_ids.may_exist.is_none() {
            self.indexed_ids.may_exist = Some(self.host.has_indexed_ids()?);
        }
        Ok(())
    }

    /// The keys under which the id may have a record.
    fn record_keys<'a>(&self, id: &'a RequestId<'_>) -> impl Iterator<Item = &'a [u8]> {
        let timed = id.timed_key.as_ref().map(|(key, _)| key.as_slice());
        let may_be_indexed = timed.is_none() || self.indexed_ids.may_exist != Some(false);
        timed.into_iter().chain(may_be_indexed.then_some(id.indexed_key.as_slice()))
    }

    /// `None`: execute the request, and `record` its outcome.
    pub(super) fn earlier(&mut self, id: &RequestId<'_>) -> Result<Option<Earlier>> {
        for key in self.record_keys(id) {
            let Some(record) = self.rows.get(key)? else { continue };
            if is_outdated(recorded_ms(&record)?, self.now_ms) {
                continue;
            }
            if record.get(FINGERPRINT_AT..OUTCOME_AT) != Some(id.fingerprint) {
                return Ok(Some(Earlier::Conflict));
            }
            return Ok(Some(Earlier::Duplicate(record.slice(OUTCOME_AT..))));
        }
        Ok(untimely(id.id, self.now_ms).then_some(Earlier::Untimely))
    }

    pub(super) fn record(&mut self, id: Option<&RequestId<'_>>, outcome: &Outcome) -> Result<()> {
        id.map_or(Ok(()), |id| self.record_encoded(id, &outcome.recorded()))
    }

    pub fn record_encoded(&mut self, id: &RequestId<'_>, outcome: &[u8]) -> Result<()> {
        if id.fingerprint.len() != FINGERPRINT_BYTES {
            return Err(Stop::Malformed("the fingerprint of a request"));
        }
        let now_ms = self.now_ms;
        let record = [&now_ms.to_be_bytes(), id.fingerprint, outcome].concat();
        if let Some((key, _)) = id.timed_key.as_ref().filter(|(_, latest_ms)| now_ms <= *latest_ms) {
            self.rows.put(key.clone(), record);
            return Ok(());
        }
        for _ in 0..SWEPT_PER_RECORD {
            self.sweep_one()?;
        }
        let tail = id_tail(&id.indexed_key);
        if let Some(before) = self.rows.get(&id.indexed_key)? {
            self.rows.delete(id_by_time_key(recorded_ms(&before)?, tail));
        }
        self.rows.put(id_by_time_key(now_ms, tail), Bytes::new());
        self.rows.put(id.indexed_key.clone(), record);
        self.indexed_ids.may_exist = Some(true);
        Ok(())
    }

    /// Remove the oldest indexed record, if it is outdated.
    fn sweep_one(&mut self) -> Result<()> {
        while let Some(key) = self.next_outdated()? {
            let (time_ms, tail) =
                split_id_by_time_key(&key).ok_or(Stop::Malformed("the key of a request id"))?;
            if !is_outdated(time_ms, self.now_ms) {
                break;
            }
            self.indexed_ids.passed += 1;
            // Otherwise the run has recorded the id again.
            if !self.rows.is_written(&key) {
                self.rows.delete(id_of_tail(tail));
                self.rows.delete(key.to_vec());
                break;
            }
        }
        Ok(())
    }

    fn next_outdated(&mut self) -> Result<Option<Bytes>> {
        let known = &mut self.indexed_ids;
        let is_full = known.outdated.len() == known.limit;
        if known.passed == known.outdated.len() && (is_full || known.read_for_ms < self.now_ms) {
            known.limit = known.limit.max(2 * known.passed + SWEPT_PER_RECORD);
            known.read_for_ms = self.now_ms.saturating_add(READAHEAD_MS);
            known.outdated = self.host.outdated_ids(known.read_for_ms, known.limit)?;
        }
        Ok(known.outdated.get(known.passed).cloned())
    }
}
