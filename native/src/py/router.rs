//! `FastPathRouter`: answers most simple requests in a gateway without Python. `flotta_native.pyi` documents its
//! methods.

use super::link::LinkHub;
use super::quota::Quota;
use crate::fast_path::callers::Counted;
use crate::fast_path::commit_parts::divide;
use crate::fast_path::context::Caller;
use crate::fast_path::delivery::Delivery;
use crate::fast_path::job::CallAttempts;
use crate::fast_path::quota::Meter;
use crate::fast_path::request::{Kind, Limits};
use crate::fast_path::router::commits::Home;
use crate::fast_path::router::{Arrival, Bounds, Done};
use crate::fast_path::routes::{Indexes, Route, Table};
use crate::fast_path::scan_request::PageLimits;
use crate::rpc::codec::PREFIX_BYTES;
use crate::rpc::router_driver::RouterDriver;
use bytes::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyTuple};
use std::collections::BTreeMap;
use std::sync::Arc;

#[pyclass(frozen, module = "flotta_native")]
pub struct FastPathRouter {
    pub driver: Arc<RouterDriver>,
}

/// The beginning of each request, the leader's address or "", those of all replicas, the table's number of shards,
/// and the Raft group.
type PyRoute<'py> = (Bound<'py, PyBytes>, String, Vec<String>, u64, u64);
/// The table, shard id, key, transaction and queries of a part.
type PyPart = (String, Vec<u8>, Vec<u8>, Vec<u8>, Vec<Vec<u8>>);
/// For tests: the call, and either its response or the attempts so far. In a gateway, responses go to the clients
/// without Python, which gets only the calls that the router cannot finish.
type PyDone<'py> = (u64, Option<Bound<'py, PyBytes>>, Option<Bound<'py, PyTuple>>);
/// See `FastPathRouter.take_counts` in `flotta_native.pyi`.
type PyTimes = (String, Vec<u64>, f64, u64);
type PyCounts = (Vec<(u8, u64, u64)>, Vec<(String, u64)>, BTreeMap<usize, u64>, Vec<PyTimes>, Counted);

pub fn tried_tuple<'py>(py: Python<'py>, tried: &CallAttempts) -> PyResult<Bound<'py, PyTuple>> {
    let attempts = tried.attempts.iter().map(|attempt| {
        let (reply, why, sent) = match &attempt.delivery {
            Delivery::Replied(reply) => (Some(PyBytes::new(py, reply)), "", true),
            Delivery::Lost(why) => (None, &**why, true),
            Delivery::NotSent(why) => (None, &**why, false),
        };
        (attempt.place, &*attempt.address, attempt.shard_count, reply, why, sent).into_pyobject(py)
    });
    let attempts = attempts.collect::<PyResult<Vec<_>>>()?;
    (tried.age_us as f64 / 1_000.0, PyTuple::new(py, attempts)?).into_pyobject(py)
}

