//! The log entry of a transaction that a lane has taken.

use super::entry::{blake2b, head};
use crate::proto::{bytes_of, Fields};
use crate::schema::{step, txn};

/// Whether a serialised transaction needs `kv.txn@2`, `kv.prepare@4` or `kv.decide@4`.
pub fn has_extended_puts(message: &[u8]) -> bool {
    let steps = bytes_of(message, txn::SUCCESS).chain(bytes_of(message, txn::FAILURE));
    let mut fields = steps.filter_map(|step| Fields(step).next()?);
    fields.any(|(kind, _)| matches!(kind, step::REWRITE | step::PUT_UNLESS))
}

/// The log entry of a checked transaction.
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
