//! Reads the calls for scans and index queries that the router can take: those of a table's present rows, whose
//! caller has sent the range of a query along, or whose range is in the `range_cache`.

pub mod range_cache;

use super::context::Context;
use super::options::ReadOptions;
use super::page::Page;
use super::request::{read_named, Kind, Limits, Method, Request, DEFAULT_TABLE};
use super::routes::Table;
use super::scan_request::{PageLimits, QueryRange, ScanRequest};
use crate::proto::{once, Fields, Value};
use crate::schema::{query_request, scan_request, table_scan};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// More than any query has. A range is copied for each node, and only they check it.
const RANGE_BYTES_MAX: usize = 2 << 20;

/// The same number for all scans and queries of one table, and another for its counts. A count can take long, and a
/// short page must not wait behind those. Both messages begin with the table's name.
pub fn flow_hash(method: Method, message: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    if method.names_table {
        Fields(message).next().flatten().and_then(|(_, name)| name.bytes()).hash(&mut hasher);
    }
    field_of(scan_of(method, message), scan_request::COUNT_ONLY).is_some().hash(&mut hasher);
    hasher.finish()
}

/// Whether the call asks for a later page of a scan or query.
pub fn has_page_token(method: Method, message: &[u8]) -> bool {
    !bytes_of(scan_of(method, message), scan_request::PAGE_TOKEN).is_empty()
}

/// The `flotta.kv.v1.ScanRequest` of a call.
fn scan_of(method: Method, message: &[u8]) -> &[u8] {
    match method.kind {
        Some(Kind::ScanIndex) => bytes_of(message, query_request::SCAN),
        _ if method.names_table => bytes_of(message, table_scan::SCAN),
        _ => message,
    }
}

/// Empty if the message lacks the field, or is malformed.
fn bytes_of(message: &[u8], field: u64) -> &[u8] {
    field_of(message, field).and_then(|value| value.bytes()).unwrap_or_default()
}

fn field_of(message: &[u8], field: u64) -> Option<Value<'_>> {
    Fields(message).map_while(|one| one).find(|(number, _)| *number == field).map(|(_, value)| value)
}

/// The table, the page, and its request to the nodes, as a SCAN_SHARDS without a range.
pub fn read_scan<'a>(
    method: Method,
    message: &'a [u8],
    limits: Limits,
    page_limits: PageLimits,
    tables: &HashMap<Box<str>, Table>,
) -> Option<(&'a str, Page, Request<'a>)> {
    let ((table, scan), query) = match method.kind {
        Some(Kind::ScanIndex) => read_query(message, tables)?,
        _ if method.names_table => {
            (read_named(message, table_scan::TABLE, table_scan::SCAN)?, QueryRange::default())
        }
        _ => ((DEFAULT_TABLE, message), QueryRange::default()),
    };
    let scan = ScanRequest::read(scan)?;
    let Context { caller, trace, .. } = Context::read(scan.context)?;
    // Skipping takes several rounds.
    if scan.skip > 0 || page_limits.rows_max == 0 || (limits.has_spans && !trace.parent.is_empty()) {
        return None;
    }
    let page = Page::new(&scan, &query, page_limits).ok().filter(|page| !page.is_empty)?;
    let read = ReadOptions::read(scan.options, true).ok()?;
    let merged_kind = if query.heads.is_empty() { Kind::ScanShards } else { Kind::ScanShardsExtended };
    Some((table, page, Request { kind: merged_kind, caller, trace, read, ..Request::default() }))
}

/// The table and the scan of a query, and its range if that was made for the index which the table has now.
fn read_query<'a>(
    message: &'a [u8],
    tables: &HashMap<Box<str>, Table>,
) -> Option<((&'a str, &'a [u8]), QueryRange<'a>)> {
    let mut seen = 0;
    for field in Fields(message) {
        match field?.0 {
            query_request::VALUES | query_request::ANY_OF => {}
            query_request::SNAPSHOT | query_request::WANTS_POSITION | query_request::WANTS_POSITIONS => {
                return None
            }
            number => once(&mut seen, number)?,
        }
    }
    let text = |field| std::str::from_utf8(bytes_of(message, field)).ok();
    let table = text(query_request::TABLE)?;
    let (index_id, definition) = tables.get(table)?.indexes.get(text(query_request::INDEX)?)?;
    let range =
        Some(bytes_of(message, query_request::RANGE)).filter(|range| range.len() <= RANGE_BYTES_MAX)?;
    let range = QueryRange::read(range, *index_id).filter(|range| range.definition == definition)?;
    Some(((table, bytes_of(message, query_request::SCAN)), range))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{put_bytes, put_number};

    #[test]
    fn flows_differ_by_table_and_for_counts_but_not_by_page() {
        let method = Method::of("/flotta.kv.v2.Kv/Scan").unwrap();
        let call = |table: &[u8], count_only: bool, token: &[u8]| {
            let mut scan = Vec::new();
            put_number(&mut scan, scan_request::COUNT_ONLY, count_only.into());
            put_bytes(&mut scan, scan_request::PAGE_TOKEN, token);
            let mut message = Vec::new();
            put_bytes(&mut message, table_scan::TABLE, table);
            put_bytes(&mut message, table_scan::SCAN, &scan);
            (flow_hash(method, &message), has_page_token(method, &message))
        };
        let (flow, is_later) = call(b"posts", false, b"");
        assert!(!is_later);
        assert_eq!(call(b"posts", false, b"token"), (flow, true));
        assert_ne!(call(b"posts", true, b"").0, flow);
        assert_ne!(call(b"users", false, b"").0, flow);
    }
}
