//! A page of a scan or a query, without I/O: its range, the request to each shard, the merge of their chunks, and the
//! response. The router drives it for the first attempt (`routed_page`), and the gateway's scanner for all others.
//!
//! Each chunk says up to which key its shard has looked. The first of these keys, in the order of the scan, is the
//! *frontier*: before it no row is missing, so the page shows the rows up to there. The next page begins at a key, so it
//! does not matter if shards move, split or merge meanwhile.
//!
//! Invariant: given chunks that cover each key once, successive pages return each key of the range that exists
//! throughout, once and in order.

use super::page_token::Tokens;
use super::refusal::{Checked, Rule};
use super::request::Kind;
use super::scan_request::{PageLimits, QueryRange, ScanRequest};
use crate::hash::tag;
use crate::kv::scan::after_prefix;
use crate::limits::{ALL_ROWS, COUNT_ROWS, PAGE_BYTES_DEFAULT, ROWS_DEFAULT, SHARE_BYTES_MIN};
use crate::proto::{put_bytes, put_head, put_message, put_number, Fields, Value};
use crate::schema::{code, scan_part, scan_range, scan_response, shard_read, status};

#[derive(Debug)]
pub struct Page {
    /// Each row has one of these, if its table has tags. Empty: any.
    pub tags: Vec<Vec<u8>>,
    /// No key is in its range.
    pub is_empty: bool,
    /// Of the request to a single shard.
    pub kind: Kind,
    pub count_only: bool,
    pub tokens: Tokens,
    /// Of the index that a query reads.
    definition: Vec<u8>,
    /// The serialised `flotta.storage.v1.ScanRange`, without its limits.
    range: Vec<u8>,
    reverse: bool,
    wants_sort_keys: bool,
    /// A count that reaches `rows` is complete.
    has_count_limit: bool,
    rows: u64,
    bytes: u64,
}

/// What the shards have to be asked for, before their chunks make a useful page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Missing {
    Nothing,
    /// The row at the frontier: it is larger than its shard's share, or lies behind many expired ones.
    NextRow,
    /// The counts up to the frontier, of the shards that have counted further.
    Recount,
}

pub struct Merged<'a> {
    /// The sort key and the `KeyValue` of each, in order.
    pub rows: Vec<(&'a [u8], &'a [u8])>,
    pub count: u64,
    /// Where the next page begins, or in reverse ends. Empty after the last page.
    pub rest: Vec<u8>,
    pub missing: Missing,
}

/// A shard that a page has read: its id, its revision and the guarantee.
pub type ShardRead<'a> = (&'a [u8], u64, u64);

impl Page {
    /// With the default `query`, the scan gives the range.
    pub fn new(scan: &ScanRequest<'_>, query: &QueryRange<'_>, limits: PageLimits) -> Checked<Page> {
        let is_query = query.index_id != 0;
        scan.check(limits, is_query)?;
        let bounds = [scan.prefix, scan.start.max(query.start), scan.end.max(query.end)];
        let mut tokens = Tokens::new(bounds, scan.reverse, query);
        let (mut start, mut end) = bounds_of(bounds)?;
        let mut narrow = |bound: &[u8]| {
            let is_inside =
                if scan.reverse { end.is_empty() || bound <= &end[..] } else { bound >= &start[..] };
            if is_inside {
                *(if scan.reverse { &mut end } else { &mut start }) = bound.to_vec();
            }
            is_inside
        };
        if !scan.token.is_empty() {
            Rule::TokenOutsideRange.require("page_token", narrow(tokens.read(scan.token)?))?;
            // the checksum is no signature
        }
        if let Some(bound) = scan.seek.filter(|bound| !bound.is_empty()) {
            narrow(bound);
        }
        let mut range = Vec::with_capacity(start.len() + end.len() + 24);
        put_bytes(&mut range, scan_range::START, &start);
        put_bytes(&mut range, scan_range::END, &end);
        put_number(&mut range, scan_range::REVERSE, scan.reverse.into());
        put_number(&mut range, scan_range::KEYS_ONLY, scan.keys_only.into());
        put_number(&mut range, scan_range::COUNT_ONLY, scan.count_only.into());
        put_number(&mut range, scan_range::INDEX_ID, query.index_id);
        query.heads.iter().for_each(|head| put_bytes(&mut range, scan_range::HEADS, head));
        let own_tag = only_tag(&start, &end).filter(|_| !is_query);
        let counted_rows = scan.count_limit.max(scan.skip);
        let or = |given: u64, default: u64| if given > 0 { given } else { default };
        let rows = or(scan.rows, ROWS_DEFAULT.min(limits.rows_max));
        Ok(Page {
            tags: query.tags.iter().chain(&own_tag).map(|tag| tag.to_vec()).collect(),
            is_empty: !end.is_empty() && start >= end,
            kind: match (counted_rows > 0 || !query.heads.is_empty(), is_query) {
                (true, _) => Kind::ScanExtended,
                (_, true) => Kind::ScanIndex,
                _ => Kind::Scan,
            },
            count_only: scan.count_only,
            tokens,
            definition: query.definition.to_vec(),
            range,
            reverse: scan.reverse,
            wants_sort_keys: is_query && scan.seek.is_some(),
            has_count_limit: scan.count_limit > 0,
            rows: if scan.count_only { or(counted_rows, ALL_ROWS) } else { rows },
            bytes: if scan.count_only { 1 } else { or(scan.bytes, PAGE_BYTES_DEFAULT.min(limits.bytes_max)) },
        })
    }

