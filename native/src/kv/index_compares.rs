//! The digest by which a transaction checks that the rows of a range or a query are still as it read them.

use super::entry::blake2b;
use crate::limits::DIGEST_BYTES;

/// For keys and versions in any order. The SDK has no native code, so `row_digest.py` computes it too.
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
