//! `kv.txn`: compares, and then one of two lists of steps. All changes happen at one revision, or none does.
//! Version 2 adds the steps `rewrite` and `put_unless`, and version 3 `restore`, `bounded_add`, `put_until` and
//! `touch_until`.

use super::locks::{lock_key, Footprint};
use super::request_ids::{Earlier, RequestId};
use super::steps::{Done, Steps};
use super::{KeyRange, Outcome, Result, Run, Stop};
use crate::kv::entry::number;
use crate::kv::stored::data_key;
use crate::limits::{ANSWER_BYTES_MAX, FINGERPRINT_BYTES, KEPT_ANSWER_BYTES_MAX, READ_AT_ONCE};
use crate::proto::{Fields, Value};
use crate::schema::{ranged_item, step, txn, txn_item};

// `TxnKind`
pub const DONE: u8 = 1;
pub const SHARD_MOVED: u8 = 2;
const DEDUP_CONFLICT: u8 = 3;
const DEDUP_UNTIMELY: u8 = 4;
pub const REFUSED: u8 = 5;
const SPREAD: u8 = 6;
pub const LOCKED: u8 = 7;

/// The arguments: flags, epoch, length of the key, length of the request id, key, request id, fingerprint (only with a
/// request id), transaction.
const EPOCH_AT: usize = 1;
const KEY_BYTES_AT: usize = 9;
const KEY_AT: usize = 13;
/// The flag of calls that earlier releases logged. If the compares fail, the leader runs the function again.
const AGAIN: u8 = 1;

/// The `kind` of an `Item` that is no step.
const COMPARE: u64 = 0;
const MALFORMED: Stop = Stop::Malformed("a transaction");

/// A compare or a step.
pub struct Item<'a> {
    /// The field of a `Step`.
    pub kind: u64,
    pub key: &'a [u8],
    pub range_end: Option<&'a [u8]>,
    pub message: &'a [u8],
}

impl<'a> Item<'a> {
    fn read(kind: u64, message: &'a [u8]) -> Option<Self> {
        let mut item = Item { kind, key: b"", range_end: None, message };
        for field in Fields(message) {
            match (kind, field?) {
                (_, (txn_item::KEY, key)) => item.key = key.bytes()?,
                (COMPARE | step::GET | step::DELETE, (ranged_item::RANGE_END, end)) => {
                    item.range_end = Some(end.bytes()?);
                }
                _ => {}
            }
        }
        Some(item)
    }

    fn of_step(step: Value<'a>) -> Option<Self> {
        let (kind, message) = Fields(step.bytes()?).last()??;
        Item::read(kind, message.bytes()?)
    }

    pub fn range(&self) -> Option<KeyRange<'a>> {
        self.range_end.map(|end| (self.key, end))
    }

    pub fn is_read(&self) -> bool {
        matches!(self.kind, COMPARE | step::GET)
    }
}

/// A `flotta.txn.v1.Txn`.
#[derive(Default)]
pub struct Txn<'a> {
    pub compares: Vec<Item<'a>>,
    pub success: Vec<Item<'a>>,
    pub failure: Vec<Item<'a>>,
    pub answer: &'a [u8],
}

impl<'a> Txn<'a> {
    pub fn read(message: &'a [u8]) -> Result<Self> {
        Self::parse(message).ok_or(MALFORMED)
    }

    fn parse(message: &'a [u8]) -> Option<Self> {
        let mut parsed = Txn::default();
        for field in Fields(message) {
            match field? {
                (txn::COMPARES, compare) => parsed.compares.push(Item::read(COMPARE, compare.bytes()?)?),
                (txn::SUCCESS, step) => parsed.success.push(Item::of_step(step)?),
                (txn::FAILURE, step) => parsed.failure.push(Item::of_step(step)?),
                (txn::ANSWER, answer) => parsed.answer = answer.bytes()?,
                _ => {}
            }
        }
        Some(parsed)
    }

    /// With the steps of both branches.
    pub fn items(&self) -> impl Iterator<Item = &Item<'a>> {
        self.compares.iter().chain(&self.success).chain(&self.failure)
    }

    /// The keys of single rows.
    pub fn keys(&self) -> impl Iterator<Item = &'a [u8]> + '_ {
        self.items().filter(|item| item.range_end.is_none()).map(|item| item.key)
    }
}

