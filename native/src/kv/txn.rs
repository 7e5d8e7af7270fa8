//! The log entry of a transaction that a lane has taken.

pub mod default_ttl;

use super::entry::{blake2b, head};
use crate::proto::{bytes_of, Fields};
use crate::schema::{step, txn};
use default_ttl::resolve_txn;

/// The oldest version of `kv.txn` that has this kind of step. Prepares and decides follow it: see `apply/parts.rs`.
pub fn version_of_step(kind: u64) -> u8 {
    match kind {
        step::REWRITE | step::PUT_UNLESS => 2,
        step::RESTORE | step::BOUNDED_ADD | step::PUT_UNTIL | step::TOUCH_UNTIL => 3,
        _ => 1,
    }
}

/// The oldest version of `kv.txn` that has all steps of a serialised transaction.
pub fn version_of_txn(message: &[u8]) -> u8 {
    let steps = bytes_of(message, txn::SUCCESS).chain(bytes_of(message, txn::FAILURE));
    let fields = steps.filter_map(|step| Fields(step).next()?);
    fields.map(|(kind, _)| version_of_step(kind)).max().unwrap_or(1)
}

/// The log entry of a checked transaction.
pub fn txn_entry(
    stamp_ms: u64,
    epoch: u64,
    key: &[u8],
    request_id: &[u8],
    txn: &[u8],
    default_ttl_ms: u64,
) -> Vec<u8> {
    let asked = resolve_txn(txn, 0);
    let with_default = (default_ttl_ms != 0).then(|| resolve_txn(txn, default_ttl_ms));
    let txn: &[u8] = with_default.as_ref().unwrap_or(&asked);
    let name = match version_of_txn(txn) {
        1 => b"kv.txn@1",
        2 => b"kv.txn@2",
        _ => b"kv.txn@3",
    };
    let mut entry = head(stamp_ms, name, 0, epoch, key.len() + request_id.len() + txn.len());
    entry.extend([key, request_id].iter().flat_map(|part| (part.len() as u16).to_be_bytes()));
    entry.extend_from_slice(key);
    if !request_id.is_empty() {
        let fields =
            [b"txn", key, request_id, &asked[..]].map(|field| ((field.len() as u64).to_be_bytes(), field));
        entry.extend_from_slice(request_id);
        entry.extend_from_slice(&blake2b(b"", fields.iter().flat_map(|(length, field)| [length, *field])));
    }
    entry.extend_from_slice(txn);
    entry
}
