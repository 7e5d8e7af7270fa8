//! The ranges that Python has computed for the queries of clients that send none. With one, the router can take the next
//! query with the same conditions.
//!
//! A range names the definition for which it was made, so one of a replaced index is declined like a client's own.

use crate::proto::{bytes_in, put_bytes, Fields};
use crate::schema::query_request;
use std::collections::HashMap;

/// A full cache starts again.
const BYTES_MAX: usize = 16 << 20;
/// Counted for each range besides its bytes.
const ENTRY_BYTES: usize = 96;

#[derive(Debug, Default)]
pub struct RangeCache {
    /// Serialised `flotta.indexes.v1.QueryRange`s, by the conditions of their queries.
    ranges: HashMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

impl RangeCache {
    /// Keep the range of a `flotta.indexes.v1.QueryRequest`.
    pub fn remember(&mut self, query: &[u8]) {
        let Some(conditions) = conditions_of(query) else { return };
        let range = bytes_in(query, query_request::RANGE);
        let size = conditions.len() + range.len() + ENTRY_BYTES;
        if self.ranges.get(&conditions).is_some_and(|known| known == range) || size > BYTES_MAX {
            return;
        }
        if self.bytes + size > BYTES_MAX {
            *self = RangeCache::default();
        }
        self.bytes += size;
        self.ranges.insert(conditions, range.to_vec());
    }

    /// The query with its range. `None`: it has its own, or none is known.
    pub fn complete(&self, query: &[u8]) -> Option<Vec<u8>> {
        if !bytes_in(query, query_request::RANGE).is_empty() {
            return None;
        }
        let range = self.ranges.get(&conditions_of(query)?)?;
        let mut completed = query.to_vec();
        put_bytes(&mut completed, query_request::RANGE, range);
        Some(completed)
    }
}

/// All fields of a query that its range may depend on. `None`: it is malformed.
fn conditions_of(query: &[u8]) -> Option<Vec<u8>> {
    let mut conditions = Vec::with_capacity(query.len());
    let mut fields = Fields(query);
    loop {
        let unread = fields.0;
        let Some(field) = fields.next() else { return Some(conditions) };
        if !matches!(field?.0, query_request::SCAN | query_request::RANGE) {
            conditions.extend_from_slice(&unread[..unread.len() - fields.0.len()]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn query(value: &[u8], scan: &[u8], range: &[u8]) -> Vec<u8> {
        let mut query = Vec::new();
        put_bytes(&mut query, query_request::VALUES, value);
        put_bytes(&mut query, query_request::SCAN, scan);
        put_bytes(&mut query, query_request::RANGE, range);
        query
    }

    #[test]
    fn range_serves_all_pages_of_its_conditions() {
        let mut cache = RangeCache::default();
        cache.remember(&query(b"ann", b"first", b"old"));
        cache.remember(&query(b"ann", b"first", b"new"));
        assert_eq!(cache.complete(&query(b"ann", b"second", b"")), Some(query(b"ann", b"second", b"new")));
        assert_eq!(cache.complete(&query(b"ann", b"first", b"own")), None);
        assert_eq!(cache.complete(&query(b"bob", b"first", b"")), None);
    }

    #[test]
    fn full_cache_starts_again() {
        let mut cache = RangeCache::default();
        let range = vec![1; BYTES_MAX / 2];
        cache.remember(&query(b"ann", b"", &range));
        cache.remember(&query(b"bob", b"", &range));
        assert_eq!(cache.complete(&query(b"ann", b"", b"")), None);
        assert!(cache.complete(&query(b"bob", b"", b"")).is_some());
    }
}
