//! Divides a `flotta.txn.v1.CrossShardRequest` into one part for each shard. The request has been checked, and has
//! protobuf's own encoding.
//!
//! Invariant: the home's key and the fingerprint depend only on the request, and never change between releases. The
//! home records the outcome under them, and any gateway may get a retry.

use super::routes::{Route, Table};
use crate::kv::entry::blake2b;
use crate::kv::index_compares::digest_of_rows;
use crate::kv::txn::default_ttl::resolve_within;
use crate::limits::FINGERPRINT_BYTES;
use crate::messages::{CrossShardRequest, IndexCompareBuf, IndexCompareBuilder, IndexRead};
use crate::proto::{bytes_in, bytes_of, put_bytes, Fields};
use crate::schema::{cross_request, cross_table, txn, txn_item};
use std::collections::HashMap;
use std::sync::Arc;

/// The key of a part that has only queries.
const ANY_KEY: &[u8] = b"!";
/// No shard has an index with this id, so its compare fails.
const NO_INDEX: u64 = 0;

#[derive(Default)]
pub struct ShardPart {
    pub table: Box<str>,
    /// Its first key.
    pub key: Vec<u8>,
    pub route: Arc<Route>,
    /// The encoded compares and steps of this shard's keys.
    pub txn: Vec<u8>,
    pub queries: Vec<IndexCompareBuf>,
    /// Its prepare got no answer, and may still be waiting at the node.
    pub is_unanswered: bool,
}

impl ShardPart {
    pub fn has_compares(&self) -> bool {
        bytes_of(&self.txn, txn::COMPARES).next().is_some()
    }
}

pub fn fingerprint(request: &[u8]) -> [u8; FINGERPRINT_BYTES] {
    let mut hashed = Vec::with_capacity(request.len());
    for table in bytes_of(request, cross_request::TABLES) {
        put_bytes(&mut hashed, cross_request::TABLES, &resolve_within(table, cross_table::TXN, 0));
    }
    put_bytes(&mut hashed, cross_request::ANSWER, bytes_in(request, cross_request::ANSWER));
    blake2b(b"cross-shard", [hashed.as_slice()])
}

/// The parts, the home's first. The compare of a range goes to the shard of its start. `None`: the map lacks a table
/// or a shard.
pub fn divide(request: &[u8], tables: &HashMap<Box<str>, Table>) -> Option<Vec<ShardPart>> {
    let mut parts = Vec::new();
    let is_keyed = !bytes_in(request, cross_request::IDEMPOTENCY_KEY).is_empty();
    for asked in CrossShardRequest(request).tables() {
        let name = std::str::from_utf8(asked.name()).ok()?;
        let table = tables.get(name)?;
        // A shard of the first query decides, and so needs no lock for it.
        if let Some(query) = asked.queries().next().filter(|_| parts.is_empty() && !is_keyed) {
            let written = bytes_of(asked.txn(), txn::SUCCESS).next().map(key_of_step);
            let key = tagged_key(query).unwrap_or_else(|| written.unwrap_or(ANY_KEY).into());
            part_at(&mut parts, name, &key, table.route(&key)?);
        }
        for field in [txn::COMPARES, txn::SUCCESS] {
            for item in bytes_of(asked.txn(), field) {
                let key =
                    if field == txn::COMPARES { bytes_in(item, txn_item::KEY) } else { key_of_step(item) };
                put_bytes(&mut part_at(&mut parts, name, key, table.route(key)?).txn, field, item);
            }
        }
        asked.queries().try_for_each(|query| add_query(&mut parts, name, table, query))?;
    }
    Some(parts)
}

/// Add a compare for each shard that can have rows of the query: one that had none must still have none.
fn add_query(parts: &mut Vec<ShardPart>, name: &str, table: &Table, query: IndexRead<'_>) -> Option<()> {
    // Shards may learn of a drop later than its caller.
    let index = std::str::from_utf8(query.index()).ok().and_then(|index| table.indexes.get(index));
    let index_id = index.map(|index| index.0).filter(|id| *id == query.index_id()).unwrap_or(NO_INDEX);
    let tagged = tagged_key(query);
    let mut rows = Vec::new();
    for (key, version) in query.keys().zip(query.versions()) {
        rows.push((table.route(tagged.as_deref().unwrap_or(key))?, (key, version)));
    }
    let routes = match &tagged {
        Some(key) => std::slice::from_ref(table.route(key)?),
        None if table.places.iter().all(|place| (*place as usize) < table.routes.len()) => &table.routes[..],
        None => return None,
    };
    for route in routes {
        let own = rows.iter().filter(|(owner, _)| Arc::ptr_eq(owner, route));
        let digest = digest_of_rows(own.map(|(_, row)| *row).collect());
        let compare =
            IndexCompareBuilder { index_id, start: query.start(), end: query.end(), digest: &digest };
        part_at(parts, name, ANY_KEY, route).queries.push(compare.build());
    }
    Some(())
}

/// A key with the tag of the query, if it has one. A tag with a closing brace is a whole key.
fn tagged_key(query: IndexRead<'_>) -> Option<Vec<u8>> {
    match query.tag() {
        [] => None,
        tag if tag.contains(&b'}') => Some(tag.into()),
        tag => Some([b"{", tag, b"}"].concat()),
    }
}

/// A step has one field, whose number is its kind.
fn key_of_step(step: &[u8]) -> &[u8] {
    let write = Fields(step).flatten().next().and_then(|(_kind, write)| write.bytes());
    bytes_in(write.unwrap_or_default(), txn_item::KEY)
}

fn part_at<'a>(
    parts: &'a mut Vec<ShardPart>,
    table: &str,
    key: &[u8],
    route: &Arc<Route>,
) -> &'a mut ShardPart {
    let place = parts.iter().position(|part| Arc::ptr_eq(&part.route, route)).unwrap_or(parts.len());
    if place == parts.len() {
        parts.push(ShardPart {
            table: table.into(),
            key: key.into(),
            route: route.clone(),
            ..Default::default()
        });
    }
    &mut parts[place]
}
