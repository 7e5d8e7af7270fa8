//! Reads the scans and index queries of clients.
//!
//! Invariant: as in `request`, a call that is malformed or unusual is `None`.

use super::page::{Page, Pages};
use super::query::Query;
use super::request::{read_named, Kind, Limits, Method, Request};
use super::routes::Table;
use crate::proto::{Fields, Value};
use crate::schema::{query_request, scan_request, table_scan};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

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

/// The table, or `None` for the one of KvDB's clients, the page and its request.
pub fn read_scan<'a>(
    method: Method,
    message: &'a [u8],
    limits: Limits,
    pages: &Pages,
    tables: &HashMap<Box<str>, Table>,
) -> Option<(Option<&'a str>, Page, Request<'a>)> {
    let mut table = None;
    let mut scan = message;
    let mut query = None;
    if method.kind == Some(Kind::ScanIndex) {
        let read = query.insert(Query::read(message, tables)?);
        table = Some(read.table);
        scan = read.scan;
    } else if method.names_table {
        let (name, inner) = read_named(message, table_scan::TABLE, table_scan::SCAN)?;
        table = Some(name);
        scan = inner;
    }
    let (page, request) = Page::read_with(scan, pages, query.as_ref())?;
    if limits.has_spans && !request.trace.parent.is_empty() {
        return None;
    }
    Some((table, page, request))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{put_bytes, put_number};

    #[test]
    fn flows_differ_by_table_and_for_counts_but_not_by_page() {
        let method = Method { kind: Some(Kind::Scan), names_table: true, spans_tables: false };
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
