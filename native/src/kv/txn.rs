//! Simple transactions: compares of single keys, then puts, adds and deletes of distinct keys that return no rows.
//! Most commits of the SDK's `transact` are simple. `txn_steps.py` defines what they do.
//!
//! Invariant: a transaction that `txn_checks.py` refuses is not simple, except for the size of its values. Nor is one
//! that protobuf would serialise differently, so that its fingerprint is the same on every path to the log.

use super::entry::{blake2b, head, number};
use super::stored::{data_key, expiry_key, Head, ROW_HEAD};
use crate::limits::{
    FINGERPRINT_BYTES, KEY_BYTES_MAX, NUMBER_BYTES_MAX, NUMBER_MAX, SIMPLE_TXN_BYTES_MAX,
    SIMPLE_TXN_ITEMS_MAX, SIMPLE_TXN_READ_BYTES_MAX, TTL_MS_MAX,
};
use crate::proto::{bytes_of, put_bytes, put_head, put_message, put_number, Fields, Value};
use crate::schema::{
    add_step, commit_response, compare, put_step, put_unless, relation, step, step_result, target, txn,
    txn_item,
};
use std::collections::HashMap;

#[derive(Default)]
struct Compare<'a> {
    key: &'a [u8],
    /// Of `key`, in `SimpleTxn::keys`.
    place: usize,
    target: u64,
    relation: u64,
    value: &'a [u8],
    version: u64,
}

#[derive(Default)]
struct Step<'a> {
    kind: u64,
    key: &'a [u8],
    /// Of `key`, in `SimpleTxn::keys`.
    place: usize,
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

/// A stored key and its new row. `None`: it is deleted.
pub type Written = (Vec<u8>, Option<Vec<u8>>);

