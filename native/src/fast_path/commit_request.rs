//! Reads a `flotta.txn.v1.CrossShardRequest`, and divides it into one part for each shard, as `parts.py` does.
//!
//! Invariant: the home, its key and the fingerprint are those of Python, which may get a retry of the request.

use super::commit_part::{key_of_step, ShardPart};
use super::commit_queries::add_queries;
use super::context::Context;
use super::request::{read_named, Limits};
use super::routes::{Route, Table};
use super::txn_checks::simple_part;
use crate::kv::entry::blake2b;
use crate::kv::index_compares::QUERIES_MAX;
use crate::limits::{FINGERPRINT_BYTES, TXN_SHARDS_MAX};
use crate::messages::{
    CrossShardRequestBuilder, CrossShardRequestTable, CrossShardRequestTableBuilder,
    CrossShardResponseTableBuf, CrossShardResponseTableBuilder, IndexRead,
};
use crate::proto::{bytes_in, once, put_bytes, Fields};
use crate::schema::{cross_request, cross_table, txn, txn_item};
use std::collections::HashMap;
use std::sync::Arc;

/// This many simple transactions stay within the limits of `parts.py` for items and bytes.
const TABLES_MAX: usize = 4;

/// A request with a simple transaction for each of its tables.
#[derive(Default)]
pub struct CommitRequest<'a> {
    pub context: Context<'a>,
    /// The name and the encoded transaction of each table.
    pub tables: Vec<(&'a str, &'a [u8])>,
    /// A request with queries has one table.
    pub queries: Vec<IndexRead<'a>>,
    pub ticket: u64,
    /// Of a shared commit: how many shards it may need.
    pub shared_shards: Option<u32>,
}

impl<'a> CommitRequest<'a> {
    pub fn read(message: &'a [u8], limits: Limits) -> Option<Self> {
        let mut request = CommitRequest::default();
        let mut seen = 0;
        for field in Fields(message) {
            let (number, value) = field?;
            match number {
                cross_request::TABLES => request.add_table(value.bytes()?, limits)?,
                cross_request::CTX => {
                    once(&mut seen, number)?;
                    request.context = Context::read(value.bytes()?)?;
                }
                cross_request::TICKET => request.ticket = value.number()?,
                cross_request::SHARED_SHARDS => {
                    request.shared_shards = Some(value.number()?.try_into().ok()?)
                }
                _ => return None,
            }
        }
        if !request.context.trace.parent.is_empty() {
            return None; // Python passes a trace on to the storage nodes
        }
        let is_plain = request.tables.len() == 1 && request.ticket == 0 && request.shared_shards.is_none();
        if !request.queries.is_empty() && !is_plain {
            return None;
        }
        Some(request)
    }

    fn add_table(&mut self, table: &'a [u8], limits: Limits) -> Option<()> {
        let (name, txn) =
            read_named(table, cross_table::NAME, cross_table::TXN).or_else(|| self.read_queried(table))?;
        let is_repeated = self.tables.iter().any(|(other, _)| *other == name);
        if is_repeated || self.tables.len() >= TABLES_MAX {
            return None;
        }
        simple_part(txn, limits.value_bytes_max)?;
        self.tables.push((name, txn));
        Some(())
    }

    /// Keep the queries of a table, and return its name and transaction.
    fn read_queried(&mut self, table: &'a [u8]) -> Option<(&'a str, &'a [u8])> {
        if CrossShardRequestTable(table).queries().nth(QUERIES_MAX).is_some() {
            return None;
        }
        let table = CrossShardRequestTable::canonical(table)?;
        self.queries.extend(table.queries());
        Some((std::str::from_utf8(table.name()).ok()?, table.txn()))
    }

    pub fn fingerprint(&self) -> [u8; FINGERPRINT_BYTES] {
        let mut encoded = Vec::new();
        for (name, txn) in &self.tables {
            encoded.push(
                CrossShardRequestTableBuilder { name: name.as_bytes(), txn, queries: &self.queries }.build(),
            );
        }
        let tables: Vec<_> = encoded.iter().map(|table| table.view()).collect();
        let request = CrossShardRequestBuilder { tables: &tables }.build();
        blake2b(b"cross-shard", [request.0.as_slice()])
    }

    /// The parts, the home's first, and the layout of each table for the response.
    pub fn divide(
        &self,
        tables: &HashMap<Box<str>, Table>,
    ) -> Option<(Vec<ShardPart>, Vec<CrossShardResponseTableBuf>)> {
        let mut parts = Vec::new();
        let mut layouts = Vec::new();
        for (name, txn) in &self.tables {
            let table = tables.get(*name)?;
            for (field, item) in Fields(txn).flatten() {
                let item = item.bytes()?;
                let is_compare = field == txn::COMPARES;
                let key = if is_compare { bytes_in(item, txn_item::KEY) } else { key_of_step(item)? };
                let part = find_or_add_part(&mut parts, name, key, table.route(key)?);
                part.has_compares |= is_compare;
                put_bytes(&mut part.txn, field, item);
                if parts.len() > TXN_SHARDS_MAX {
                    return None;
                }
            }
            let table_id = table.writable_id.as_ref()?.as_bytes();
            let shard_count = parts.last()?.route.shard_count;
            layouts.push(CrossShardResponseTableBuilder { table_id, shard_count }.build());
        }
        if self.shared_shards.is_some_and(|shards| !self.may_share(shards, &parts, tables)) {
            return None;
        }
        if !self.queries.is_empty() {
            let [home] = parts.as_mut_slice() else { return None };
            let table = tables.get(&home.table)?;
            add_queries(home, &self.queries, table)?;
        }
        Some((parts, layouts))
    }

    fn may_share(&self, shards: u32, parts: &[ShardPart], tables: &HashMap<Box<str>, Table>) -> bool {
        let is_plain = |part: &ShardPart| !part.has_compares && !tables[&part.table].has_unique_index;
        self.ticket == 0 && parts.len() <= shards as usize && parts.iter().all(is_plain)
    }
}

fn find_or_add_part<'a>(
    parts: &'a mut Vec<ShardPart>,
    table: &str,
    key: &[u8],
    route: &Arc<Route>,
) -> &'a mut ShardPart {
    if let Some(place) = parts.iter().position(|part| Arc::ptr_eq(&part.route, route)) {
        return &mut parts[place];
    }
    let place = parts.len();
    parts.push(ShardPart {
        table: table.into(),
        key: key.into(),
        route: route.clone(),
        txn: Vec::new(),
        has_compares: false,
        queries: Vec::new(),
    });
    &mut parts[place]
}
