//! Checks a `flotta.txn.v1.Txn`. Gateways check each transaction, and so do storage nodes before they log it.

use super::fields::{canonical, read_canonical, Field};
use super::refusal::{Checked, Refusal, Rule, ENCODING};
use crate::kv::txn::version_of_step;
use crate::limits::{
    DIGEST_BYTES, EXPIRE_AT_MS_MAX, KEY_BYTES_MAX, NUMBER_BYTES_MAX, RANGES_MAX, SIMPLE_TXN_BYTES_MAX,
    SIMPLE_TXN_ITEMS_MAX, STEPS_MAX, TTL_MS_MAX,
};
use crate::proto::{bytes_in, from_zigzag, Fields};
use crate::schema::{
    add_step, bounded_add, compare, defaulted_step, delete_step, get_step, put_plain, put_step, put_unless,
    put_until, relation, restore_step, step, target, touch_step, touch_until, txn,
};
use std::collections::HashSet;

/// What a valid transaction may do.
#[derive(Debug, Default)]
pub struct CheckedTxn<'a> {
    /// Of each compare and step. The first one decides the shard, and is empty for a range from the first row.
    pub keys: Vec<&'a [u8]>,
    pub ranges: usize,
    pub writes: bool,
    /// Or rewrites existing ones.
    pub makes_rows: bool,
    pub returns_rows: bool,
    /// The oldest version of `kv.txn` that has all its steps.
    pub version: u8,
}

/// A compare or a step.
#[derive(Default)]
struct Item<'a> {
    /// Of a step; 0: a compare.
    kind: u64,
    key: &'a [u8],
    is_range: bool,
    returns_rows: bool,
    unless_key: &'a [u8],
    /// Whether a transaction across shards may have it.
    fits_part: bool,
}

pub fn check_txn(message: &[u8], value_bytes_max: usize) -> Checked<CheckedTxn<'_>> {
    check(message, value_bytes_max, false)
}

/// Like `check_txn`, for one table's or one shard's part of a transaction across shards.
pub fn check_part(message: &[u8], value_bytes_max: usize) -> Checked<CheckedTxn<'_>> {
    check(message, value_bytes_max, true)
}

/// A valid part that the router and the lanes take.
pub fn simple_part(message: &[u8], value_bytes_max: usize) -> Option<CheckedTxn<'_>> {
    let part = (message.len() <= SIMPLE_TXN_BYTES_MAX).then(|| check_part(message, value_bytes_max))?.ok()?;
    (part.is_simple() && part.keys.len() <= SIMPLE_TXN_ITEMS_MAX).then_some(part)
}

fn check(message: &[u8], value_bytes_max: usize, is_part: bool) -> Checked<CheckedTxn<'_>> {
    let has_answer = !bytes_in(message, txn::ANSWER).is_empty();
    Rule::BranchInPart
        .require("txn", !is_part || (!has_answer && bytes_in(message, txn::FAILURE).is_empty()))?;
    Rule::OnlyForFunctions.require("txn.answer", !has_answer)?;
    Rule::EmptyTxn.require("txn", !message.is_empty())?;
    Rule::TooManySteps.at_most("txn", Fields(message).count(), STEPS_MAX)?;
    let mut checked = CheckedTxn::default();
    let mut counts = [0; 3];
    let mut optional_puts = Vec::new();
    for field in canonical(message) {
        let (list, content) = field?;
        let content = content.bytes().ok_or(ENCODING)?;
        let (name, count, item) = match list {
            txn::COMPARES => ("txn.compares", &mut counts[0], read_compare(content)),
            txn::SUCCESS => ("txn.success", &mut counts[1], read_step(content, value_bytes_max)),
            txn::FAILURE => ("txn.failure", &mut counts[2], read_step(content, value_bytes_max)),
            _ => return Err(ENCODING),
        };
        let place = *count;
        *count += 1;
        let item = item.map_err(within(name, place))?;
        let rule = if list == txn::COMPARES { Rule::RangeInPart } else { Rule::StepInPart };
        rule.require("", !is_part || item.fits_part).map_err(within(name, place))?;
        if item.kind == step::PUT_UNLESS {
            optional_puts.push((name, place, item.key, item.unless_key));
        }
        checked.add(&item);
    }
    // A key that is also written needs no check of its own for locks, ownership or permissions.
    let written: HashSet<_> = optional_puts.iter().map(|(name, _, key, _)| (*name, *key)).collect();
    for (name, place, _, unless_key) in optional_puts {
        Rule::UnlessKey
            .require("unless_key", written.contains(&(name, unless_key)))
            .map_err(within(name, place))?;
    }
    Rule::TooManyRanges.at_most("txn", checked.ranges, RANGES_MAX)?;
    Ok(checked)
}

fn within(list: &'static str, place: usize) -> impl Fn(Refusal) -> Refusal {
    move |refusal| Refusal { item: Some((list, place)), ..refusal }
}