#[derive(Default)]
pub struct Done {
    /// A part of a `flotta.txn.v1.CommitResponse`. Empty: a compare did not hold.
    pub response: Vec<u8>,
    pub rows: Vec<Written>,
    /// Changes of the expiry index, in order.
    pub index: Vec<Written>,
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
        let mut compare = Compare::read(message)?;
        compare.place = self.add_key(compare.key)?.place;
        self.compares.push(compare);
        Some(())
    }

    fn add_step(&mut self, message: &'a [u8]) -> Option<()> {
        let mut step = Step::read(message)?;
        let index = self.steps.len();
        let key_use = self.add_key(step.key)?;
        if key_use.writer.is_some() {
            return None;
        }
        key_use.writer = Some(index);
        step.place = key_use.place;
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

    /// `rows`: the stored rows of `keys`. `None`: Python has to decide, because a row has an unknown format, an add
    /// fails, or the rows are so long that the transaction may exceed its `READ_BYTES_MAX`.
    pub fn run(&self, rows: &[Option<&[u8]>], revision: u64, now_ms: u64) -> Option<Done> {
        let read_bytes: usize = rows.iter().flatten().map(|row| row.len()).sum();
        if read_bytes > SIMPLE_TXN_READ_BYTES_MAX {
            return None;
        }
        if rows.len() != self.keys.len() || !rows.iter().flatten().all(|row| Head::of(row).is_some()) {
            return None;
        }
        let stored = |place: usize| {
            let row = rows[place]?;
            Some((Head::of(row)?, &row[ROW_HEAD..]))
        };
        let living = |place| stored(place).filter(|(head, _)| !head.is_expired(now_ms));
        let mut done = Done::default();
        if !self.compares.iter().all(|compare| compare.holds(living(compare.place))) {
            return Some(done);
        }
        put_number(&mut done.response, commit_response::SUCCEEDED, 1);
        for Step { kind, key, place, value, ttl_ms, unless_key, addend } in &self.steps {
            let before = living(*place);
            let is_skipped = match *kind {
                step::DELETE => before.is_none(),
                step::PUT_UNLESS => living(self.uses.get(unless_key)?.place).is_some(),
                _ => false,
            };
            let is_counted = matches!(*kind, step::DELETE | step::PUT_UNLESS) && !is_skipped;
            let count = Value::Number(u64::from(is_counted));
            let sum = match *kind {
                step::ADD => Some(sum_of(before.map_or(b"0", |(_, text)| text), *addend)?),
                _ => None,
            };
            let number = Value::Number(sum.map_or(0, zigzag));
            let result = [(step_result::COUNT, count), (step_result::NUMBER, number)];
            put_message(&mut done.response, commit_response::RESULTS, result);
            if is_skipped {
                continue;
            }
            if let Some((head, _)) = stored(*place).filter(|(head, _)| head.expire_ms != 0) {
                done.index.push((expiry_key(head.expire_ms, key), None));
            }
            let expire_ms = match before {
                Some((head, _)) if matches!(*kind, step::REWRITE | step::ADD) => head.expire_ms,
                _ if *ttl_ms == 0 => 0,
                _ => now_ms.checked_add(*ttl_ms)?,
            };
            if expire_ms != 0 {
                done.index.push((expiry_key(expire_ms, key), Some(Vec::new())));
            }
            let create_ms = before.map_or(now_ms, |(head, _)| head.create_ms);
            let head = Head { version: revision, create_ms, update_ms: now_ms, expire_ms };
            let digits = sum.map(|sum| sum.to_string());
            let value = digits.as_ref().map_or(*value, String::as_bytes);
            done.rows.push((data_key(key), (*kind != step::DELETE).then(|| head.row(value))));
        }
        if !done.rows.is_empty() {
            put_number(&mut done.response, commit_response::VERSION, revision);
        }
        Some(done)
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

    fn holds(&self, row: Option<(Head, &[u8])>) -> bool {
        let order = match (self.target, row) {
            (target::EXISTS, _) => row.is_some().cmp(&true),
            (target::VERSION, _) => row.map_or(0, |(head, _)| head.version).cmp(&self.version),
            (_, Some((_, value))) => value.cmp(self.value),
            (_, None) => return false,
        };
        match self.relation {
            relation::EQUAL => order.is_eq(),
            relation::NOT_EQUAL => order.is_ne(),
            relation::GREATER => order.is_gt(),
            relation::LESS => order.is_lt(),
            _ => unreachable!("`read` accepts no other relation"),
        }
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

/// `None`: the text is not a whole number of at most 19 digits, or the sum is out of range.
fn sum_of(text: &[u8], addend: u64) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    if digits.len() >= NUMBER_BYTES_MAX || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let stored: i128 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let addend = (addend >> 1) as i64 ^ -((addend & 1) as i64);
    let sum = i64::try_from(stored + i128::from(addend)).ok()?;
    (-NUMBER_MAX..=NUMBER_MAX).contains(&sum).then_some(sum)
}

/// A number as protobuf encodes a `sint64`.
fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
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

/// The arguments of `kv.txn`: flags, epoch, length of the key, length of the request id, key, request id, fingerprint
/// (only with a request id), transaction.
const FLAGS_AT: usize = 0;
const EPOCH_AT: usize = 1;
const KEY_BYTES_AT: usize = 9;
const KEY_AT: usize = 13;

/// The key that routed a logged transaction, and its request id.
pub fn key_and_id(args: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = |at: usize| Some(usize::from(u16::from_be_bytes([*args.get(at)?, *args.get(at + 1)?])));
    let (key, rest) = args.get(KEY_AT..)?.split_at_checked(length(KEY_BYTES_AT)?)?;
    Some((key, rest.get(..length(KEY_BYTES_AT + 2)?)?))
}

/// The arguments of a `kv.txn` without flags, whose transaction is simple.
pub struct LoggedTxn<'a> {
    pub epoch: u64,
    pub key: &'a [u8],
    pub request_id: &'a [u8],
    pub fingerprint: &'a [u8],
    pub txn: SimpleTxn<'a>,
}

impl<'a> LoggedTxn<'a> {
    pub fn read(args: &'a [u8]) -> Option<Self> {
        let (key, request_id) = key_and_id(args)?;
        if args[FLAGS_AT] != 0 {
            return None;
        }
        let rest = &args[KEY_AT + key.len() + request_id.len()..];
        let fingerprint_bytes = if request_id.is_empty() { 0 } else { FINGERPRINT_BYTES };
        let (fingerprint, txn) = rest.split_at_checked(fingerprint_bytes)?;
        let epoch = number(args, EPOCH_AT);
        Some(LoggedTxn { epoch, key, request_id, fingerprint, txn: SimpleTxn::read_with_adds(txn)? })
    }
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