#[pymethods]
impl FastPathRouter {
    #[new]
    #[pyo3(signature = (
        *, calls_max=20_000, bytes_max=256 << 20, link_calls_max=10_000, link_bytes_max=64 << 20,
        value_bytes_max=16 << 20, items_max=1_000, batch_bytes_max=33 << 19, attempt_ms=1_500, default_ms=5_000,
        longest_ms=60_000, time_bounds_s=vec![], has_spans=false, tenant_rate=0, principal_rate=0,
    ))]
    #[allow(clippy::too_many_arguments)] // the keyword options of the contract
    fn new(
        calls_max: usize,
        bytes_max: usize,
        link_calls_max: usize,
        link_bytes_max: usize,
        value_bytes_max: usize,
        items_max: usize,
        batch_bytes_max: usize,
        attempt_ms: u64,
        default_ms: u64,
        longest_ms: u64,
        time_bounds_s: Vec<f64>,
        has_spans: bool,
        tenant_rate: u64,
        principal_rate: u64,
    ) -> Self {
        let driver = RouterDriver::new(Bounds {
            calls_max,
            bytes_max,
            link_calls_max,
            link_bytes_max,
            requests: Limits { value_bytes_max, items_max, batch_bytes_max, has_spans },
            attempt_us: attempt_ms * 1_000,
            default_us: default_ms * 1_000,
            longest_us: longest_ms * 1_000,
            slots_us: time_bounds_s.iter().map(|bound_s| (bound_s * 1e6).round() as u64).collect(),
            tenant_rate,
            principal_rate,
        });
        FastPathRouter { driver: Arc::new(driver) }
    }

    fn send_by(&self, hub: &Bound<'_, LinkHub>) -> PyResult<()> {
        let hub = &hub.get().hub;
        if hub.taker.set(self.driver.clone()).is_err() || !self.driver.send_by(Arc::downgrade(hub)) {
            return Err(PyValueError::new_err("the router or the hub has another one"));
        }
        Ok(())
    }

    #[pyo3(signature = (name, has_tags, routes, places, *, is_mirror=false, writable_id=None, indexes=Indexes::new(),
        has_unique_index=false))]
    #[allow(clippy::too_many_arguments)]
    fn set_table(
        &self,
        name: &str,
        has_tags: bool,
        routes: Vec<PyRoute<'_>>,
        places: Vec<Option<u32>>,
        is_mirror: bool,
        writable_id: Option<String>,
        indexes: Indexes,
        has_unique_index: bool,
    ) -> PyResult<()> {
        let routes = routes.into_iter().map(|(head, leader, replicas, shard_count, group)| {
            let replicas = replicas.into_iter().map(Into::into).collect();
            Arc::new(Route {
                head: head.as_bytes().to_vec(),
                leader: leader.into(),
                replicas,
                shard_count,
                group,
            })
        });
        let places = places.into_iter().map(|place| place.unwrap_or(u32::MAX)).collect();
        let table = Table {
            has_tags,
            is_mirror,
            writable_id,
            indexes,
            has_unique_index,
            routes: routes.collect(),
            places,
            requests: 0,
        };
        self.driver.lock().set_table(name, table);
        Ok(())
    }

    fn set_map_version(&self, version: u64) {
        self.driver.lock().map_version = version;
    }

    fn divide(&self, request: &[u8]) -> Option<Vec<PyPart>> {
        let parts = divide(request, &self.driver.lock().tables)?.into_iter().map(|part| {
            let queries = part.queries.into_iter().map(|query| query.0).collect();
            (part.table.into(), part.route.shard_id().into(), part.key, part.txn, queries)
        });
        Some(parts.collect())
    }

    fn set_home(&self, group: u64, fence: u64, nonce: u64) {
        self.driver.lock().set_home(group, Home { fence, nonce, answered_us: None });
    }

    fn set_suspect(&self, group: u64, is_suspect: bool) {
        self.driver.lock().set_suspect(group, is_suspect);
    }

    fn is_suspect(&self, group: u64) -> bool {
        self.driver.lock().is_suspect(group)
    }

    fn drop_table(&self, name: &str) {
        self.driver.lock().drop_table(name);
    }

    fn add_link(&self, link: u64, address: &str) {
        self.driver.lock().links.add(link, address);
    }

    fn leave_link(&self, link: u64) {
        self.driver.lock().links.leave(link);
    }

    #[pyo3(signature = (link, now_us=None))]
    fn suspect_link(&self, link: u64, now_us: Option<u64>) {
        self.driver.suspect_link(link, now_us.unwrap_or_else(|| self.driver.now_us()));
    }

    fn remove_link(&self, link: u64) -> bool {
        self.driver.remove_link(link)
    }

    fn allow_all(&self, allows_all: bool) {
        let mut router = self.driver.lock();
        router.permissions.forget();
        router.permissions.allows_all = allows_all;
    }

    #[pyo3(signature = (authorization, table, *, writes, quota=None, valid_ms=u64::MAX, now_us=None))]
    fn allow(
        &self,
        authorization: Option<&str>,
        table: &str,
        writes: bool,
        quota: Option<(Bound<'_, Quota>, f64)>,
        valid_ms: u64,
        now_us: Option<u64>,
    ) {
        let kind = if writes { Kind::Put } else { Kind::Get };
        let now_us = now_us.unwrap_or_else(|| self.driver.now_us());
        let meter = quota.map(|(quota, now_ms)| Meter::new(quota.get().0.clone(), now_ms, now_us));
        let valid_us = valid_ms.saturating_mul(1_000);
        self.driver.lock().permissions.allow(authorization, table, kind, meter, valid_us, now_us);
    }

    #[pyo3(signature = (tenant, principal, *, now_us=None))]
    fn admit(&self, tenant: &str, principal: &str, now_us: Option<u64>) -> (u64, u64) {
        let mut router = self.driver.lock();
        router.rates.admit(Caller { tenant, principal }, now_us.unwrap_or_else(|| self.driver.now_us()))
    }

    fn limit_pages(&self, rows_max: u64, page_bytes_max: u64, bytes_max: u64) {
        let pages = &mut self.driver.lock().pages;
        pages.limits = PageLimits { rows_max, bytes_max: page_bytes_max };
        pages.bytes_max = bytes_max;
    }

    fn set_stalled(&self, shard_id: &str, is_stalled: bool) {
        let shards = &mut self.driver.lock().stalled_shards;
        if is_stalled {
            shards.insert(shard_id.as_bytes().into());
        } else {
            shards.remove(shard_id.as_bytes());
        }
    }

    fn remember_range(&self, query: &[u8]) {
        self.driver.lock().pages.ranges.remember(query);
    }

    fn page_bytes(&self) -> u64 {
        self.driver.lock().pages.bytes()
    }

    fn calls_open(&self) -> usize {
        self.driver.lock().calls()
    }

    fn bytes_open(&self) -> usize {
        self.driver.lock().bytes
    }

    fn open_on(&self, link: u64) -> (usize, usize) {
        self.driver.lock().links.get(link).map_or((0, 0), |link| (link.calls, link.bytes))
    }

    fn sent_by(&self, link: u64) -> (u64, u64) {
        self.driver.lock().links.get(link).map_or((0, 0), |link| link.sent)
    }

    fn take_counts(&self) -> PyCounts {
        let mut counts = self.driver.lock().take_counts();
        let answered = counts.answered.iter().enumerate().filter(|(_, counts)| **counts != [0, 0]);
        let answered = answered.map(|(kind, [done, absent])| (kind as u8, *done, *absent)).collect();
        let methods = counts.methods.into_iter();
        let methods = methods
            .map(|(path, times)| (path, times.slots, times.total_us as f64 / 1e6, times.cancelled))
            .collect();
        (answered, counts.tables, counts.passes, methods, counts.callers.take())
    }

    // ---- for tests, which drive a router without a server

    fn serve(&self, paths: Vec<String>) {
        self.driver.lock().serve(paths.iter().map(String::as_str));
    }

    #[pyo3(signature = (call, method, message, *, authorization=None, remaining_ms=None, now_us))]
    fn offer(
        &self,
        call: u64,
        method: usize,
        message: &Bound<'_, PyBytes>,
        authorization: Option<&str>,
        remaining_ms: Option<f64>,
        now_us: u64,
    ) -> bool {
        let message = Bytes::copy_from_slice(message.as_bytes());
        let remaining_us = remaining_ms.map(|remaining_ms| (remaining_ms * 1_000.0) as u64);
        let arrival = Arrival { call, method, message: &message, authorization, remaining_us };
        self.driver.lock().offer(&arrival, None, now_us).is_ok()
    }

    fn take_frames<'py>(&self, py: Python<'py>) -> Vec<(u64, Bound<'py, PyBytes>)> {
        let frames = self.driver.lock().take_frames();
        frames.into_iter().map(|frame| (frame.link, PyBytes::new(py, &frame.body))).collect()
    }

    fn replied<'py>(&self, link: u64, frame: &Bound<'py, PyBytes>, now_us: u64) -> Bound<'py, PyBytes> {
        let body = Bytes::copy_from_slice(frame.as_bytes());
        PyBytes::new(frame.py(), &self.driver.lock().replied(link, body, now_us))
    }

    fn lose_link(&self, link: u64, reason: &str, now_us: u64) {
        self.driver.lock().lose_link(link, reason, now_us);
    }

    fn forget(&self, call: u64, now_us: u64) {
        self.driver.lock().forget(call, now_us);
    }

    fn expire(&self, now_us: u64) -> Option<u64> {
        let mut router = self.driver.lock();
        router.expire(now_us);
        router.due_us()
    }

    fn take_done<'py>(&self, py: Python<'py>) -> PyResult<Vec<PyDone<'py>>> {
        let done = self.driver.lock().take_done();
        let tuples = done.iter().map(|done| match done {
            Done::Answer(call, framed) => Ok((*call, Some(PyBytes::new(py, &framed[PREFIX_BYTES..])), None)),
            Done::Back(call, _, tried) | Done::More(call, tried) => {
                Ok((*call, None, Some(tried_tuple(py, tried)?)))
            }
        });
        tuples.collect()
    }
}