impl<'a> CheckedTxn<'a> {
    /// Whether a lane may take it. The replies to a lane's writes share one frame, so none may have rows.
    pub fn is_simple(&self) -> bool {
        self.writes && self.ranges == 0 && !self.returns_rows
    }

    fn add(&mut self, item: &Item<'a>) {
        self.keys.push(item.key);
        self.ranges += usize::from(item.is_range);
        self.writes |= !matches!(item.kind, 0 | step::GET);
        self.makes_rows |= !matches!(item.kind, 0 | step::GET | step::DELETE);
        self.returns_rows |= item.returns_rows;
        self.version = self.version.max(version_of_step(item.kind));
    }
}

/// Only a range may begin with the empty key, which stands for the first row.
fn read_keys<'a>(key: Field<'a>, range_end: Option<Field<'a>>) -> Checked<Item<'a>> {
    let key = key.bytes()?;
    let is_range = range_end.is_some_and(Field::is_present);
    let end = range_end.map_or(Ok(&[][..]), Field::bytes)?;
    // A range may begin just after the longest key, which takes one byte more.
    let bytes_max = KEY_BYTES_MAX + usize::from(is_range);
    Rule::Empty.require("key", is_range || !key.is_empty())?;
    Rule::TooLong.at_most("key", key.len(), bytes_max)?;
    Rule::TooLong.at_most("range_end", end.len(), bytes_max)?;
    Rule::ReversedRange.require("key", end.is_empty() || key <= end)?;
    Ok(Item { key, is_range, ..Item::default() })
}

fn read_compare(message: &[u8]) -> Checked<Item<'_>> {
    let numbers = [
        compare::KEY,
        compare::RANGE_END,
        compare::TARGET,
        compare::RELATION,
        compare::VALUE,
        compare::VERSION,
    ];
    let [key, range_end, target, relation, value, version] =
        read_canonical(message, numbers, &[compare::RANGE_END])?;
    let (target, relation, value_bytes) = (target.number()?, relation.number()?, value.bytes()?.len());
    let version = version.number()?;
    Rule::UnknownValue.at_most("target", target, target::ROWS)?;
    Rule::UnknownValue.at_most("relation", relation, relation::LESS)?;
    let has_order = matches!(target, target::VALUE | target::VERSION);
    Rule::UnorderedTarget.require_with(
        "relation",
        has_order || relation <= relation::NOT_EQUAL,
        target,
        0,
    )?;
    let is_digest = target == target::ROWS;
    // A caller who omits the target means more than EXISTS, so ignoring the operand would drop the condition.
    let takes_value = is_digest || target == target::VALUE;
    Rule::OtherTarget.require_with("value", takes_value || value_bytes == 0, target, 0)?;
    Rule::OtherTarget.require_with("version", target == target::VERSION || version == 0, target, 0)?;
    Rule::DigestSize.require_with(
        "value",
        !is_digest || value_bytes == DIGEST_BYTES,
        value_bytes,
        DIGEST_BYTES,
    )?;
    let item = read_keys(key, Some(range_end))?;
    Ok(Item { fits_part: is_digest || !item.is_range, ..item })
}

fn read_step(message: &[u8], value_bytes_max: usize) -> Checked<Item<'_>> {
    Rule::EmptyStep.require("", !message.is_empty())?;
    let mut fields = canonical(message);
    let (Some(first), None) = (fields.next(), fields.next()) else { return Err(ENCODING) };
    let (kind, content) = first?;
    let content = content.bytes().ok_or(ENCODING)?;
    let item = match kind {
        step::GET => read_get(content)?,
        step::PUT | step::REWRITE => {
            let numbers = [
                put_step::KEY,
                put_step::VALUE,
                put_step::TTL_MS,
                put_plain::PREVIOUS,
                defaulted_step::DEFAULT_TTL,
            ];
            let [key, value, ttl_ms, previous, default_ttl] = read_canonical(content, numbers, &[])?;
            default_ttl.flag()?;
            let item = read_row(key, value, value_bytes_max)?;
            check_ttl(ttl_ms)?;
            with_previous(item, previous)?
        }
        step::PUT_UNTIL => {
            let numbers = [put_until::KEY, put_until::VALUE, put_until::EXPIRE_AT_MS, put_until::PREVIOUS];
            let [key, value, expire_at_ms, previous] = read_canonical(content, numbers, &[])?;
            let item = read_row(key, value, value_bytes_max)?;
            check_expiry_time(expire_at_ms)?;
            with_previous(item, previous)?
        }
        step::PUT_UNLESS => {
            let (item, unless_key) = read_put(content, put_unless::UNLESS_KEY, value_bytes_max)?;
            Item { unless_key: unless_key.bytes()?, fits_part: true, ..item }
        }
        step::RESTORE => {
            let (item, create_ms) = read_put(content, restore_step::CREATE_TIME_MS, value_bytes_max)?;
            Rule::Zero.require("create_time_ms", create_ms.number()? != 0)?;
            item
        }
        step::DELETE => {
            let numbers = [delete_step::KEY, delete_step::RANGE_END, delete_step::PREVIOUS];
            let [key, range_end, previous] = read_canonical(content, numbers, &[delete_step::RANGE_END])?;
            let fits_part = !range_end.is_present() && !previous.is_present();
            Item { returns_rows: previous.flag()?, fits_part, ..read_keys(key, Some(range_end))? }
        }
        step::ADD => {
            let numbers = [add_step::KEY, add_step::NUMBER, defaulted_step::DEFAULT_TTL];
            let [key, number, default_ttl] = read_canonical(content, numbers, &[])?;
            default_ttl.flag()?;
            read_add(key, number, value_bytes_max)?
        }
        step::BOUNDED_ADD => read_bounded_add(content, value_bytes_max)?,
        step::TOUCH => {
            let [key, ttl_ms] = read_canonical(content, [touch_step::KEY, touch_step::TTL_MS], &[])?;
            let item = read_keys(key, None)?;
            check_ttl(ttl_ms)?;
            item
        }
        step::TOUCH_UNTIL => {
            let [key, expire_at_ms] =
                read_canonical(content, [touch_until::KEY, touch_until::EXPIRE_AT_MS], &[])?;
            let item = read_keys(key, None)?;
            check_expiry_time(expire_at_ms)?;
            item
        }
        _ => return Err(ENCODING),
    };
    Ok(Item { kind, ..item })
}

