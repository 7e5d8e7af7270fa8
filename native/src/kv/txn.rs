//! Simple transactions: compares of single keys, then puts, adds and deletes of distinct keys that return no rows.
//! Most commits of the SDK's `transact` are simple. `apply` defines what they do.
//!
//! Invariant: a transaction that `txn_checks.py` refuses is not simple, except for the size of its values. Nor is one
//! that protobuf would serialise differently, so that its fingerprint is the same on every path to the log.

use super::entry::{blake2b, head};
use crate::limits::{
    KEY_BYTES_MAX, NUMBER_BYTES_MAX, SIMPLE_TXN_BYTES_MAX, SIMPLE_TXN_ITEMS_MAX, TTL_MS_MAX,
};
use crate::proto::{bytes_of, put_bytes, put_head, put_number, Fields};
use crate::schema::{add_step, compare, put_step, put_unless, relation, step, target, txn, txn_item};
use std::collections::HashMap;

#[derive(Default)]
struct Compare<'a> {
    key: &'a [u8],
    target: u64,
    relation: u64,
    value: &'a [u8],
    version: u64,
}

#[derive(Default)]
struct Step<'a> {
    kind: u64,
    key: &'a [u8],
    value: &'a [u8],
    ttl_ms: u64,
    unless_key: &'a [u8],
    /// Of an add, in zigzag encoding.
    addend: u64,
}

#[derive(Default)]
pub struct SimpleTxn<'a> {
    compares: Vec<Compare<'a>>,
    steps: Vec<Step<'a>>,
    /// All keys, each once. The first one decides the shard.
    pub keys: Vec<&'a [u8]>,
    uses: HashMap<&'a [u8], KeyUse>,
}

struct KeyUse {
    /// In `SimpleTxn::keys`.
    place: usize,
    /// The index of the step that writes the key.
    writer: Option<usize>,
}

impl<'a> SimpleTxn<'a> {
    /// Like `read_with_adds`, for a part of a transaction across shards, which may not add.
    pub fn read(message: &'a [u8]) -> Option<Self> {
        Self::read_with_adds(message).filter(|txn| txn.steps.iter().all(|step| step.kind != step::ADD))
    }

    /// `message`: a `flotta.txn.v1.Txn`.
    pub fn read_with_adds(message: &'a [u8]) -> Option<Self> {
        if message.len() > SIMPLE_TXN_BYTES_MAX {
            return None;
        }
        let items = Fields(message).take(SIMPLE_TXN_ITEMS_MAX + 1).count();
        if items > SIMPLE_TXN_ITEMS_MAX {
            return None;
        }
        let mut txn = SimpleTxn { uses: HashMap::with_capacity(items), ..SimpleTxn::default() };
        for field in Fields(message) {
            match field? {
                (txn::COMPARES, compare) => txn.add_compare(compare.bytes()?)?,
                (txn::SUCCESS, step) => txn.add_step(step.bytes()?)?,
                _ => return None,
            }
        }
        if txn.steps.is_empty() || !txn.puts_unless_keys_last() || txn.serialised(message.len()) != message {
            return None;
        }
        Some(txn)
    }

    fn add_compare(&mut self, message: &'a [u8]) -> Option<()> {
        let compare = Compare::read(message)?;
        self.add_key(compare.key)?;
        self.compares.push(compare);
        Some(())
    }

    fn add_step(&mut self, message: &'a [u8]) -> Option<()> {
        let step = Step::read(message)?;
        let index = self.steps.len();
        let key_use = self.add_key(step.key)?;
        if key_use.writer.is_some() {
            return None;
        }
        key_use.writer = Some(index);
        self.steps.push(step);
        Some(())
    }

    fn add_key(&mut self, key: &'a [u8]) -> Option<&mut KeyUse> {
        if key.is_empty() || key.len() > KEY_BYTES_MAX {
            return None;
        }
        let next_place = self.keys.len();
        let key_use = self.uses.entry(key).or_insert(KeyUse { place: next_place, writer: None });
        if key_use.place == next_place {
            self.keys.push(key);
        }
        Some(key_use)
    }

    fn writer_of(&self, key: &[u8]) -> Option<usize> {
        self.uses.get(key)?.writer
    }

    /// Then the stored row decides each `put_unless`, because no earlier step has changed it.
    fn puts_unless_keys_last(&self) -> bool {
        self.steps.iter().enumerate().filter(|(_, put)| put.kind == step::PUT_UNLESS).all(|(at, put)| {
            let writer = self.writer_of(put.unless_key);
            writer.is_some_and(|writer| writer >= at && self.steps[writer].kind == step::PUT_UNLESS)
        })
    }

    pub fn has_extended_puts(&self) -> bool {
        self.steps.iter().any(|step| is_extended_put(step.kind))
    }

    pub fn writes(&self, key: &[u8]) -> bool {
        self.writer_of(key).is_some()
    }

