//! Reads and checks a `flotta.kv.v1.ScanRequest`, and the `flotta.indexes.v1.QueryRange` that may replace its bounds.

use super::refusal::{Checked, Rule};
use crate::limits::{KEY_BYTES_MAX, POSITION_BYTES_MAX};
use crate::proto::{once, Fields};
use crate::schema::{query_range, scan_request};

/// The most that a request may ask of one page.
#[derive(Debug, Default, Clone, Copy)]
pub struct PageLimits {
    pub rows_max: u64,
    pub bytes_max: u64,
}

#[derive(Default)]
pub struct ScanRequest<'a> {
    pub context: &'a [u8],
    pub options: &'a [u8],
    pub prefix: &'a [u8],
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub reverse: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// 0: none.
    pub count_limit: u64,
    pub skip: u64,
    /// The limits of the page; 0: the default.
    pub rows: u64,
    pub bytes: u64,
    pub token: &'a [u8],
    /// An empty one sets no bound, but still asks a query for its sort keys.
    pub seek: Option<&'a [u8]>,
}

impl<'a> ScanRequest<'a> {
    /// `None`: it is malformed, or repeats a field.
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let mut scan = ScanRequest::default();
        let mut seen = 0;
        for field in Fields(message) {
            let (number, value) = field?;
            once(&mut seen, number)?;
            match number {
                scan_request::CTX => scan.context = value.bytes()?,
                scan_request::OPTIONS => scan.options = value.bytes()?,
                scan_request::PREFIX => scan.prefix = value.bytes()?,
                scan_request::START => scan.start = value.bytes()?,
                scan_request::END => scan.end = value.bytes()?,
                scan_request::REVERSE => scan.reverse = value.number()? != 0,
                scan_request::KEYS_ONLY => scan.keys_only = value.number()? != 0,
                scan_request::COUNT_ONLY => scan.count_only = value.number()? != 0,
                scan_request::COUNT_LIMIT => scan.count_limit = value.number()?,
                scan_request::SKIP => scan.skip = value.number()?,
                scan_request::LIMIT => scan.rows = value.number()?,
                scan_request::LIMIT_BYTES => scan.bytes = value.number()?,
                scan_request::PAGE_TOKEN => scan.token = value.bytes()?,
                scan_request::SEEK => scan.seek = Some(value.bytes()?),
                _ => {}
            }
        }
        Some(scan)
    }

    pub fn check(&self, limits: PageLimits, is_query: bool) -> Checked {
        let bounds = [("prefix", self.prefix), ("start", self.start), ("end", self.end)];
        Rule::BoundsInQuery.require("scan", !is_query || bounds.iter().all(|(_, bound)| bound.is_empty()))?;
        for (name, bound) in bounds {
            Rule::TooLong.at_most(name, bound.len(), KEY_BYTES_MAX)?;
        }
        Rule::AboveLimit.at_most("limit", self.rows, limits.rows_max)?;
        Rule::AboveLimit.at_most("limit_bytes", self.bytes, limits.bytes_max)?;
        Rule::TooLong.at_most("seek", self.seek.unwrap_or_default().len(), bound_bytes_max(is_query))?;
        Rule::KeysOfCount.require("keys_only", !(self.keys_only && self.count_only))?;
        Rule::NeedsCountOnly
            .require("count_limit", self.count_only || (self.count_limit == 0 && self.skip == 0))?;
        Rule::SkipWithCountLimit.require("count_limit", self.count_limit == 0 || self.skip == 0)
    }
}

/// The most bytes of a position, or of the successor of a key.
pub fn bound_bytes_max(is_query: bool) -> usize {
    if is_query {
        POSITION_BYTES_MAX
    } else {
        KEY_BYTES_MAX + 1
    }
}

#[derive(Default)]
pub struct QueryRange<'a> {
    /// 0: the range is one of keys.
    pub index_id: u64,
    pub definition: &'a [u8],
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub heads: Vec<&'a [u8]>,
    pub tags: Vec<&'a [u8]>,
}

impl<'a> QueryRange<'a> {
    pub fn read(message: &'a [u8], index_id: u64) -> Option<Self> {
        let mut range = QueryRange { index_id, ..QueryRange::default() };
        for field in Fields(message) {
            match field? {
                (query_range::INDEX_DEFINITION, value) => range.definition = value.bytes()?,
                (query_range::START, value) => range.start = value.bytes()?,
                (query_range::END, value) => range.end = value.bytes()?,
                (query_range::HEADS, value) => range.heads.push(value.bytes()?),
                (query_range::TAGS, value) => range.tags.push(value.bytes()?),
                _ => {}
            }
        }
        Some(range)
    }
}
