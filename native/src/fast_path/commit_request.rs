//! Selects the transactions across shards that the router may begin: those that are certainly valid, small enough to
//! need no renewals, and need no policy of Python.

use super::commit_parts::ShardPart;
use super::context::Context;
use super::request::Limits;
use super::routes::Table;
use super::step_checks::{check_reads, SIMPLE_QUERIES_MAX};
use super::txn_checks::simple_part;
use crate::limits::TXN_SHARDS_MAX;
use crate::messages::{CrossShardRequestTable, IndexRead};
use crate::proto::{once, Fields};
use crate::schema::cross_request;

/// This many simple transactions stay within the limits for items and bytes.
const TABLES_MAX: usize = 4;
const SIMPLE_ROWS_MAX: usize = 1_000;

/// A request with a simple transaction for each of its tables.
#[derive(Default)]
pub struct CommitRequest<'a> {
    pub context: Context<'a>,
    pub tables: Vec<CrossShardRequestTable<'a>>,
    pub ticket: u64,
    /// Of a shared commit: how many shards it may need.
    shared_shards: Option<u32>,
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
        // Only Python passes a trace on to the storage nodes.
        request.context.trace.parent.is_empty().then_some(request)
    }

    fn add_table(&mut self, table: &'a [u8], limits: Limits) -> Option<()> {
        let queries = || CrossShardRequestTable(table).queries();
        if queries().nth(SIMPLE_QUERIES_MAX).is_some()
            || queries().flat_map(IndexRead::keys).nth(SIMPLE_ROWS_MAX).is_some()
        {
            return None;
        }
        let table = CrossShardRequestTable::canonical(table)?;
        let is_simple = self.tables.len() < TABLES_MAX
            && self.tables.iter().all(|other| other.name() != table.name())
            && check_reads(&table.queries().collect::<Vec<_>>()).is_ok()
            && simple_part(table.txn(), limits.value_bytes_max).is_some();
        is_simple.then(|| self.tables.push(table))
    }

    /// Whether the request, divided into these parts, needs a two-phase commit and may have one.
    pub fn allows<'t>(&self, parts: &[ShardPart], table_of: impl Fn(&str) -> &'t Table) -> bool {
        let has_queries = parts.iter().any(|part| !part.queries.is_empty());
        let is_plain = |part: &ShardPart| !part.has_compares() && !table_of(&part.table).has_unique_index;
        let is_allowed = match self.shared_shards {
            // Queries of several shards wait for Python's admission.
            None if has_queries => parts.len() == 1,
            None => parts.len() > 1,
            Some(max) => {
                self.ticket == 0 && !has_queries && parts.len() <= max as usize && parts.iter().all(is_plain)
            }
        };
        is_allowed && parts.len() <= TXN_SHARDS_MAX
    }
}
