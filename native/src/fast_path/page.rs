//! A page of a scan. This module reads the client's request, and turns the nodes' replies into the response.
//! `faces/flotta/scans.py` and `scanner.py` define both.
//!
//! Invariant: anything that Python would refuse, or would ask a shard about again, is `None`. Python then makes the
//! page from the start.

use super::context::Caller;
use super::page_merge::{merge, Chunk, Layout, Merged, NodeShards};
use super::query::{after_prefix, Query};
use super::reply::Reply;
use super::request::{Kind, Request};
use super::routes::Table;
use super::scan_request::ScanRequest;
use super::ticket::{InFlight, Ticket};
use crate::hash::{self, tag};
use crate::limits::{ALL_ROWS, COUNT_ROWS, PAGE_BYTES_DEFAULT, ROWS_DEFAULT, SHARE_BYTES_MIN};
use crate::proto::{put_bytes, put_head, put_message, put_number, Fields, Value};
use crate::schema::{code, scan_range, scan_response, shard_read, status};
use std::sync::Arc;

/// Also bounds counts and small pages, which memory does not.
const ROUTED_PAGES_MAX: u64 = 128;

/// The limits of pages, and the memory that is reserved for the router's.
#[derive(Debug, Default)]
pub struct Pages {
    /// 0: Python makes all pages.
    pub rows_max: u64,
    pub page_bytes_max: u64,
    pub bytes_max: u64,
    routed: Arc<InFlight>,
}

impl Pages {
    pub fn bytes(&self) -> u64 {
        self.routed.now().1
    }

    /// Whether the router should begin another page, which may reserve twice its size.
    pub fn admits_routed(&self) -> bool {
        let (pages, bytes) = self.routed.now();
        pages == 0 || (pages < ROUTED_PAGES_MAX && bytes + 2 * self.page_bytes_max <= self.bytes_max)
    }

    /// The most rows and bytes of this request's page.
    fn limits_of(&self, scan: &ScanRequest<'_>) -> (u64, u64) {
        if scan.count_only {
            return (if scan.count_limit > 0 { scan.count_limit } else { ALL_ROWS }, 1);
        }
        let rows = if scan.rows == 0 { ROWS_DEFAULT.min(self.rows_max) } else { scan.rows };
        let bytes = if scan.bytes == 0 { PAGE_BYTES_DEFAULT.min(self.page_bytes_max) } else { scan.bytes };
        (rows, bytes)
    }

    /// A lone page may be larger than the limit.
    pub fn has_capacity(&self, bytes: u64) -> bool {
        self.bytes() == 0 || self.bytes() + bytes <= self.bytes_max
    }
}

/// Has its memory reserved until it is dropped.
#[derive(Debug)]
pub struct Page {
    /// Finds the shard, if one has the whole page.
    pub start: Vec<u8>,
    /// Begins each token of a query: the id of the index, and the checksum of any heads, each with a colon.
    token_head: Vec<u8>,
    /// Of the index that a query reads.
    definition: Vec<u8>,
    /// The serialised `flotta.storage.v1.ScanRange`, without its limits.
    range: Vec<u8>,
    /// Empty if one shard has the whole page.
    layout: Layout,
    reverse: bool,
    is_within_one_tag: bool,
    has_heads: bool,
    wants_sort_keys: bool,
    count_only: bool,
    /// A count ends at `rows`.
    has_count_limit: bool,
    rows: u64,
    bytes: u64,
    /// The fields of the request that a token is valid for.
    identity: Vec<u8>,
    /// The table id in the request's token, if there is a token. That of `default` is empty.
    token_table: Option<Vec<u8>>,
    tenant: Box<str>,
    principal: Box<str>,
    reserved: Ticket,
}

