//! Reads and checks a `flotta.kv.v1.ScanRequest`, and the `flotta.indexes.v1.QueryRange` that may replace its bounds.

use crate::limits::{KEY_BYTES_MAX, POSITION_BYTES_MAX};
use crate::proto::{once, Fields};
use crate::schema::{query_range, scan_request};

#[derive(Debug)]
pub enum Reason {
    Malformed,
    TooLong,
    AboveLimit,
    BoundsInQuery,
    StartAfterEnd,
    KeysOfCount,
    NeedsCountOnly,
    SkipWithCountLimit,
    CorruptToken,
    TokenOfOtherQuery,
    TokenOfOtherTable,
    TokenOutsideRange,
}

/// Why a request gets no page: the reason, and for a limit the field, its size and that limit.
pub struct Refusal(pub Reason, pub &'static str, pub u64, pub u64);

impl From<Reason> for Refusal {
    fn from(reason: Reason) -> Self {
        Refusal(reason, "", 0, 0)
    }
}

pub fn require(is_met: bool, reason: Reason) -> Result<(), Refusal> {
    is_met.then_some(()).ok_or(reason.into())
}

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

    pub fn check(&self, limits: PageLimits, is_query: bool) -> Result<(), Refusal> {
        let length = |name, bytes: &[u8], max| Refusal(Reason::TooLong, name, bytes.len() as u64, max as u64);
        let sizes = [
            length("prefix", self.prefix, KEY_BYTES_MAX),
            length("start", self.start, KEY_BYTES_MAX),
            length("end", self.end, KEY_BYTES_MAX),
            Refusal(Reason::AboveLimit, "limit", self.rows, limits.rows_max),
            Refusal(Reason::AboveLimit, "limit_bytes", self.bytes, limits.bytes_max),
            length("seek", self.seek.unwrap_or_default(), bound_bytes_max(is_query)),
        ];
        let has_bounds = [self.prefix, self.start, self.end].iter().any(|bound| !bound.is_empty());
        require(!(is_query && has_bounds), Reason::BoundsInQuery)?;
        sizes.into_iter().find(|Refusal(_, _, size, limit)| size > limit).map_or(Ok(()), Err)?;
        require(!(self.keys_only && self.count_only), Reason::KeysOfCount)?;
        require(self.count_only || (self.count_limit == 0 && self.skip == 0), Reason::NeedsCountOnly)?;
        require(self.count_limit == 0 || self.skip == 0, Reason::SkipWithCountLimit)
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
