//! The checks and replies of `fast_path`, for the requests that Python handles. `flotta_native.pyi` documents them.

use super::index::IndexEncoder;
use crate::fast_path::context::{self, Context};
use crate::fast_path::demand::{Demand, DemandFields};
use crate::fast_path::get_run::{Found, Get, Replies};
use crate::fast_path::options::{ReadOptions, WriteOptions};
use crate::fast_path::puts::Put;
use crate::fast_path::refusal::{Refusal, ENCODING};
use crate::fast_path::reply::Reply;
use crate::fast_path::request::{self, Kind, Request};
use crate::fast_path::txn_checks::{self, CheckedTxn};
use crate::fast_path::{options, quota, router, step_checks};
use crate::kv::entry::Write;
use crate::kv::txn::default_ttl::resolve_within;
use crate::kv::txn::txn_entry;
use crate::messages::IndexRead;
use crate::schema::part_request;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::borrow::Cow;

pyo3::create_exception!(flotta_native, Refused, pyo3::exceptions::PyException, "A request is invalid.");

impl From<Refusal> for PyErr {
    fn from(Refusal { rule, item, field, size, limit }: Refusal) -> PyErr {
        let path = item.map_or(field.to_owned(), |(list, place)| format!("{list}[{place}].{field}"));
        Refused::new_err((format!("{rule:?}"), path.trim_end_matches('.').to_owned(), size, limit))
    }
}

/// In the order of `WriteOptions`.
type OptionFields = (u64, u64, bool, bool, u64, bool);

fn options_of(fields: OptionFields) -> WriteOptions {
    let (ttl_ms, if_version_equals, if_not_exists, default_ttl, expire_at_ms, keep_expiry) = fields;
    WriteOptions { ttl_ms, if_version_equals, if_not_exists, default_ttl, expire_at_ms, keep_expiry }
}

/// Only a namespace.
#[pyclass(frozen, module = "flotta_native")]
pub struct RequestRules;

#[pymethods]
impl RequestRules {
    #[staticmethod]
    fn node_request(kind: u64, message: &[u8], value_bytes_max: usize) -> PyResult<Vec<u8>> {
        let request = Request::read(Kind::of(kind).ok_or(ENCODING)?, message, value_bytes_max)?;
        let mut frame = Vec::new();
        Request { value: &[], trace: Default::default(), ..request }.put_into(&mut frame, &[], 0, 0);
        Ok(frame)
    }

    #[staticmethod]
    fn response(kind: u64, key: &[u8], reply: &[u8], shard_count: u64) -> PyResult<Vec<u8>> {
        let (reply, _) = Reply::parse(reply).ok_or(ENCODING)?;
        let mut response = Vec::with_capacity(reply.response_bytes_max(key));
        reply.put_into(&mut response, Kind::of(kind).unwrap_or(Kind::Txn), key, shard_count);
        Ok(response)
    }

    #[staticmethod]
    fn check_context(context: &[u8], scan_options: &[u8]) -> PyResult<()> {
        Context::checked(context)?;
        Ok(ReadOptions::read(scan_options, true).map(drop)?)
    }

    #[staticmethod]
    fn check_txn(txn: &[u8], value_bytes_max: usize, is_part: bool) -> PyResult<(&[u8], bool, bool, u8)> {
        let check = if is_part { txn_checks::check_part } else { txn_checks::check_txn };
        let CheckedTxn { keys, writes, makes_rows, version, .. } = check(txn, value_bytes_max)?;
        Ok((keys[0], writes, makes_rows, version))
    }

    #[staticmethod]
    fn is_simple_txn(txn: &[u8]) -> bool {
        txn_checks::check_txn(txn, usize::MAX).is_ok_and(|txn| txn.is_simple())
    }

    #[staticmethod]
    fn check_step(kind: u64, message: &[u8]) -> PyResult<()> {
        Ok(step_checks::check_step(kind, message)?)
    }

    #[staticmethod]
    fn check_compares(kind: u64, message: &[u8]) -> PyResult<()> {
        Ok(step_checks::check_compares(kind, message)?)
    }

    #[staticmethod]
    fn check_reads(queries: Vec<Bound<'_, PyBytes>>) -> PyResult<()> {
        let queries: Vec<_> = queries.iter().map(|query| IndexRead(query.as_bytes())).collect();
        Ok(step_checks::check_reads(&queries)?)
    }

    #[staticmethod]
    fn attempt_ms(request_id: &[u8]) -> Option<u64> {
        crate::kv::ids::attempt_ms(request_id)
    }

    #[staticmethod]
    fn usage(only_reads: bool, size: usize, txn: Option<&[u8]>, queries: usize) -> quota::Usage {
        quota::usage_of(only_reads, size, txn, queries)
    }

