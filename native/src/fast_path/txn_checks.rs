//! Checks a transaction for one shard, as `flotta_cluster/requests/txn_checks.py` does.
//!
//! Invariant: a transaction that Python refuses is `None`, and Python reports the error.

use super::canonical::{self, Field};
use crate::limits::{DIGEST_BYTES, KEY_BYTES_MAX, NUMBER_BYTES_MAX, RANGES_MAX, STEPS_MAX, TTL_MS_MAX};
use crate::schema::{
    add_step, compare, delete_step, get_step, put_plain, put_unless, relation, step, target, touch_step, txn,
};
use std::collections::HashSet;

#[derive(Debug, PartialEq, Eq)]
pub struct CheckedTxn<'a> {
    /// Decides the shard. It is empty for a range from the first row.
    pub first_key: &'a [u8],
    pub writes: bool,
}

/// A compare or a step.
#[derive(Default)]
struct Item<'a> {
    key: &'a [u8],
    range_end: Option<&'a [u8]>,
    writes: bool,
    /// The most that it stores.
    value_bytes: usize,
    unless_key: Option<&'a [u8]>,
}

/// `message`: a `flotta.txn.v1.Txn`.
pub fn check_txn(message: &[u8], value_bytes_max: usize) -> Option<CheckedTxn<'_>> {
    let mut checked = None;
    let mut previous_list = 0;
    let mut ranges = 0;
    let mut optional_puts = HashSet::new();
    let mut unless_keys = HashSet::new();
    for (place, field) in canonical::fields(message).enumerate() {
        let (list, content) = field?;
        let item = match list {
            txn::COMPARES => read_compare(content.bytes()?)?,
            txn::SUCCESS | txn::FAILURE => read_step(content.bytes()?)?,
            _ => return None,
        };
        ranges += usize::from(item.range_end.is_some());
        let fits = place < STEPS_MAX && ranges <= RANGES_MAX && item.value_bytes <= value_bytes_max;
        if list < previous_list || !fits || !item.has_valid_keys() {
            return None;
        }
        previous_list = list;
        if let Some(unless_key) = item.unless_key {
            optional_puts.insert((list, item.key));
            unless_keys.insert((list, unless_key));
        }
        checked.get_or_insert(CheckedTxn { first_key: item.key, writes: false }).writes |= item.writes;
    }
    checked.filter(|_| unless_keys.is_subset(&optional_puts))
}

impl Item<'_> {
    fn has_valid_keys(&self) -> bool {
        let Some(end) = self.range_end else { return (1..=KEY_BYTES_MAX).contains(&self.key.len()) };
        // A range may begin just after the longest key, which takes one byte more.
        self.key.len().max(end.len()) <= KEY_BYTES_MAX + 1 && (end.is_empty() || self.key <= end)
    }
}

fn read_compare(message: &[u8]) -> Option<Item<'_>> {
    let numbers = [
        compare::KEY,
        compare::RANGE_END,
        compare::TARGET,
        compare::RELATION,
        compare::VALUE,
        compare::VERSION,
    ];
    let [key, range_end, target, relation, value, version] = canonical::read(message, numbers)?;
    let value = value.bytes()?;
    let last_relation = match target.number(u64::MAX)? {
        target::VALUE | target::VERSION => relation::LESS,
        target::EXISTS => relation::NOT_EQUAL,
        target::ROWS if value.len() == DIGEST_BYTES => relation::NOT_EQUAL,
        _ => return None,
    };
    relation.number(last_relation)?;
    version.number(u64::MAX)?;
    Some(Item { key: key.bytes()?, range_end: range_end.optional()?, ..Item::default() })
}

fn read_step(message: &[u8]) -> Option<Item<'_>> {
    let mut fields = canonical::fields(message);
    let (kind, content) = fields.next().flatten()?;
    if fields.next().is_some() {
        return None;
    }
    let content = content.bytes()?;
    match kind {
        step::GET => read_get(content),
        step::PUT | step::REWRITE => {
            let numbers = [put_plain::KEY, put_plain::VALUE, put_plain::TTL_MS, put_plain::PREVIOUS];
            let [key, value, ttl_ms, previous] = canonical::read(content, numbers)?;
            ttl_ms.number(TTL_MS_MAX)?;
            previous.number(1)?;
            write_of(key, value.bytes()?.len())
        }
        step::PUT_UNLESS => {
            let numbers = [put_unless::KEY, put_unless::VALUE, put_unless::TTL_MS, put_unless::UNLESS_KEY];
            let [key, value, ttl_ms, unless_key] = canonical::read(content, numbers)?;
            ttl_ms.number(TTL_MS_MAX)?;
            Some(Item { unless_key: Some(unless_key.bytes()?), ..write_of(key, value.bytes()?.len())? })
        }
        step::DELETE => {
            let numbers = [delete_step::KEY, delete_step::RANGE_END, delete_step::PREVIOUS];
            let [key, range_end, previous] = canonical::read(content, numbers)?;
            previous.number(1)?;
            Some(Item { range_end: range_end.optional()?, ..write_of(key, 0)? })
        }
        step::ADD => {
            let [key, number] = canonical::read(content, [add_step::KEY, add_step::NUMBER])?;
            number.number(u64::MAX)?;
            write_of(key, NUMBER_BYTES_MAX)
        }
        step::TOUCH => {
            let [key, ttl_ms] = canonical::read(content, [touch_step::KEY, touch_step::TTL_MS])?;
            ttl_ms.number(TTL_MS_MAX)?;
            write_of(key, 0)
        }
        _ => None,
    }
}

fn read_get(message: &[u8]) -> Option<Item<'_>> {
    let numbers = [
        get_step::KEY,
        get_step::RANGE_END,
        get_step::LIMIT,
        get_step::BYTES_MAX,
        get_step::REVERSE,
        get_step::KEYS_ONLY,
        get_step::COUNT_ONLY,
    ];
    let [key, range_end, limit, bytes_max, flags @ ..] = canonical::read(message, numbers)?;
    limit.number(u32::MAX.into())?;
    bytes_max.number(u32::MAX.into())?;
    for flag in flags {
        flag.number(1)?;
    }
    Some(Item { key: key.bytes()?, range_end: range_end.optional()?, ..Item::default() })
}

fn write_of(key: Field<'_>, value_bytes: usize) -> Option<Item<'_>> {
    Some(Item { key: key.bytes()?, writes: true, value_bytes, ..Item::default() })
}
