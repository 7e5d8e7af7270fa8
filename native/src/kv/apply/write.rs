//! `kv.write`: a put or a delete of one key, if its conditions hold.
//!
//! The history rebuilds the rows of version 1 from its entries. An entry of version 2 may not show its row's expiry
//! time, so its change is noted like that of a transaction.

use super::draft::{Change, Row};
use super::locks::{lock_key, Footprint};
use super::request_ids::{Earlier, RequestId};
use super::{Answer, Outcome, Result, Run, Stop, RUN_BYTES_MAX};
use crate::kv::entry::Write;
use crate::kv::stored::{data_key, Head};

// `WriteKind`
const OK: u8 = 1;
const NOT_FOUND: u8 = 2;
const ALREADY_EXISTS: u8 = 3;
const VERSION_MISMATCH: u8 = 4;
const SHARD_MOVED: u8 = 5;
const DEDUP_CONFLICT: u8 = 6;
const DEDUP_UNTIMELY: u8 = 7;
const LOCKED: u8 = 8;
const VIOLATION: u8 = 9;
const EXPIRY_PASSED: u8 = 10;

/// Of a recorded outcome without a violation: kind, revision, version.
const RECORDED_BYTES: usize = 17;
const WRITES_AT_ONCE: usize = 64;
const MANY_IDS: usize = 4;

impl Run<'_> {
    /// Apply the writes at the start of `entries`.
    pub(super) fn apply_writes(&mut self, entries: &[&[u8]]) -> Result<()> {
        for chunk in entries.chunks(WRITES_AT_ONCE) {
            let writes: Vec<_> = chunk
                .iter()
                .map_while(|entry| Write::of(entry).filter(|write| !write.is_extended()))
                .collect();
            let ids =
                writes.iter().map(|write| self.request_id(write.key, write.request_id, write.fingerprint));
            let ids: Vec<_> = ids.collect::<Result<_>>()?;
            let mut keys: Vec<_> = writes.iter().map(|write| data_key(write.key)).collect();
            if self.ledger.has_open_parts() {
                keys.extend(writes.iter().map(|write| lock_key(write.key)));
            }
            if ids.iter().flatten().count() >= MANY_IDS {
                self.ask_for_indexed_ids()?;
            }
            self.prefetch(keys, ids.iter().flatten(), WRITES_AT_ONCE)?;
            for (write, id) in writes.iter().zip(&ids) {
                self.now_ms = self.now_ms.max(write.stamp_ms);
                self.created_ms.push(0);
                let outcome = self.write(write, id.as_ref())?;
                if outcome.kind != OK || outcome.is_duplicate {
                    self.answers.push((self.count, Answer::Outcome(outcome)));
                }
                self.count += 1;
            }
            if writes.len() < chunk.len() || self.rows.bytes > RUN_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn extended_write(&mut self, entry: &[u8]) -> Result<Outcome> {
        let write = Write::of(entry).ok_or(Stop::Malformed("a write"))?;
        let id = self.request_id(write.key, write.request_id, write.fingerprint)?;
        self.prefetch(self.stored_keys([write.key].into_iter()), &id, WRITES_AT_ONCE)?;
        self.write(&write, id.as_ref())
    }

    fn write(&mut self, write: &Write<'_>, id: Option<&RequestId<'_>>) -> Result<Outcome> {
        if !self.shard.admits(write.epoch, write.key) {
            return Ok(self.write_outcome(SHARD_MOVED, 0));
        }
        // A retry gets its first outcome even at a lock.
        match id.map(|id| self.earlier(id)).transpose()?.flatten() {
            Some(Earlier::Duplicate(recorded)) if is_of_write(&recorded) => {
                return Outcome::of_recorded(&recorded)
            }
            Some(Earlier::Duplicate(_) | Earlier::Conflict) => {
                return Ok(self.write_outcome(DEDUP_CONFLICT, 0))
            }
            Some(Earlier::Untimely) => return Ok(self.write_outcome(DEDUP_UNTIMELY, 0)),
            None => {}
        }
        if self.is_blocked(|| Footprint::of_keys([], [write.key]), self.now_ms)? {
            return Ok(self.write_outcome(LOCKED, 0));
        }
        let (outcome, change) = self.change_row(write)?;
        if write.is_extended() {
            self.store(Vec::from_iter(change), b"", id.map(|id| id.indexed_key.as_slice()).as_slice());
        } else if let Some(change) = change {
            self.created_ms[self.count] = change.row.as_ref().map_or(0, |row| row.head.create_ms);
            change.store(&mut self.rows);
        }
        self.record(id, &outcome)?;
        Ok(outcome)
    }

    /// The outcome, and the change to store.
    fn change_row(&mut self, write: &Write<'_>) -> Result<(Outcome, Option<Change>)> {
        let now_ms = self.now_ms;
        let mut change = Change::read(&mut self.rows, write.key)?;
        let live = change.before.filter(|head| !head.is_expired(now_ms));
        let version = live.map_or(0, |head| head.version);
        if write.delete && version == 0 {
            return Ok((self.write_outcome(NOT_FOUND, 0), None));
        }
        if write.if_not_exists && version != 0 {
            return Ok((self.write_outcome(ALREADY_EXISTS, version), None));
        }
        if write.if_version_equals != 0 && write.if_version_equals != version {
            return Ok((self.write_outcome(VERSION_MISMATCH, version), None));
        }
        change.row = None;
        if !write.delete {
            let expire_ms = match live {
                Some(head) if write.keeps_expiry => Some(head.expire_ms),
                _ => self.expiry_of(write.ttl_ms, write.expire_at_ms)?,
            };
            let Some(expire_ms) = expire_ms else { return Ok((self.write_outcome(EXPIRY_PASSED, 0), None)) };
            change.row = Some(Row::new(self.head_after(live, expire_ms), write.value));
        }
        Ok((self.write_outcome(OK, self.revision()), Some(change)))
    }

    /// The head of a row that the current entry writes. It keeps the creation time of the `live` row that it replaces.
    pub(super) fn head_after(&self, live: Option<Head>, expire_ms: u64) -> Head {
        let create_ms = live.map_or(self.now_ms, |head| head.create_ms);
        Head { version: self.revision(), create_ms, update_ms: self.now_ms, expire_ms }
    }

    /// 0 stands for no TTL, and for no expiry time.
    pub(super) fn expiry_after(&self, ttl_ms: u64) -> Result<u64> {
        match ttl_ms {
            0 => Ok(0),
            _ => self.now_ms.checked_add(ttl_ms).ok_or(Stop::Malformed("a TTL")),
        }
    }

    /// Like `expiry_after`, unless `expire_at_ms` is set. `None`: that time has passed.
    pub(super) fn expiry_of(&self, ttl_ms: u64, expire_at_ms: u64) -> Result<Option<u64>> {
        match expire_at_ms {
            0 => self.expiry_after(ttl_ms).map(Some),
            _ => Ok((expire_at_ms > self.now_ms).then_some(expire_at_ms)),
        }
    }

    fn write_outcome(&self, kind: u8, version: u64) -> Outcome {
        self.outcome(kind, version.to_be_bytes().to_vec())
    }
}

/// Any other outcome is a transaction's, whatever fingerprint another cluster has sent with it.
fn is_of_write(recorded: &[u8]) -> bool {
    recorded.len() == RECORDED_BYTES || (recorded.len() > RECORDED_BYTES && recorded[0] == VIOLATION)
}