    pub fn longest_value(&self) -> usize {
        let bytes =
            |step: &Step<'_>| if step.kind == step::ADD { NUMBER_BYTES_MAX } else { step.value.len() };
        self.steps.iter().map(bytes).max().unwrap_or(0)
    }

    fn serialised(&self, capacity: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(capacity);
        let mut step_head = Vec::new();
        let mut part = Vec::new();
        for compare in &self.compares {
            part.clear();
            put_bytes(&mut part, compare::KEY, compare.key);
            put_number(&mut part, compare::TARGET, compare.target);
            put_number(&mut part, compare::RELATION, compare.relation);
            put_bytes(&mut part, compare::VALUE, compare.value);
            put_number(&mut part, compare::VERSION, compare.version);
            put_bytes(&mut out, txn::COMPARES, &part);
        }
        for step in &self.steps {
            part.clear();
            put_bytes(&mut part, txn_item::KEY, step.key);
            put_number(&mut part, add_step::NUMBER, step.addend);
            put_bytes(&mut part, put_step::VALUE, step.value);
            put_number(&mut part, put_step::TTL_MS, step.ttl_ms);
            put_bytes(&mut part, put_unless::UNLESS_KEY, step.unless_key);
            step_head.clear();
            put_head(&mut step_head, step.kind, part.len());
            put_head(&mut out, txn::SUCCESS, step_head.len() + part.len());
            out.extend_from_slice(&step_head);
            out.extend_from_slice(&part);
        }
        out
    }
}

impl<'a> Compare<'a> {
    fn read(message: &'a [u8]) -> Option<Self> {
        let mut compare = Compare::default();
        for field in Fields(message) {
            match field? {
                (compare::KEY, key) => compare.key = key.bytes()?,
                (compare::TARGET, target) => compare.target = target.number()?,
                (compare::RELATION, relation) => compare.relation = relation.number()?,
                (compare::VALUE, value) => compare.value = value.bytes()?,
                (compare::VERSION, version) => compare.version = version.number()?,
                _ => return None,
            }
        }
        matches!(
            (compare.target, compare.relation),
            (target::EXISTS, relation::EQUAL | relation::NOT_EQUAL)
                | (target::VALUE | target::VERSION, relation::EQUAL..=relation::LESS)
        )
        .then_some(compare)
    }
}

impl<'a> Step<'a> {
    fn read(message: &'a [u8]) -> Option<Self> {
        let first_field = Fields(message).next()?;
        let (kind, inner) = first_field?;
        let is_put = kind == step::PUT || is_extended_put(kind);
        if !is_put && !matches!(kind, step::DELETE | step::ADD) {
            return None;
        }
        let mut step = Step { kind, ..Step::default() };
        for field in Fields(inner.bytes()?) {
            match (kind, field?) {
                (_, (txn_item::KEY, key)) => step.key = key.bytes()?,
                (step::ADD, (add_step::NUMBER, number)) => step.addend = number.number()?,
                (step::PUT_UNLESS, (put_unless::UNLESS_KEY, key)) => step.unless_key = key.bytes()?,
                (_, (put_step::VALUE, value)) if is_put => step.value = value.bytes()?,
                (_, (put_step::TTL_MS, ttl_ms)) if is_put => {
                    step.ttl_ms = ttl_ms.number().filter(|ms| *ms <= TTL_MS_MAX)?
                }
                _ => return None,
            }
        }
        Some(step)
    }
}

fn is_extended_put(kind: u64) -> bool {
    matches!(kind, step::REWRITE | step::PUT_UNLESS)
}

/// Whether a serialised transaction needs `kv.txn@2`, `kv.prepare@4` or `kv.decide@4`.
pub fn has_extended_puts(message: &[u8]) -> bool {
    let steps = bytes_of(message, txn::SUCCESS).chain(bytes_of(message, txn::FAILURE));
    let mut fields = steps.filter_map(|step| Fields(step).next()?);
    fields.any(|(kind, _)| is_extended_put(kind))
}

/// The log entry of a transaction, as `txn_payload` makes it.
pub fn txn_entry(stamp_ms: u64, epoch: u64, key: &[u8], request_id: &[u8], txn: &[u8]) -> Vec<u8> {
    let name = if has_extended_puts(txn) { b"kv.txn@2" } else { b"kv.txn@1" };
    let mut entry = head(stamp_ms, name, 0, epoch, key.len() + request_id.len() + txn.len());
    entry.extend([key, request_id].iter().flat_map(|part| (part.len() as u16).to_be_bytes()));
    entry.extend_from_slice(key);
    if !request_id.is_empty() {
        let fields = [b"txn", key, request_id, txn].map(|field| ((field.len() as u64).to_be_bytes(), field));
        entry.extend_from_slice(request_id);
        entry.extend_from_slice(&blake2b(b"", fields.iter().flat_map(|(length, field)| [length, *field])));
    }
    entry.extend_from_slice(txn);
    entry
}
