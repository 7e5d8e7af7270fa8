//! `FastPathLanes`: gives the Raft host most writes and plain gets of shards that Python has opened
//! (`fast_path/lanes.rs`).
//!
//! The host answers the puts whose result is certain. Python answers the other writes, and `direct_reads` the gets after
//! the host has done their read barriers. `flotta_native.pyi` documents the arguments and results.

use super::fatal_error;
use super::host::RaftHost;
use super::index::IndexEncoder;
use super::link::LinkHub;
use crate::fast_path::lane::Lane;
use crate::fast_path::lanes::Lanes;
use crate::link::lanes::HostLanes;
use bytes::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[pyclass(frozen, module = "flotta_native")]
pub struct FastPathLanes {
    puts: Arc<HostLanes>,
}

#[pymethods]
impl FastPathLanes {
    #[new]
    #[pyo3(signature = (*, requests_max=20_000, bytes_max=256 << 20, has_spans=false))]
    fn new(requests_max: u64, bytes_max: u64, has_spans: bool) -> Self {
        FastPathLanes { puts: Arc::new(HostLanes::new(Lanes::new(requests_max, bytes_max, has_spans))) }
    }

    fn serve(&self, hub: &Bound<'_, LinkHub>, host: &Bound<'_, RaftHost>) -> PyResult<()> {
        let mailbox = host.get().runner.mailbox.clone();
        if !self.puts.propose_to(mailbox) || hub.get().hub.taker.set(self.puts.clone()).is_err() {
            return Err(PyValueError::new_err("the hub or the host has another one"));
        }
        Ok(())
    }

    fn add_link(&self, link: u64) {
        self.puts.lock().links.insert(link);
    }

    fn remove_link(&self, link: u64) {
        self.puts.lock().links.remove(&link);
    }

    #[pyo3(signature = (
        shard_id, group, *, epoch, applied, unlocked, revision_base, group_ms, ids_until_ms, promoted_ms,
        time_ms, stamp_ms, value_bytes_max, takes_parts=false, has_unique_index=false, txn_version_max=2,
        strict_indexes=Vec::new(), shard_index=0, shard_count=0, has_tags=false, reserved_keys=BTreeSet::new(),
        no_untimed_ids_at=None, default_ttl_ms=0, now_us=None
    ))]
    #[allow(clippy::too_many_arguments)] // the keyword options of the contract
    fn open_lane(
        &self,
        shard_id: &str,
        group: u64,
        epoch: u64,
        applied: u64,
        unlocked: u64,
        revision_base: u64,
        group_ms: u64,
        ids_until_ms: u64,
        promoted_ms: u64,
        time_ms: u64,
        stamp_ms: u64,
        value_bytes_max: usize,
        takes_parts: bool,
        has_unique_index: bool,
        txn_version_max: u8,
        strict_indexes: Vec<PyRef<'_, IndexEncoder>>,
        shard_index: u64,
        shard_count: u64,
        has_tags: bool,
        reserved_keys: BTreeSet<Vec<u8>>,
        no_untimed_ids_at: Option<u64>,
        default_ttl_ms: u64,
        now_us: Option<u64>,
    ) -> PyResult<()> {
        let strict_indexes =
            strict_indexes.iter().map(|index| index.of_strict_index()).collect::<PyResult<_>>()?;
        let opened_us = now_us.unwrap_or_else(|| self.puts.now_us());
        let lane = Lane {
            group,
            epoch,
            shard_index,
            shard_count,
            has_tags,
            applied,
            unlocked,
            revision_base,
            group_ms,
            ids_until_ms,
            no_untimed_ids_at,
            default_ttl_ms,
            promoted_ms,
            txn_version_max,
            takes_parts,
            has_unique_index,
            strict_indexes,
            reserved_keys,
            time_ms,
            stamp_ms,
            value_bytes_max,
            opened_us,
        };
        self.puts.lock().open(shard_id.as_bytes(), lane);
        Ok(())
    }

    #[pyo3(signature = (shard_id, group, *, now_us=None))]
    fn open_gets(&self, shard_id: &str, group: u64, now_us: Option<u64>) {
        let now_us = now_us.unwrap_or_else(|| self.puts.now_us());
        self.puts.lock().open_gets(shard_id.as_bytes(), group, now_us);
    }

    #[staticmethod]
    fn answer(py: Python<'_>, hub: &Bound<'_, LinkHub>, link: u64, frame: &[u8]) {
        let hub = &hub.get().hub;
        py.detach(|| hub.answer([(link, frame.to_vec())]));
    }

    fn close_lanes(&self) {
        self.puts.lock().close();
    }

    fn close_lane(&self, shard_id: &str) {
        self.puts.lock().close_lane(shard_id.as_bytes());
    }

    fn close_to_parts(&self, shard_id: &str) {
        self.puts.lock().close_to_parts(shard_id.as_bytes());
    }

    fn in_work(&self) -> (u64, u64) {
        self.puts.lock().in_work.now()
    }

    fn take_counts(&self) -> (BTreeMap<usize, u64>, u64, u64) {
        let mut lanes = self.puts.lock();
        let (lost, unknown) = lanes.in_work.take_failures();
        (std::mem::take(&mut lanes.frames), lost, unknown)
    }

    fn frame<'py>(
        &self,
        host: &Bound<'_, RaftHost>,
        link: u64,
        frame: &Bound<'py, PyBytes>,
        now_us: u64,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let body = Bytes::copy_from_slice(frame.as_bytes());
        let sorted = self.puts.lock().sort(link, body, now_us);
        let rest = sorted.send(|command| host.get().runner.send(command)).map_err(fatal_error)?;
        Ok(PyBytes::new(frame.py(), &rest))
    }
}