    #[staticmethod]
    fn transfer_ms(size: usize) -> u64 {
        router::transfer_ms(size)
    }

    #[staticmethod]
    fn early_us(left_us: u64) -> u64 {
        router::early_us(left_us)
    }

    #[staticmethod]
    fn keeps_session(session_shards: u64, shard_count: u64) -> bool {
        options::keeps_session(session_shards, shard_count)
    }

    #[staticmethod]
    fn check_key(key: &[u8]) -> PyResult<()> {
        Ok(request::check_key(key)?)
    }

    #[staticmethod]
    fn check_request_id(request_id: &str) -> PyResult<()> {
        Ok(context::check_request_id(request_id.as_bytes())?)
    }

    #[staticmethod]
    fn check_write(is_delete: bool, options: OptionFields, value_bytes: usize, limit: usize) -> PyResult<()> {
        Ok(options_of(options).check(is_delete, value_bytes, limit)?)
    }

    #[staticmethod]
    #[allow(clippy::too_many_arguments)] // the fields of the entry
    fn write_entry(
        stamp_ms: u64,
        epoch: u64,
        key: &[u8],
        request_id: &str,
        value: &[u8],
        delete: bool,
        options: OptionFields,
        default_ttl_ms: u64,
    ) -> Vec<u8> {
        let request_id = request_id.as_bytes();
        let write = Write { stamp_ms, epoch, delete, key, request_id, value, ..Write::default() };
        options_of(options).entry(write, default_ttl_ms)
    }

    #[staticmethod]
    fn txn_entry(
        stamp_ms: u64,
        epoch: u64,
        key: &[u8],
        request_id: &str,
        txn: &[u8],
        default_ttl_ms: u64,
    ) -> Vec<u8> {
        txn_entry(stamp_ms, epoch, key, request_id.as_bytes(), txn, default_ttl_ms)
    }

    #[staticmethod]
    fn resolve_part(message: &[u8], default_ttl_ms: u64) -> Cow<'_, [u8]> {
        resolve_within(message, part_request::TXN, default_ttl_ms)
    }

    #[staticmethod]
    fn node_conditions(is_delete: bool, version: Option<u64>, if_not_exists: bool) -> (u64, bool) {
        let options = WriteOptions::of_client(is_delete, 0, version, if_not_exists);
        (options.if_version_equals, options.if_not_exists)
    }

    #[staticmethod]
    fn check_read(consistency: i64, mode: i64) -> PyResult<()> {
        Ok(DemandFields { consistency: consistency as u64, mode: mode as u64, ..Default::default() }
            .check()?)
    }

    #[staticmethod]
    fn demand(
        consistency: i64,
        mode: i64,
        staleness_ms_max: u64,
        session_revision: u64,
    ) -> (u64, u64, u64, bool) {
        let fields = DemandFields {
            consistency: consistency as u64,
            mode: mode as u64,
            session_revision,
            staleness_ms_max,
        };
        let demand = Demand::of(&fields);
        (demand.guarantee, demand.session_revision, demand.staleness_ms_max, fields.any_replica())
    }

    #[staticmethod]
    fn meets_demand(demand: (u64, u64, u64), revision: u64, staleness_ms: Option<u64>) -> bool {
        let (guarantee, session_revision, staleness_ms_max) = demand;
        Demand { guarantee, session_revision, staleness_ms_max }.is_met_locally(revision, staleness_ms)
    }

    #[staticmethod]
    fn is_visible(row: &[u8], group_ms: u64, wall_ms: u64) -> PyResult<Option<bool>> {
        match Found::of(Some(row), group_ms, wall_ms) {
            None => Err(PyValueError::new_err(format!(
                "a stored row of {} bytes has an unknown format",
                row.len()
            ))),
            Some(Found::Overdue) => Ok(None),
            Some(found) => Ok(Some(matches!(found, Found::Row(..)))),
        }
    }

    #[staticmethod]
    fn get_reply<'py>(
        py: Python<'py>,
        call: u64,
        head_only: bool,
        shard_id: &str,
        row: Option<&[u8]>,
        revision: u64,
        guarantee: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut replies = Replies::default();
        let found = Found::of(row, 0, 0).ok_or(ENCODING)?;
        replies.add(&Get { call, head_only }, shard_id, guarantee, found, revision);
        PyBytes::new_with(py, replies.bytes(), |frame| {
            replies.write_to(frame);
            Ok(())
        })
    }

    #[staticmethod]
    fn is_certain_put(operation: &[u8], strict_indexes: Vec<PyRef<'_, IndexEncoder>>) -> PyResult<bool> {
        let indexes: Vec<_> =
            strict_indexes.iter().map(|index| index.of_strict_index()).collect::<PyResult<_>>()?;
        Ok(Put::read(operation).is_some_and(|put| put.is_certain_put(&indexes)))
    }
}