impl Page {
    /// Read a `flotta.kv.v1.ScanRequest`. The request lacks its range.
    pub fn read<'a>(message: &'a [u8], pages: &Pages) -> Option<(Page, Request<'a>)> {
        Page::read_with(message, pages, None)
    }

    /// Like `read`, but a query gives the range.
    pub fn read_with<'a>(
        message: &'a [u8],
        pages: &Pages,
        query: Option<&Query<'_>>,
    ) -> Option<(Page, Request<'a>)> {
        let (scan, request) = ScanRequest::read(message, query.is_some())?;
        if pages.rows_max == 0 || scan.rows > pages.rows_max || scan.bytes > pages.page_bytes_max {
            return None;
        }
        let mut keys = [scan.prefix, scan.start, scan.end];
        let mut token_head = Vec::new();
        if let Some(query) = query {
            keys = [b"", &query.start, &query.end];
            token_head = format!("{}:", query.index_id).into_bytes();
        }
        let heads = query.map_or(&[][..], |query| &query.heads);
        if !heads.is_empty() {
            token_head
                .extend(format!("{:08x}:", u32::from_be_bytes(checksum(&heads.join(&b'\n'), b""))).bytes());
        }
        let (mut start, mut end) = bounds_of(keys)?;
        let mut identity = Vec::new();
        let direction: &[u8] = if scan.reverse { b"r" } else { b"" };
        for part in keys.into_iter().chain([direction]) {
            identity.extend_from_slice(&(part.len() as u16).to_be_bytes());
            identity.extend_from_slice(part);
        }
        let mut token_table = None;
        if !scan.token.is_empty() {
            let token = scan.token.strip_prefix(&token_head[..])?;
            let (table, bound) = read_token(token, &identity)?;
            let is_outside =
                if scan.reverse { !end.is_empty() && bound > &end[..] } else { bound < &start[..] };
            if is_outside {
                return None; // an edited token, which Python refuses
            }
            token_table = Some(table.to_vec());
            if scan.reverse {
                end = bound.to_vec();
            } else {
                start = bound.to_vec();
            }
        }
        scan.narrow_to_seek(&mut start, &mut end);
        let (rows, bytes) = pages.limits_of(&scan);
        if (!end.is_empty() && start >= end) || !pages.has_capacity(bytes) {
            return None;
        }
        let mut range = Vec::with_capacity(start.len() + end.len() + 24);
        put_bytes(&mut range, scan_range::START, &start);
        put_bytes(&mut range, scan_range::END, &end);
        put_number(&mut range, scan_range::REVERSE, scan.reverse.into());
        put_number(&mut range, scan_range::KEYS_ONLY, scan.keys_only.into());
        put_number(&mut range, scan_range::COUNT_ONLY, scan.count_only.into());
        put_number(&mut range, scan_range::INDEX_ID, query.map_or(0, |query| query.index_id));
        heads.iter().for_each(|head| put_bytes(&mut range, scan_range::HEADS, head));
        let page = Page {
            is_within_one_tag: query
                .map_or(is_within_one_tag(&start, &end), |query| query.tagged_key.is_some()),
            start: query.and_then(|query| query.tagged_key.clone()).unwrap_or(start),
            token_head,
            definition: query.map(|query| query.definition.clone()).unwrap_or_default(),
            range,
            layout: Layout::new(),
            reverse: scan.reverse,
            has_heads: !heads.is_empty(),
            wants_sort_keys: query.is_some() && scan.seek.is_some(),
            count_only: scan.count_only,
            has_count_limit: scan.count_limit > 0,
            rows,
            bytes,
            identity,
            token_table,
            tenant: request.caller.tenant.into(),
            principal: request.caller.principal.into(),
            reserved: Ticket::new(&pages.routed, bytes as usize),
        };
        Some((page, request))
    }

    /// The serialised `flotta.storage.v1.ScanRange` for shards that have this share of the keys.
    pub fn range(&self, share: f64) -> Vec<u8> {
        // Their rows in a page are binomially distributed, and hardly ever three standard deviations above the mean.
        let mean = self.rows as f64 * share;
        let rows = (mean + 3.0 * (mean * (1.0 - share)).sqrt() + 3.0) as u64;
        let rows = rows.min(self.rows);
        let rows_max = if self.count_only { rows.min(COUNT_ROWS) } else { rows };
        let mut range = self.range.clone();
        put_number(&mut range, scan_range::ROWS_MAX, rows_max);
        put_number(&mut range, scan_range::REMEMBERED_ROWS_MAX, rows - rows_max);
        put_number(&mut range, scan_range::BYTES_MAX, self.bytes_for(share));
        put_number(&mut range, scan_range::FAILS_IF_STUCK, 1);
        range
    }

    fn bytes_for(&self, share: f64) -> u64 {
        ((self.bytes as f64 * 2.0 * share) as u64).max(SHARE_BYTES_MIN).min(self.bytes)
    }

    /// Reserve memory for the replies of these nodes, and return their ranges. A count has a token only if it had too
    /// many keys to read, so the nodes would most likely stop again.
    pub fn spread(&mut self, nodes: &[NodeShards], layout: Layout, pages: &Pages) -> Option<Vec<Vec<u8>>> {
        self.layout = layout;
        let shares = nodes.iter().map(|node| node.shards as f64 / self.layout.len() as f64);
        let bytes: u64 = shares.clone().map(|share| self.bytes_for(share)).sum();
        if (self.count_only && self.token_table.is_some())
            || !pages.has_capacity(bytes.saturating_sub(self.bytes))
        {
            return None;
        }
        self.reserved = Ticket::new(&pages.routed, bytes as usize);
        Some(shares.map(|share| self.range(share)).collect())
    }

    /// Of the request to a single shard.
    pub fn kind(&self) -> Kind {
        if self.has_heads || self.has_count_limit {
            Kind::ScanExtended
        } else if self.token_head.is_empty() {
            Kind::Scan
        } else {
            Kind::ScanIndex
        }
    }

    /// Of the request to a node. An older one would ignore the heads of a SCAN_SHARDS.
    pub fn merged_kind(&self) -> Kind {
        if self.has_heads {
            Kind::ScanShardsExtended
        } else {
            Kind::ScanShards
        }
    }

    pub fn is_merged(&self) -> bool {
        !self.layout.is_empty()
    }

    pub fn is_in_one_shard(&self, table: &Table) -> bool {
        table.places.len() == 1 || (table.has_tags && self.is_within_one_tag)
    }

    pub fn caller(&self) -> Caller<'_> {
        Caller { tenant: &self.tenant, principal: &self.principal }
    }

    /// Write the `flotta.kv.v1.ScanResponse` for the replies, each of which has a `flotta.storage.v1.ScanPart`.
    pub fn put_response(&self, out: &mut Vec<u8>, replies: &[Reply<'_>]) -> Option<()> {
        if !replies.iter().all(Reply::is_done) {
            return None;
        }
        let chunks = replies.iter().map(|reply| Chunk::read(reply.value));
        let chunks: Vec<_> = chunks.collect::<Option<_>>()?;
        let Some((first, _)) = self.layout.first() else {
            let chunk = chunks.first()?;
            let table = table_of(chunk.shard_id);
            let has_all_keys = chunk.shard_count == 1
                || (self.is_within_one_tag
                    && table.starts_with(b"g")
                    && hash::shard_index(&self.start, true, chunk.shard_count)? == chunk.shard_index);
            if !has_all_keys {
                return None;
            }
            let (count, rest) = self.within_count_limit(chunk.count, chunk.rest);
            self.put_rows(out, table, &chunk.entries, count, rest)?;
            put_shard(out, chunk.shard_id, chunk.revision, chunk.guarantee);
            self.put_index(out, &chunks, &chunk.keys);
            return Some(());
        };
        if chunks.iter().any(|chunk| chunk.shard_count != self.layout.len() as u64) {
            return None;
        }
        let Merged { keys, entries, rest } = merge(&chunks, self.reverse, self.rows, self.bytes)?;
        let count = match self.count_only {
            true => chunks.iter().try_fold(0, |sum, chunk| chunk.count.checked_add(sum))?,
            false => entries.len() as u64,
        };
        let (count, rest) = self.within_count_limit(count, &rest);
        if self.count_only && !rest.is_empty() {
            return None; // the nodes have counted up to different keys
        }
        self.put_rows(out, table_of(first.shard_id()), &entries, count, rest)?;
        let mut revisions: Vec<_> = chunks.iter().map(|chunk| Fields(chunk.revisions)).collect();
        for (route, place) in &self.layout {
            put_shard(
                out,
                route.shard_id(),
                revisions.get_mut(*place)?.read_number()?,
                chunks[*place].guarantee,
            );
        }
        self.put_index(out, &chunks, &keys);
        Some(())
    }

    /// Any rows can reach the limit of a count, which then has no rest.
    fn within_count_limit<'a>(&self, count: u64, rest: &'a [u8]) -> (u64, &'a [u8]) {
        if self.has_count_limit && count >= self.rows {
            (self.rows, &[])
        } else {
            (count, rest)
        }
    }

    /// Writes nothing for a scan of keys.
    fn put_index(&self, out: &mut Vec<u8>, chunks: &[Chunk<'_>], sort_keys: &[&[u8]]) {
        let has_invalid_rows = chunks.iter().any(|chunk| chunk.has_invalid_rows);
        put_bytes(out, scan_response::INDEX_DEFINITION, &self.definition);
        put_number(out, scan_response::HAS_INVALID_ROWS, has_invalid_rows.into());
        if self.wants_sort_keys {
            sort_keys.iter().for_each(|key| put_bytes(out, scan_response::SORT_KEYS, key));
        }
    }

    fn put_rows(
        &self,
        out: &mut Vec<u8>,
        table: &[u8],
        entries: &[&[u8]],
        count: u64,
        rest: &[u8],
    ) -> Option<()> {
        let rows = entries.len() as u64;
        let bytes = entries.iter().map(|entry| entry.len() as u64).sum::<u64>();
        // No row, but more to come: the next row is larger than a page, or lies behind many expired ones.
        let is_stuck = !self.count_only && rows == 0 && !rest.is_empty();
        let fits = rows <= self.rows && bytes <= self.bytes && (self.count_only || rows == count);
        if is_stuck || !fits || self.token_table.as_ref().is_some_and(|id| id != table) {
            return None;
        }
        put_message(out, scan_response::STATUS, [(status::CODE, Value::Number(code::OK))]);
        for entry in entries {
            put_head(out, scan_response::ENTRIES, entry.len());
            out.extend_from_slice(entry);
        }
        put_number(out, scan_response::COUNT, count);
        let token = token_of(&self.identity, table, rest)?;
        if !token.is_empty() {
            put_bytes(out, scan_response::NEXT_PAGE_TOKEN, &[&self.token_head[..], &token].concat());
        }
        Some(())
    }
}

