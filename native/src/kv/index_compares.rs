//! The index compares of a prepare or a decide, as a gateway makes them. `index_compares.py` checks them.

use super::entry::blake2b;
use crate::limits::{DIGEST_BYTES, POSITION_BYTES_MAX};
use crate::messages::IndexCompare;

/// For one transaction. Both are well below the limits that Python enforces.
pub const QUERIES_MAX: usize = 64;
pub const ENTRIES_MAX: usize = 1_000;

/// Whether `check_index_compares` accepts the query.
pub fn is_valid(query: IndexCompare<'_>) -> bool {
    let start = query.start();
    let end = query.end();
    let is_ordered = end.is_empty() || start <= end;
    is_ordered && start.len().max(end.len()) <= POSITION_BYTES_MAX && query.digest().len() == DIGEST_BYTES
}

/// `digest_of_rows`, for keys and versions in any order.
pub fn digest_of_rows(mut rows: Vec<(&[u8], u64)>) -> [u8; DIGEST_BYTES] {
    rows.sort_unstable();
    let mut encoded = Vec::new();
    for (key, version) in rows {
        encoded.extend_from_slice(&(key.len() as u16).to_be_bytes());
        encoded.extend_from_slice(key);
        encoded.extend_from_slice(&version.to_be_bytes());
    }
    blake2b(b"", [encoded.as_slice()])
}
