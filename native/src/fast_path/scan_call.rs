//! Reads the scans and index queries of clients.
//!
//! Invariant: as in `request`, a call that is malformed or unusual is `None`.

use super::page::{Page, Pages};
use super::query::Query;
use super::request::{read_named, Kind, Limits, Method, Request};
use super::routes::Table;
use crate::proto::Fields;
use crate::schema::{query_request, scan_request, table_scan};
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The same number for all scans and queries of one table. Both messages begin with its name.
pub fn table_hash(method: Method, message: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    if method.names_table {
        Fields(message).next().flatten().and_then(|(_, name)| name.bytes()).hash(&mut hasher);
    }
    hasher.finish()
}

/// Whether the call asks for a later page of a scan or query.
pub fn has_page_token(method: Method, message: &[u8]) -> bool {
    let scan = match method.kind {
        Some(Kind::ScanIndex) => bytes_of(message, query_request::SCAN),
        _ if method.names_table => bytes_of(message, table_scan::SCAN),
        _ => message,
    };
    !bytes_of(scan, scan_request::PAGE_TOKEN).is_empty()
}

/// Empty if the message lacks the field, or is malformed.
fn bytes_of(message: &[u8], field: u64) -> &[u8] {
    let found = Fields(message).map_while(|one| one).find(|(number, _)| *number == field);
    found.and_then(|(_, value)| value.bytes()).unwrap_or_default()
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