fn put_shard(out: &mut Vec<u8>, shard_id: &[u8], revision: u64, guarantee: u64) {
    let shard = [
        (shard_read::SHARD_ID, Value::Bytes(shard_id)),
        (shard_read::REVISION, Value::Number(revision)),
        (shard_read::GUARANTEE, Value::Number(guarantee)),
    ];
    put_message(out, scan_response::SHARDS, shard);
}

/// The bounds of the keys in [start, end) that begin with the prefix. An empty end is no end.
fn bounds_of([prefix, start, end]: [&[u8]; 3]) -> Option<(Vec<u8>, Vec<u8>)> {
    if !end.is_empty() && start > end {
        return None;
    }
    let after = after_prefix(prefix);
    let is_prefix_end = end.is_empty() || (!after.is_empty() && &after[..] < end);
    Some((start.max(prefix).to_vec(), if is_prefix_end { after } else { end.to_vec() }))
}

fn is_within_one_tag(start: &[u8], end: &[u8]) -> bool {
    let Some(open) = start.iter().position(|byte| *byte == b'{') else { return false };
    let length = tag(start).len();
    length < start.len() && !end.is_empty() && end <= &after_prefix(&start[..open + length + 2])[..]
}

/// The id of a shard's table; empty for `default`.
fn table_of(shard_id: &[u8]) -> &[u8] {
    let table = &shard_id[..shard_id.iter().rposition(|byte| *byte == b'-').unwrap_or(0)];
    match table {
        [b't' | b'g', digits @ ..] if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) => table,
        _ => b"",
    }
}

fn checksum(identity: &[u8], rest: &[u8]) -> [u8; 4] {
    let mut crc = flate2::Crc::new();
    crc.update(identity);
    crc.update(rest);
    crc.sum().to_be_bytes()
}

/// The table id and the key in a token.
fn read_token<'a>(token: &'a [u8], identity: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let ([version, sum @ ..], rest) = token.split_first_chunk::<5>()?;
    let (table, bound) = match (version, rest) {
        (1, _) => (&b""[..], rest),
        (2, [length @ 1..=255, rest @ ..]) => rest.split_at_checked(usize::from(*length))?,
        _ => return None,
    };
    (*sum == checksum(identity, rest) && !bound.is_empty()).then_some((table, bound))
}

fn token_of(identity: &[u8], table: &[u8], bound: &[u8]) -> Option<Vec<u8>> {
    let (version, rest) = match (table, bound) {
        (_, []) => return Some(Vec::new()),
        ([], _) => (1, bound.to_vec()),
        _ => (2, [&[u8::try_from(table.len()).ok()?][..], table, bound].concat()),
    };
    Some([&[version][..], &checksum(identity, &rest), &rest].concat())
}
