//! The router's attempt at a page: one request to the shard that has all its rows, or one SCAN_SHARDS request to each
//! node, and the memory for their replies.
//!
//! Invariant: replies are merged only if they cover each key once. Each shard is asked once, and reports its count.

use super::context::Caller;
use super::links::Links;
use super::page::{Chunk, Missing, Page};
use super::page_token::table_of;
use super::reply::Reply;
use super::request::Request;
use super::routes::{Route, Table};
use super::scan_call::range_cache::RangeCache;
use super::scan_request::PageLimits;
use super::ticket::{InFlight, Ticket};
use crate::hash::shard_index;
use crate::limits::MERGED_SHARDS_MAX;
use crate::proto::{put_bytes, put_optional, Fields};
use crate::schema::operation;
use std::sync::Arc;

/// Also bounds counts and small pages, which memory does not.
const ROUTED_PAGES_MAX: u64 = 128;
/// A node's rows may take this many times its share of a page's bytes.
pub const HEADROOM: f64 = 2.0;

/// The limits of pages, the ranges of queries, and the memory that is reserved for the router's.
#[derive(Debug, Default)]
pub struct Pages {
    /// With the default, the router takes no page.
    pub limits: PageLimits,
    pub bytes_max: u64,
    pub ranges: RangeCache,
    routed: Arc<InFlight>,
}

impl Pages {
    pub fn bytes(&self) -> u64 {
        self.routed.now().1
    }

    /// Whether the router should begin another page, which may reserve twice its size.
    pub fn admits_routed(&self) -> bool {
        let (pages, bytes) = self.routed.now();
        pages == 0 || (pages < ROUTED_PAGES_MAX && bytes + 2 * self.limits.bytes_max <= self.bytes_max)
    }

    /// A lone page may be larger than the limit.
    pub fn reserve(&self, bytes: u64) -> Option<Ticket> {
        let has_capacity = self.bytes() == 0 || self.bytes() + bytes <= self.bytes_max;
        has_capacity.then(|| Ticket::new(&self.routed, bytes as usize))
    }
}

/// Has its memory reserved until it is dropped.
pub struct RoutedPage {
    pub page: Page,
    /// Empty if one shard has the whole page.
    pub layout: Layout,
    pub tenant: Box<str>,
    pub principal: Box<str>,
    pub _reserved: Ticket,
}

impl RoutedPage {
    pub fn caller(&self) -> Caller<'_> {
        Caller { tenant: &self.tenant, principal: &self.principal }
    }

    /// Write the response for the replies. `None`: the page needs further requests, or is refused.
    pub fn put_response(&self, out: &mut Vec<u8>, replies: &[Reply<'_>]) -> Option<()> {
        let chunks = replies.iter().map(|reply| Chunk::read(reply.value).filter(|_| reply.is_done()));
        let chunks: Vec<_> = chunks.collect::<Option<_>>()?;
        if !chunks.iter().all(|chunk| self.has_expected_keys(chunk)) {
            return None;
        }
        let merged = self.page.merge(&chunks).filter(|merged| merged.missing == Missing::Nothing)?;
        if self.layout.is_empty() {
            return self.page.put_response(out, &merged, &chunks, &[chunks.first()?.shard()]).ok();
        }
        if self.page.count_only && !merged.rest.is_empty() {
            return None; // the shards of a node have counted up to different keys
        }
        let mut revisions: Vec<_> = chunks.iter().map(|chunk| Fields(chunk.revisions)).collect();
        let shards = self.layout.iter().map(|(route, place)| {
            Some((route.shard_id(), revisions.get_mut(*place)?.read_number()?, chunks[*place].guarantee))
        });
        self.page.put_response(out, &merged, &chunks, &shards.collect::<Option<Vec<_>>>()?).ok()
    }

    /// False if a shard has split or merged since the map, or a table without tags has taken the name.
    fn has_expected_keys(&self, chunk: &Chunk<'_>) -> bool {
        if chunk.shard_count == self.layout.len().max(1) as u64 {
            return true;
        }
        let ([], [tag]) = (&self.layout[..], &self.page.tags[..]) else { return false };
        table_of(chunk.shard_id).starts_with(b"g")
            && shard_index(tag, true, chunk.shard_count) == Some(chunk.shard_index)
    }
}

/// The shards that one request asks for.
pub struct NodeShards {
    pub link: u64,
    pub head: Vec<u8>,
    pub shards: usize,
}

/// Each shard, with the position of its request.
pub type Layout = Vec<(Arc<Route>, usize)>;

/// `None`: the table is being resharded, or a node has no link.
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
            nodes.push(NodeShards { link, head: route.head.clone(), shards: 1 });
        }
    }
    Some((nodes, layout))
}