/// The key that routed a logged transaction, and its request id.
pub fn key_and_id(args: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = |at: usize| Some(usize::from(u16::from_be_bytes([*args.get(at)?, *args.get(at + 1)?])));
    let (key, rest) = args.get(KEY_AT..)?.split_at_checked(length(KEY_BYTES_AT)?)?;
    Some((key, rest.get(..length(KEY_BYTES_AT + 2)?)?))
}

impl Run<'_> {
    pub(super) fn txn(&mut self, args: &[u8]) -> Result<Outcome> {
        let (key, request_id) = key_and_id(args).ok_or(MALFORMED)?;
        let fingerprint_bytes = if request_id.is_empty() { 0 } else { FINGERPRINT_BYTES };
        let rest = &args[KEY_AT + key.len() + request_id.len()..];
        let (fingerprint, message) = rest.split_at_checked(fingerprint_bytes).ok_or(MALFORMED)?;
        let txn = Txn::read(message)?;
        if !self.shard.admits(number(args, EPOCH_AT), key) {
            return Ok(self.outcome(SHARD_MOVED, Vec::new()));
        }
        let id = self.request_id(key, request_id, fingerprint)?;
        self.prefetch(self.stored_keys(txn.keys()), &id, READ_AT_ONCE)?;
        // First, because the transaction may have been done while the shard still owned all of its keys.
        if let Some(earlier) = self.earlier_outcome(id.as_ref())? {
            return Ok(earlier);
        }
        if !self.owns_all(&txn)? {
            return Ok(self.outcome(SPREAD, Vec::new()));
        }
        if self.is_blocked(|| Footprint::of(&txn), self.now_ms)? {
            return Ok(self.outcome(LOCKED, Vec::new()));
        }
        let answer_bytes_max = if id.is_some() { KEPT_ANSWER_BYTES_MAX } else { ANSWER_BYTES_MAX };
        let Done { outcome, succeeded, changes, passing_expiries } =
            Steps::run(self, &txn, answer_bytes_max, false)?;
        let id = id.filter(|_| succeeded || args[0] & AGAIN == 0);
        for key in passing_expiries {
            self.rows.delete(key);
        }
        self.store(changes, b"", id.as_ref().map(|id| id.indexed_key.as_slice()).as_slice());
        self.record(id.as_ref(), &outcome)?;
        Ok(outcome)
    }

    /// The outcome of a transaction that is not logged, because it only reads.
    pub fn read_txn(&mut self, message: &[u8]) -> Result<Outcome> {
        let txn = Txn::read(message)?;
        if !self.owns_all(&txn)? {
            return Ok(self.outcome(SPREAD, Vec::new()));
        }
        let done = Steps::run(self, &txn, ANSWER_BYTES_MAX, false)?;
        Ok(done.outcome)
    }

    /// The outcome of a request that is not executed, because its id is known or untimely.
    pub fn earlier_outcome(&mut self, id: Option<&RequestId<'_>>) -> Result<Option<Outcome>> {
        let Some(id) = id else { return Ok(None) };
        match self.earlier(id)? {
            Some(Earlier::Duplicate(recorded)) => Outcome::of_recorded(&recorded).map(Some),
            Some(Earlier::Conflict) => Ok(Some(self.outcome(DEDUP_CONFLICT, Vec::new()))),
            Some(Earlier::Untimely) => Ok(Some(self.outcome(DEDUP_UNTIMELY, Vec::new()))),
            None => Ok(None),
        }
    }

    /// The stored keys that an entry needs for these users' keys.
    pub(super) fn stored_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
        let mut stored = Vec::new();
        for key in keys {
            stored.push(data_key(key));
            if self.ledger.has_open_parts() {
                stored.push(lock_key(key));
            }
        }
        stored
    }

    pub(super) fn owns_all(&self, txn: &Txn<'_>) -> Result<bool> {
        let ranges: Vec<_> = txn.items().filter_map(Item::range).collect();
        Ok(txn.keys().all(|key| self.shard.owns(key))
            && (ranges.is_empty() || self.host.owns_ranges(&ranges)?))
    }
}