/// A put with a key, a value, a TTL, and a fourth field with the number `last`.
fn read_put(message: &[u8], last: u64, value_bytes_max: usize) -> Checked<(Item<'_>, Field<'_>)> {
    let numbers = [put_step::KEY, put_step::VALUE, put_step::TTL_MS, last];
    let [key, value, ttl_ms, last] = read_canonical(message, numbers, &[])?;
    let item = read_row(key, value, value_bytes_max)?;
    check_ttl(ttl_ms)?;
    Ok((item, last))
}

fn read_row<'a>(key: Field<'a>, value: Field<'a>, value_bytes_max: usize) -> Checked<Item<'a>> {
    let item = read_keys(key, None)?;
    Rule::ValueTooLarge.at_most("value", value.bytes()?.len(), value_bytes_max)?;
    Ok(item)
}

fn with_previous<'a>(put: Item<'a>, previous: Field<'a>) -> Checked<Item<'a>> {
    Ok(Item { returns_rows: previous.flag()?, fits_part: !previous.is_present(), ..put })
}

fn check_ttl(ttl_ms: Field<'_>) -> Checked {
    Rule::NumberTooLarge.at_most("ttl_ms", ttl_ms.number()?, TTL_MS_MAX)
}

fn check_expiry_time(expire_at_ms: Field<'_>) -> Checked {
    Rule::Zero.require("expire_at_ms", expire_at_ms.is_present())?;
    Rule::NumberTooLarge.at_most("expire_at_ms", expire_at_ms.number()?, EXPIRE_AT_MS_MAX)
}

fn read_add<'a>(key: Field<'a>, number: Field<'a>, value_bytes_max: usize) -> Checked<Item<'a>> {
    let item = read_keys(key, None)?;
    number.number()?;
    Rule::SumTooLarge.at_most("value", NUMBER_BYTES_MAX, value_bytes_max)?;
    Ok(item)
}

fn read_bounded_add(message: &[u8], value_bytes_max: usize) -> Checked<Item<'_>> {
    let numbers = [
        add_step::KEY,
        add_step::NUMBER,
        bounded_add::TTL_MS,
        bounded_add::MIN,
        bounded_add::MAX,
        bounded_add::EXPIRE_AT_MS,
        defaulted_step::DEFAULT_TTL,
    ];
    let [key, number, ttl_ms, min, max, expire_at_ms, default_ttl] =
        read_canonical(message, numbers, &[bounded_add::MIN, bounded_add::MAX])?;
    let item = read_add(key, number, value_bytes_max)?;
    check_ttl(ttl_ms)?;
    default_ttl.flag()?;
    if expire_at_ms.is_present() {
        Rule::ExclusiveExpiries.require("expire_at_ms", !ttl_ms.is_present())?;
        check_expiry_time(expire_at_ms)?;
    }
    let is_ordered = from_zigzag(min.number()?) <= from_zigzag(max.number()?);
    Rule::ReversedBounds.require("min", is_ordered || !min.is_present() || !max.is_present())?;
    Ok(Item { fits_part: true, ..item })
}

fn read_get(message: &[u8]) -> Checked<Item<'_>> {
    let numbers = [
        get_step::KEY,
        get_step::RANGE_END,
        get_step::LIMIT,
        get_step::BYTES_MAX,
        get_step::REVERSE,
        get_step::KEYS_ONLY,
        get_step::COUNT_ONLY,
    ];
    let [key, range_end, limit, bytes_max, flags @ ..] =
        read_canonical(message, numbers, &[get_step::RANGE_END])?;
    limit.narrow(u32::MAX)?;
    bytes_max.narrow(u32::MAX)?;
    for flag in flags {
        flag.flag()?;
    }
    Ok(Item { returns_rows: true, ..read_keys(key, Some(range_end))? })
}
