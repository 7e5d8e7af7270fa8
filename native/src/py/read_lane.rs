//! A `ReadLane` of `replicas/read_lane.py`: a view of a shard that lasts until its replica changes.
//! `_ReadLane` in `flotta_native.pyi` declares what it has beyond a `ShardView`.

use super::shard_view::ShardView;
use crate::fast_path::demand::Demand;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList};

pub struct ReadLane<'py> {
    lane: Bound<'py, PyAny>,
    /// The same object as `lane`.
    pub view: ShardView<'py>,
    replica: Bound<'py, PyAny>,
    pub group: u64,
    pub epoch: u64,
    pub applied: u64,
    pub revision: u64,
    pub group_ms: u64,
    checks_locks: bool,
}

impl<'py> ReadLane<'py> {
    /// The lane of the shard's present state, which `owner` opens if need be. `None`: the read gate is closed.
    pub fn of(owner: &Bound<'py, PyAny>, shard_id: &str) -> PyResult<Option<Self>> {
        let py = owner.py();
        let lanes = owner.getattr(intern!(py, "lanes"))?.cast_into::<PyDict>()?;
        let lane = match lanes.get_item(shard_id)? {
            Some(lane) if is_current(&lane)? => lane,
            _ => owner.call_method1(intern!(py, "open_lane"), (shard_id,))?,
        };
        if lane.is_none() {
            return Ok(None);
        }
        let view = ShardView::new(lane.clone());
        let replica = lane.getattr(intern!(py, "replica"))?;
        Ok(Some(ReadLane {
            group: replica.getattr(intern!(py, "group"))?.extract()?,
            epoch: view.state()?.epoch()?,
            applied: lane.getattr(intern!(py, "applied"))?.extract()?,
            revision: view.revision()?,
            group_ms: view.group_ms()?,
            checks_locks: view.checks_locks()?,
            lane,
            replica,
            view,
        }))
    }

    /// Whether the state is new enough. `barrier`: the entry that a STRONG read requires, if it has had its barrier.
    pub fn meets(&self, owner: &Bound<'py, PyAny>, demand: Demand, barrier: Option<u64>) -> PyResult<bool> {
        if demand.is_strong() {
            return Ok(barrier.is_some_and(|index| index <= self.applied));
        }
        let staleness_ms = match demand.staleness_ms_max {
            0 => None,
            _ => owner.call_method1(intern!(owner.py(), "staleness_ms"), (self.group,))?.extract()?,
        };
        Ok(demand.is_met_locally(self.revision, staleness_ms))
    }

    /// Whether one of the gets has to wait for a lock, or for the write of a reservation.
    pub fn blocks_gets(&self, row_keys: &Bound<'py, PyList>) -> PyResult<bool> {
        let py = self.view.py();
        let committing = self.replica.getattr(intern!(py, "holds"))?.getattr(intern!(py, "committing"))?;
        if !self.checks_locks && !committing.is_truthy()? {
            return Ok(false);
        }
        self.lane.call_method1(intern!(py, "blocks_gets"), (row_keys,))?.is_truthy()
    }

    pub fn count_reads(&self, reads: usize) -> PyResult<()> {
        let name = intern!(self.view.py(), "reads");
        self.replica.setattr(name, self.replica.getattr(name)?.add(reads)?)
    }
}

fn is_current(lane: &Bound<'_, PyAny>) -> PyResult<bool> {
    let py = lane.py();
    let machine = lane.getattr(intern!(py, "replica"))?.getattr(intern!(py, "machine"))?;
    machine.getattr(intern!(py, "version"))?.eq(lane.getattr(intern!(py, "version"))?)
}
