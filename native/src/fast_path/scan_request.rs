//! Reads a `flotta.kv.v1.ScanRequest`. One that is malformed or unusual is `None`.

use super::context::Context;
use super::options::ReadOptions;
use super::request::{Kind, Request};
use crate::limits::{KEY_BYTES_MAX, POSITION_BYTES_MAX};
use crate::proto::{once, Fields, Value};
use crate::schema::{read_options, scan_request};

#[derive(Default)]
pub struct ScanRequest<'a> {
    pub prefix: &'a [u8],
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub reverse: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// 0: none.
    pub count_limit: u64,
    /// The limits of the page; 0: the default.
    pub rows: u64,
    pub bytes: u64,
    pub token: &'a [u8],
    /// An empty one sets no bound, but still asks a query for its sort keys.
    pub seek: Option<&'a [u8]>,
}

impl<'a> ScanRequest<'a> {
    /// Also returns the request for the nodes, without its range. The scan of a query must name no keys.
    pub fn read(message: &'a [u8], is_query: bool) -> Option<(Self, Request<'a>)> {
        let mut scan = ScanRequest::default();
        let mut request = Request { kind: Kind::Scan, ..Request::default() };
        let mut seen = 0;
        for field in Fields(message) {
            let (number, value) = field?;
            once(&mut seen, number)?;
            match number {
                scan_request::CTX => {
                    let context = Context::read(value.bytes()?)?;
                    request.caller = context.caller;
                    request.trace = context.trace;
                }
                scan_request::PREFIX if !is_query => scan.prefix = read_bytes(value, KEY_BYTES_MAX)?,
                scan_request::START if !is_query => scan.start = read_bytes(value, KEY_BYTES_MAX)?,
                scan_request::END if !is_query => scan.end = read_bytes(value, KEY_BYTES_MAX)?,
                scan_request::REVERSE => scan.reverse = read_flag(value)?,
                scan_request::KEYS_ONLY => scan.keys_only = read_flag(value)?,
                scan_request::COUNT_ONLY => scan.count_only = read_flag(value)?,
                scan_request::COUNT_LIMIT => scan.count_limit = value.number()?,
                scan_request::LIMIT => scan.rows = value.number()?,
                scan_request::LIMIT_BYTES => scan.bytes = value.number()?,
                scan_request::PAGE_TOKEN => scan.token = read_bytes(value, 2 * KEY_BYTES_MAX)?,
                scan_request::SEEK if is_query => scan.seek = Some(read_bytes(value, POSITION_BYTES_MAX)?),
                scan_request::SEEK => scan.seek = Some(read_bytes(value, KEY_BYTES_MAX + 1)?),
                scan_request::OPTIONS => request.read = read_scan_options(value.bytes()?)?,
                _ => return None,
            }
        }
        if (scan.keys_only && scan.count_only) || (scan.count_limit > 0 && !scan.count_only) {
            return None;
        }
        Some((scan, request))
    }

    /// Never widens the range. `PagePlan.seek` defines this.
    pub fn narrow_to_seek(&self, start: &mut Vec<u8>, end: &mut Vec<u8>) {
        let Some(bound) = self.seek.filter(|bound| !bound.is_empty()) else { return };
        if self.reverse && (end.is_empty() || bound < &end[..]) {
            *end = bound.to_vec();
        } else if !self.reverse && bound > &start[..] {
            *start = bound.to_vec();
        }
    }
}

fn read_bytes(value: Value<'_>, bytes_max: usize) -> Option<&[u8]> {
    value.bytes().filter(|bytes| bytes.len() <= bytes_max)
}

fn read_flag(value: Value<'_>) -> Option<bool> {
    match value.number()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

/// A scan has no session, whose fields come last.
fn read_scan_options(options: &[u8]) -> Option<ReadOptions> {
    if Fields(options).flatten().any(|(number, _)| number >= read_options::SESSION_REVISION) {
        return None;
    }
    ReadOptions::read(options)
}
