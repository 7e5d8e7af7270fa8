//! `DirectReads`: answers the plain gets, pages and counts of gateways' frames, without a turn of Python. Its `owner`
//! is the `FastPathReads` of `serving/fast_path_reads.py`, which it calls for whatever is unusual.
//!
//! It runs on the event loop's thread, because a read needs the GIL and may wait for the disk. The I/O thread and the
//! Raft host must do neither. It also means that no entry is applied, and no database closed, during a read.
//!
//! Invariants:
//! - A read is answered from the present state of its shard, if that has the read's epoch and meets its demand.
//! - Each request is answered, continues in the node's queue of scans, or is returned for the request handler.

mod frame_reads;
mod outlet;

use self::frame_reads::{Counts, FrameReads, ScanBudget};
use self::outlet::Outlet;
use super::link::{event_tuple, LinkHub};
use crate::fast_path::get_run::GetRun;
use crate::link::hub::EventKind;
use crate::locks::lock;
use pyo3::intern;
use pyo3::panic::PanicException;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use std::collections::BTreeMap;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::sync::Mutex;

#[derive(Default)]
struct Totals {
    /// The number of frames, by how many reads were taken from them.
    frames: BTreeMap<usize, u64>,
    ok: usize,
    absent: usize,
}

#[pyclass(frozen, module = "flotta_native")]
pub struct DirectReads {
    has_spans: bool,
    uncounted_bytes: usize,
    totals: Mutex<Totals>,
}

#[pymethods]
impl DirectReads {
    #[new]
    #[pyo3(signature = (*, has_spans, uncounted_bytes))]
    fn new(has_spans: bool, uncounted_bytes: usize) -> Self {
        DirectReads { has_spans, uncounted_bytes, totals: Mutex::default() }
    }

    fn poll<'py>(
        &self,
        owner: &Bound<'py, PyAny>,
        hub: &Bound<'py, LinkHub>,
        take_events: &Bound<'py, PyAny>,
    ) -> PyResult<()> {
        let py = owner.py();
        let hub = &hub.get().hub;
        let connections = owner.getattr(intern!(py, "connections"))?.cast_into::<PyDict>()?;
        let mut budget = ScanBudget::default();
        let mut outlets = BTreeMap::new();
        let events = PyList::empty(py);
        let errors = PyList::empty(py);
        for mut event in py.detach(|| hub.poll()) {
            let link = &event.link;
            if let (EventKind::Frame(body), Some(connection)) =
                (&mut event.what, connections.get_item(link.number)?)
            {
                let outlet = outlets.entry(link.number).or_insert_with(|| {
                    Outlet::new(connection, self.uncounted_bytes.saturating_sub(link.unsent_bytes()))
                });
                // The other events of the poll must arrive, whatever happens to this one.
                let rest = catch_unwind(AssertUnwindSafe(|| self.read(owner, body, outlet, &mut budget)));
                match rest.unwrap_or_else(|_| Err(PanicException::new_err("a direct read has panicked"))) {
                    Ok(None) => {}
                    Ok(Some(rest)) if rest.is_empty() => continue,
                    Ok(Some(rest)) => *body = rest.into(),
                    Err(error) => {
                        errors.append((link.number, error.into_value(py)))?;
                        continue;
                    }
                }
            }
            events.append(event_tuple(py, &event)?)?;
        }
        let replies: Vec<_> =
            outlets.into_iter().filter_map(|(link, outlet)| Some((link, outlet.into_frame()?))).collect();
        if !replies.is_empty() {
            py.detach(|| hub.answer(replies));
        }
        if !events.is_empty() || !errors.is_empty() {
            take_events.call1((events, errors))?;
        }
        Ok(())
    }

    fn take<'py>(
        &self,
        owner: &Bound<'py, PyAny>,
        frame: Bound<'py, PyBytes>,
        connection: Bound<'py, PyAny>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let mut outlet = Outlet::new(connection, 0);
        let rest = self.read(owner, frame.as_bytes(), &mut outlet, &mut ScanBudget::default())?;
        Ok(rest.map_or(frame, |rest| PyBytes::new(owner.py(), &rest)))
    }

    fn take_counts(&self) -> (BTreeMap<usize, u64>, usize, usize) {
        let Totals { frames, ok, absent } = std::mem::take(&mut *lock(&self.totals));
        (frames, ok, absent)
    }
}

impl DirectReads {
    /// Returns a frame of the requests that are left. `None`: the frame stays as it is.
    fn read<'py>(
        &self,
        owner: &Bound<'py, PyAny>,
        frame: &[u8],
        outlet: &mut Outlet<'py>,
        budget: &mut ScanBudget,
    ) -> PyResult<Option<Vec<u8>>> {
        let Some(run) = GetRun::of(frame, self.has_spans) else { return Ok(None) };
        if owner.getattr(intern!(owner.py(), "scanner"))?.is_none() {
            return Ok(None);
        }
        let mut reads = FrameReads { owner, run: &run, outlet, counts: Counts::default() };
        let rest = reads.answer(budget)?;
        let Counts { ok, absent, queued } = reads.counts;
        let taken = ok + absent + queued;
        if taken > 0 {
            let mut totals = lock(&self.totals);
            *totals.frames.entry(taken).or_default() += 1;
            totals.ok += ok;
            totals.absent += absent;
        }
        Ok(Some(rest))
    }
}
