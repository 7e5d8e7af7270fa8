//! A `ReadLane` of `replicas/read_lane.py`: a view of a shard that lasts until its replica changes.

use crate::fast_path::demand::Demand;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyDict;

pub struct ReadLane<'py> {
    pub view: Bound<'py, PyAny>,
    pub replica: Bound<'py, PyAny>,
    pub group: u64,
    pub epoch: u64,
    pub applied: u64,
    pub revision: u64,
    pub group_ms: u64,
    pub checks_locks: bool,
}

impl<'py> ReadLane<'py> {
    /// The lane of the shard's present state, which `owner` opens if need be. `None`: the read gate is closed.
    pub fn of(owner: &Bound<'py, PyAny>, shard_id: &str) -> PyResult<Option<Self>> {
        let py = owner.py();
        let lanes = owner.getattr(intern!(py, "lanes"))?.cast_into::<PyDict>()?;
        let view = match lanes.get_item(shard_id)? {
            Some(view) if is_current(&view)? => view,
            _ => owner.call_method1(intern!(py, "open_lane"), (shard_id,))?,
        };
        if view.is_none() {
            return Ok(None);
        }
        let replica = view.getattr(intern!(py, "replica"))?;
        Ok(Some(ReadLane {
            group: replica.getattr(intern!(py, "group"))?.extract()?,
            epoch: view.getattr(intern!(py, "state"))?.getattr(intern!(py, "epoch"))?.extract()?,
            applied: view.getattr(intern!(py, "applied"))?.extract()?,
            revision: view.getattr(intern!(py, "revision"))?.extract()?,
            group_ms: view.getattr(intern!(py, "group_ms"))?.extract()?,
            checks_locks: view.getattr(intern!(py, "checks_locks"))?.extract()?,
            replica,
            view,
        }))
    }

    /// Whether the state is new enough. `barrier`: the entry that a STRONG read requires, if it has had its barrier.
    pub fn meets(&self, owner: &Bound<'py, PyAny>, demand: Demand, barrier: Option<u64>) -> PyResult<bool> {
        if demand.is_strong() {
            return Ok(barrier.is_some_and(|index| index <= self.applied));
        }
        if self.revision < demand.session_revision {
            return Ok(false);
        }
        if demand.staleness_ms_max == 0 {
            return Ok(true);
        }
        let staleness_ms: Option<u64> =
            owner.call_method1(intern!(owner.py(), "staleness_ms"), (self.group,))?.extract()?;
        Ok(staleness_ms.is_some_and(|staleness_ms| staleness_ms <= demand.staleness_ms_max))
    }

    /// Whether a get may have to wait for a lock, or for the write of a reservation.
    pub fn may_block_gets(&self) -> PyResult<bool> {
        let py = self.view.py();
        let committing = self.replica.getattr(intern!(py, "holds"))?.getattr(intern!(py, "committing"))?;
        Ok(self.checks_locks || committing.is_truthy()?)
    }

    /// The `OpenIndex`, or Python's None if the index is not built.
    pub fn index(&self, index_id: u64) -> PyResult<Bound<'py, PyAny>> {
        let py = self.view.py();
        let open = self.view.getattr(intern!(py, "indexes"))?.cast_into::<PyDict>()?;
        match open.get_item(index_id)? {
            Some(index) => Ok(index),
            None => self.view.call_method1(intern!(py, "index"), (index_id,)),
        }
    }

    pub fn count_reads(&self, reads: usize) -> PyResult<()> {
        let name = intern!(self.view.py(), "reads");
        self.replica.setattr(name, self.replica.getattr(name)?.add(reads)?)
    }
}

fn is_current(view: &Bound<'_, PyAny>) -> PyResult<bool> {
    let py = view.py();
    let machine = view.getattr(intern!(py, "replica"))?.getattr(intern!(py, "machine"))?;
    machine.getattr(intern!(py, "version"))?.eq(view.getattr(intern!(py, "version"))?)
}
