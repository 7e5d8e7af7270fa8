//! Replaces the flag `default_ttl` of a checked transaction's steps by the default TTL of its table.
//!
//! Invariants:
//! - The log never has the flag, so a step means the same on every replica, whichever map or release it has.
//! - A fingerprint is that of the transaction with a default of 0, which is also how releases up to 0.10.0 read it. So
//!   a retry is recognised after the default has changed, and through any gateway.

use crate::proto::{append, bytes_field_len, bytes_in, number_field_len, number_in, put_head, put_number};
use crate::proto::{Fields, Value};
use crate::schema::{bounded_add, defaulted_step, put_step, step, txn};
use std::borrow::Cow;

/// The flag as it is encoded. It has the highest number in a step, so it comes last.
const FLAG: [u8; 2] = [(defaulted_step::DEFAULT_TTL << 3) as u8, 1];

/// `ttl_ms` 0: the table has no default.
pub fn resolve_txn(message: &[u8], ttl_ms: u64) -> Cow<'_, [u8]> {
    if !encoded_fields(message).any(|(list, value, _)| flagged_step(list, value).is_some()) {
        return Cow::Borrowed(message);
    }
    let mut out = Vec::with_capacity(message.len());
    for (list, value, encoded) in encoded_fields(message) {
        match flagged_step(list, value) {
            Some((kind, fields)) => put_resolved_step(&mut out, list, kind, fields, ttl_ms),
            None => append(&mut out, encoded),
        }
    }
    Cow::Owned(out)
}

/// Like `resolve_txn`, for a message that has a transaction in this field.
pub fn resolve_within(message: &[u8], field: u64, ttl_ms: u64) -> Cow<'_, [u8]> {
    let Cow::Owned(resolved) = resolve_txn(bytes_in(message, field), ttl_ms) else {
        return Cow::Borrowed(message);
    };
    let mut out = Vec::with_capacity(message.len());
    for (number, _, encoded) in encoded_fields(message) {
        if number == field {
            put_head(&mut out, field, resolved.len());
            append(&mut out, &resolved);
        } else {
            append(&mut out, encoded);
        }
    }
    Cow::Owned(out)
}

/// The kind of a step that has the flag, and its other fields.
fn flagged_step(list: u64, value: Value<'_>) -> Option<(u64, &[u8])> {
    let step =
        value.bytes().filter(|step| matches!(list, txn::SUCCESS | txn::FAILURE) && step.ends_with(&FLAG))?;
    let (kind, fields) = Fields(step).next()??;
    let fields = fields.bytes()?;
    // A value may end with the same bytes.
    fields
        .strip_suffix(&FLAG)
        .filter(|_| number_in(fields, defaulted_step::DEFAULT_TTL) != 0)
        .map(|rest| (kind, rest))
}

/// An expiry of the step's own wins. A plain add has no TTL, so it becomes a bounded one without bounds.
fn put_resolved_step(out: &mut Vec<u8>, list: u64, kind: u64, fields: &[u8], default_ms: u64) {
    let has_expiry =
        number_in(fields, put_step::TTL_MS) != 0 || number_in(fields, bounded_add::EXPIRE_AT_MS) != 0;
    let ttl_ms = if has_expiry { 0 } else { default_ms };
    let kind = if kind == step::ADD && ttl_ms != 0 { step::BOUNDED_ADD } else { kind };
    let earlier = encoded_fields(fields).take_while(|(number, ..)| *number < put_step::TTL_MS);
    let (before, after) = fields.split_at(earlier.map(|(.., encoded)| encoded.len()).sum());
    let length = fields.len() + number_field_len(put_step::TTL_MS, ttl_ms);
    put_head(out, list, bytes_field_len(kind, length));
    put_head(out, kind, length);
    append(out, before);
    put_number(out, put_step::TTL_MS, ttl_ms);
    append(out, after);
}

/// Each field's number and value, and its whole encoding.
fn encoded_fields(message: &[u8]) -> impl Iterator<Item = (u64, Value<'_>, &[u8])> {
    let mut rest = Fields(message);
    std::iter::from_fn(move || {
        let before = rest.0;
        let (number, value) = rest.next()??;
        Some((number, value, &before[..before.len() - rest.0.len()]))
    })
}