    /// The serialised `flotta.storage.v1.ScanRange` for shards that have this share of the keys. Their rows may take
    /// `headroom` times that share of the page's bytes.
    pub fn request(&self, share: f64, headroom: f64) -> Vec<u8> {
        // Their rows in a page are binomially distributed, and hardly ever three standard deviations above the mean.
        let mean = self.rows as f64 * share;
        let rows = (mean + 3.0 * (mean * (1.0 - share)).sqrt() + 3.0) as u64;
        let rows = rows.min(self.rows);
        let rows_max = if self.count_only { rows.min(COUNT_ROWS) } else { rows };
        let mut range = self.range.clone();
        put_number(&mut range, scan_range::ROWS_MAX, rows_max);
        put_number(&mut range, scan_range::REMEMBERED_ROWS_MAX, rows - rows_max);
        put_number(&mut range, scan_range::BYTES_MAX, self.bytes_for(share * headroom));
        put_number(&mut range, scan_range::FAILS_IF_STUCK, 1);
        range
    }

    pub fn bytes_for(&self, share: f64) -> u64 {
        ((self.bytes as f64 * share) as u64).max(SHARE_BYTES_MIN).min(self.bytes)
    }

    /// The rows before the frontier, within the limits. Chunks of a count may have positions, of which it counts the
    /// first. `None`: a chunk is malformed.
    pub fn merge<'a>(&self, chunks: &[Chunk<'a>]) -> Option<Merged<'a>> {
        let order = |a: &[u8], b: &[u8]| if self.reverse { b.cmp(a) } else { a.cmp(b) };
        let rests = chunks.iter().map(|chunk| chunk.rest).filter(|rest| !rest.is_empty());
        let frontier = rests.min_by(|a, b| order(a, b)).unwrap_or_default();
        if self.count_only && chunks.iter().all(|chunk| chunk.keys.is_empty()) {
            return self.add_counts(chunks, frontier);
        }
        let mut rows = Vec::with_capacity(chunks.iter().map(|chunk| chunk.keys.len()).sum());
        for chunk in chunks {
            if !self.count_only && chunk.keys.len() != chunk.entries.len() {
                return None;
            }
            let entries = chunk.entries.iter().copied().chain(std::iter::repeat(&[][..]));
            rows.extend(chunk.keys.iter().copied().zip(entries));
        }
        if chunks.len() > 1 {
            rows.retain(|(key, _)| frontier.is_empty() || (*key < frontier) != self.reverse);
            rows.sort_by(|a, b| order(a.0, b.0));
        }
        let mut bytes = 0;
        let fitting = rows.iter().enumerate().take_while(|(place, (_, entry))| {
            bytes += entry.len() as u64;
            *place == 0 || ((*place as u64) < self.rows && bytes <= self.bytes)
        });
        let count = fitting.count();
        // The end of a range is exclusive, and the next page must have the first row that is left out.
        let successor: &[u8] = if self.reverse { &[0] } else { &[] };
        let rest = rows.get(count).map_or(frontier.to_vec(), |(key, _)| [*key, successor].concat());
        rows.truncate(if self.count_only { 0 } else { count });
        let missing = if count == 0 && !rest.is_empty() { Missing::NextRow } else { Missing::Nothing };
        Some(Merged { rows, count: count as u64, rest, missing })
    }

    /// Any rows can reach the limit of a count, which then has no rest.
    fn add_counts<'a>(&self, chunks: &[Chunk<'_>], frontier: &[u8]) -> Option<Merged<'a>> {
        let count = chunks.iter().try_fold(0, |sum, chunk| chunk.count.checked_add(sum))?;
        let mut merged =
            Merged { rows: Vec::new(), count, rest: frontier.to_vec(), missing: Missing::Nothing };
        if self.has_count_limit && count >= self.rows {
            merged.count = self.rows;
            merged.rest.clear();
        } else if chunks.iter().any(|chunk| chunk.rest != frontier) {
            merged.missing = Missing::Recount;
        }
        Some(merged)
    }

    /// Write the `flotta.kv.v1.ScanResponse`.
    pub fn put_response(
        &self,
        out: &mut Vec<u8>,
        merged: &Merged<'_>,
        chunks: &[Chunk<'_>],
        shards: &[ShardRead<'_>],
    ) -> Checked {
        put_message(out, scan_response::STATUS, [(status::CODE, Value::Number(code::OK))]);
        for (_, entry) in &merged.rows {
            put_head(out, scan_response::ENTRIES, entry.len());
            out.extend_from_slice(entry);
        }
        put_number(out, scan_response::COUNT, merged.count);
        if let Some((shard_id, ..)) = shards.first() {
            put_bytes(out, scan_response::NEXT_PAGE_TOKEN, &self.tokens.next(shard_id, &merged.rest)?);
        }
        for (shard_id, revision, guarantee) in shards {
            let shard = [
                (shard_read::SHARD_ID, Value::Bytes(shard_id)),
                (shard_read::REVISION, Value::Number(*revision)),
                (shard_read::GUARANTEE, Value::Number(*guarantee)),
            ];
            put_message(out, scan_response::SHARDS, shard);
        }
        let has_invalid_rows = chunks.iter().any(|chunk| chunk.has_invalid_rows);
        put_bytes(out, scan_response::INDEX_DEFINITION, &self.definition);
        put_number(out, scan_response::HAS_INVALID_ROWS, has_invalid_rows.into());
        if self.wants_sort_keys {
            merged.rows.iter().for_each(|(key, _)| put_bytes(out, scan_response::SORT_KEYS, key));
        }
        Ok(())
    }
}

/// The bounds of the keys in [start, end) that begin with the prefix. An empty end is no end.
fn bounds_of([prefix, start, end]: [&[u8]; 3]) -> Checked<(Vec<u8>, Vec<u8>)> {
    Rule::StartAfterEnd.require("start", end.is_empty() || start <= end)?;
    let after = after_prefix(prefix);
    let is_prefix_end = end.is_empty() || (!after.is_empty() && &after[..] < end);
    Ok((start.max(prefix).to_vec(), if is_prefix_end { after } else { end.to_vec() }))
}

/// The tag that all keys in [start, end) have.
fn only_tag<'a>(start: &'a [u8], end: &[u8]) -> Option<&'a [u8]> {
    let open = start.iter().position(|byte| *byte == b'{')?;
    let tag = Some(tag(start)).filter(|tag| tag.len() < start.len())?;
    (!end.is_empty() && end <= &after_prefix(&start[..open + tag.len() + 2])[..]).then_some(tag)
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
                (scan_part::KEYS, value) => chunk.keys.push(value.bytes()?),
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
                _ => {}
            }
        }
        Some(chunk)
    }

    pub fn shard(&self) -> ShardRead<'a> {
        (self.shard_id, self.revision, self.guarantee)
    }
}
