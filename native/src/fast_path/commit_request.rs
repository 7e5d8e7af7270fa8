//! Reads a `flotta.txn.v1.CrossShardRequest`, and divides it into one part for each shard, as `parts.py` does.
//!
//! Invariant: the home, its key and the fingerprint are those of Python, which may get a retry of the request.

use super::context::Context;
use super::request::Limits;
use super::routes::{Route, Table};
use crate::kv::entry::blake2b;
use crate::kv::txn::SimpleTxn;
use crate::proto::{bytes_in, once, put_bytes, put_number, Fields};
use crate::schema::{
    cross_layout, cross_request, cross_response, cross_table, txn, txn_item, FINGERPRINT_BYTES,
};
use std::collections::HashMap;
use std::sync::Arc;

/// This many simple transactions stay within the limits of `parts.py`.
const TABLES_MAX: usize = 4;

/// A request with a simple transaction for each of its tables.
#[derive(Default)]
pub struct CommitRequest<'a> {
    pub context: Context<'a>,
    pub tables: Vec<(&'a str, &'a [u8])>,
    pub ticket: u64,
}

pub struct ShardPart {
    pub table: Box<str>,
    /// Its first key.
    pub key: Vec<u8>,
    pub route: Arc<Route>,
    pub txn: Vec<u8>,
}

impl<'a> CommitRequest<'a> {
    pub fn read(message: &'a [u8], limits: Limits) -> Option<Self> {
        let (mut request, mut seen) = (CommitRequest::default(), 0);
        for field in Fields(message) {
            match field? {
                (cross_request::TABLES, table) if request.tables.len() < TABLES_MAX => {
                    let mut fields = Fields(table.bytes()?);
                    let ((cross_table::NAME, name), (cross_table::TXN, txn), None) =
                        (fields.next()??, fields.next()??, fields.next())
                    else {
                        return None;
                    };
                    let (name, txn) = (std::str::from_utf8(name.bytes()?).ok()?, txn.bytes()?);
                    let is_new = request.tables.iter().all(|(other, _)| *other != name);
                    (is_new && SimpleTxn::read(txn)?.longest_value() <= limits.value_bytes_max)
                        .then_some(())?;
                    request.tables.push((name, txn));
                }
                (cross_request::CTX, context) => {
                    request.context =
                        once(&mut seen, cross_request::CTX).and(Context::read(context.bytes()?))?
                }
                (cross_request::TICKET, ticket) => request.ticket = ticket.number()?,
                _ => return None,
            }
        }
        // Python passes a trace on to the storage nodes.
        request.context.trace.parent.is_empty().then_some(request)
    }

    pub fn fingerprint(&self) -> [u8; FINGERPRINT_BYTES] {
        let mut whole = Vec::new();
        for (name, txn) in &self.tables {
            let mut table = Vec::new();
            put_bytes(&mut table, cross_table::NAME, name.as_bytes());
            put_bytes(&mut table, cross_table::TXN, txn);
            put_bytes(&mut whole, cross_request::TABLES, &table);
        }
        blake2b(b"cross-shard", [&whole[..]])
    }

    /// The parts, the home's first, and the field `tables` of the response.
    pub fn divide(&self, tables: &HashMap<Box<str>, Table>) -> Option<(Vec<ShardPart>, Vec<u8>)> {
        let (mut parts, mut layouts) = (Vec::<ShardPart>::new(), Vec::new());
        for (name, txn) in &self.tables {
            let table = tables.get(*name)?;
            for (field, item) in Fields(txn).flatten() {
                let item = item.bytes()?;
                let key = bytes_in(
                    if field == txn::COMPARES { item } else { Fields(item).next()??.1.bytes()? },
                    txn_item::KEY,
                );
                let route = table.route(key)?;
                let place =
                    parts.iter().position(|part| Arc::ptr_eq(&part.route, route)).unwrap_or(parts.len());
                if place == parts.len() {
                    parts.push(ShardPart {
                        table: (*name).into(),
                        key: key.into(),
                        route: route.clone(),
                        txn: Vec::new(),
                    });
                }
                put_bytes(&mut parts[place].txn, field, item);
            }
            let mut layout = Vec::new();
            put_bytes(&mut layout, cross_layout::TABLE_ID, table.writable_id.as_ref()?.as_bytes());
            put_number(&mut layout, cross_layout::SHARD_COUNT, parts.last()?.route.shard_count);
            put_bytes(&mut layouts, cross_response::TABLES, &layout);
        }
        Some((parts, layouts))
    }
}
