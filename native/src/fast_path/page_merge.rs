//! A page from all shards of a table: one SCAN_SHARDS request for each node, and the merge of their replies.
//! `page_of` in `core/scans.py` defines the merge.
//!
//! Invariant: the replies cover each key once, because each shard is asked once and reports the table's shard count.

use super::links::Links;
use super::request::Request;
use super::routes::{Route, Table};
use crate::limits::MERGED_SHARDS_MAX;
use crate::proto::{put_bytes, put_optional, Fields};
use crate::schema::{operation, scan_part};
use std::sync::Arc;

/// The shards that one request asks for.
pub struct NodeShards {
    pub link: u64,
    pub head: Vec<u8>,
    pub shards: usize,
}

/// Each shard, with the position of its request.
pub type Layout = Vec<(Arc<Route>, usize)>;

/// `None`: the table is being resharded, or a node has no link or runs an older release.
pub fn group_by_node(
    table: &Table,
    request: &Request<'_>,
    links: &mut Links,
) -> Option<(Vec<NodeShards>, Layout)> {
    let count = table.places.len();
    if count == 0 || table.routes.len() != count {
        return None;
    }
    let mut nodes = Vec::<NodeShards>::new();
    let mut layout = Vec::with_capacity(count);
    for route in &table.routes {
        let link = links.choose(request, route)?;
        if route.shard_count != count as u64 {
            return None;
        }
        let place = nodes.iter().rposition(|node| node.link == link && node.shards < MERGED_SHARDS_MAX);
        layout.push((route.clone(), place.unwrap_or(nodes.len())));
        if let Some(node) = place.map(|place| &mut nodes[place]) {
            put_bytes(&mut node.head, operation::MORE_SHARD_IDS, route.shard_id());
            put_optional(&mut node.head, operation::MORE_EPOCHS, route.epoch());
            node.shards += 1;
        } else {
            if links.get(link)?.unknown_kinds.contains(&request.kind) {
                return None;
            }
            nodes.push(NodeShards { link, head: route.head.clone(), shards: 1 });
        }
    }
    Some((nodes, layout))
}

/// A `flotta.storage.v1.ScanPart`.
#[derive(Default)]
pub struct Chunk<'a> {
    pub keys: Vec<&'a [u8]>,
    pub entries: Vec<&'a [u8]>,
    pub count: u64,
    pub rest: &'a [u8],
    pub shard_id: &'a [u8],
    pub shard_index: u64,
    pub shard_count: u64,
    pub revision: u64,
    /// Packed.
    pub revisions: &'a [u8],
    pub guarantee: u64,
    pub has_invalid_rows: bool,
}

impl<'a> Chunk<'a> {
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let mut chunk = Chunk::default();
        for field in Fields(message) {
            match field? {
                (scan_part::KEYS, value) => chunk.keys.push(value.bytes().filter(|key| !key.is_empty())?),
                (scan_part::ENTRIES, value) => chunk.entries.push(value.bytes()?),
                (scan_part::REST, value) => chunk.rest = value.bytes()?,
                (scan_part::SHARD_ID, value) => chunk.shard_id = value.bytes()?,
                (scan_part::COUNT, value) => chunk.count = value.number()?,
                (scan_part::SHARD_INDEX, value) => chunk.shard_index = value.number()?,
                (scan_part::SHARD_COUNT, value) => chunk.shard_count = value.number()?,
                (scan_part::REVISION, value) => chunk.revision = value.number()?,
                (scan_part::REVISIONS, value) => chunk.revisions = value.bytes()?,
                (scan_part::GUARANTEE, value) => chunk.guarantee = value.number()?,
                (scan_part::HAS_INVALID_ROWS, value) => chunk.has_invalid_rows = value.number()? != 0,
                _ => return None,
            }
        }
        Some(chunk)
    }
}

/// The rows of a page, in order.
pub struct Merged<'a> {
    pub keys: Vec<&'a [u8]>,
    pub entries: Vec<&'a [u8]>,
    /// Where the next page begins.
    pub rest: Vec<u8>,
}

/// The rows before the first key that some node did not reach, within the limits.
pub fn merge<'a>(chunks: &[Chunk<'a>], reverse: bool, rows_max: u64, bytes_max: u64) -> Option<Merged<'a>> {
    let order = |a: &[u8], b: &[u8]| if reverse { b.cmp(a) } else { a.cmp(b) };
    let rests = chunks.iter().map(|chunk| chunk.rest).filter(|rest| !rest.is_empty());
    let frontier = rests.min_by(|a, b| order(a, b));
    let mut rows = Vec::new();
    for chunk in chunks {
        if chunk.keys.len() != chunk.entries.len() {
            return None;
        }
        rows.extend(chunk.keys.iter().copied().zip(chunk.entries.iter().copied()));
    }
    if let Some(frontier) = frontier {
        rows.retain(|(key, _)| if reverse { *key >= frontier } else { *key < frontier });
    }
    rows.sort_by(|a, b| order(a.0, b.0));
    let mut keys = Vec::with_capacity(rows.len());
    let mut entries = Vec::with_capacity(rows.len());
    let mut bytes = 0;
    for (key, entry) in rows {
        bytes += entry.len() as u64;
        if entries.len() as u64 == rows_max || bytes > bytes_max {
            let mut rest = key.to_vec();
            if reverse {
                rest.push(0); // the end of a range is exclusive, and the next page must have this key
            }
            return Some(Merged { keys, entries, rest });
        }
        keys.push(key);
        entries.push(entry);
    }
    Some(Merged { keys, entries, rest: frontier.unwrap_or_default().to_vec() })
}
