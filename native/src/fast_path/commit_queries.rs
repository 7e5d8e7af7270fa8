//! Adds the index queries of a transaction to its only part, as `divide` in `parts.py` does.
//!
//! Invariant: a query that Python would refuse, or that covers another shard, is `None`.

use super::commit_part::{key_of_step, ShardPart};
use super::routes::Table;
use crate::kv::index_compares::{digest_of_rows, is_valid, ENTRIES_MAX};
use crate::limits::KEY_BYTES_MAX;
use crate::messages::{IndexCompareBuf, IndexCompareBuilder, IndexRead};
use crate::proto::bytes_of;
use crate::schema::txn;
use std::sync::Arc;

/// Also replaces the part's key, under which the home records the request id (`_queried_key`).
pub fn add_queries(part: &mut ShardPart, reads: &[IndexRead<'_>], table: &Table) -> Option<()> {
    let row_count: usize = reads.iter().map(|read| read.keys().count()).sum();
    if row_count > ENTRIES_MAX {
        return None;
    }
    for read in reads {
        let is_within_part = match read.tag() {
            [] => table.places.len() == 1,
            tag => Arc::ptr_eq(table.route(&key_with_tag(tag)?)?, &part.route),
        };
        if !is_within_part {
            return None;
        }
        part.queries.push(compare_of(*read, table)?);
    }
    part.key = match reads.first()?.tag() {
        [] => key_of_step(bytes_of(&part.txn, txn::SUCCESS).next()?)?.to_vec(),
        tag => key_with_tag(tag)?,
    };
    Some(())
}

fn key_with_tag(tag: &[u8]) -> Option<Vec<u8>> {
    let key = [b"{", tag, b"}"].concat();
    if tag.contains(&b'}') || key.len() > KEY_BYTES_MAX {
        return None;
    }
    Some(key)
}

fn compare_of(read: IndexRead<'_>, table: &Table) -> Option<IndexCompareBuf> {
    let name = std::str::from_utf8(read.index()).ok()?;
    let &(index_id, _) = table.indexes.get(name)?;
    let has_valid_rows =
        read.keys().count() == read.versions().count() && read.keys().all(|key| key.len() <= KEY_BYTES_MAX);
    if index_id != read.index_id() || !has_valid_rows {
        return None;
    }
    let digest = digest_of_rows(read.keys().zip(read.versions()).collect());
    let compare =
        IndexCompareBuilder { index_id, start: read.start(), end: read.end(), digest: &digest }.build();
    is_valid(compare.view()).then_some(compare)
}
