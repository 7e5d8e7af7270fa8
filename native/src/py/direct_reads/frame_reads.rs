//! The reads of one frame. Their shards catch up together, and then each read is answered or left.

use super::outlet::Outlet;
use crate::fast_path::demand::Demand;
use crate::fast_path::get_run::{GetRun, Part, Scan};
use crate::fast_path::node_scan;
use crate::py::node_scan::NodeScan;
use crate::py::read_lane::ReadLane;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList, PyTuple};
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Counts {
    pub ok: usize,
    pub absent: usize,
    /// Scans that continue in the node's queue.
    pub queued: usize,
}

/// `ArrivalLimits` of `scans/scan_requests.py`.
#[derive(FromPyObject)]
struct ArrivalLimits {
    steps_max: f64,
    time_ms: u64,
}

/// Its cost in steps, the frame of the reply if the scan has ended, and whether it continues in the node's queue.
type FirstStep<'py> = (f64, Option<Bound<'py, PyBytes>>, bool);

/// The work of the scans that have begun in one wake-up.
#[derive(Default)]
pub struct ScanBudget {
    steps: f64,
}

pub struct FrameReads<'a, 'py> {
    pub owner: &'a Bound<'py, PyAny>,
    pub run: &'a GetRun<'a>,
    pub outlet: &'a mut Outlet<'py>,
    pub counts: Counts,
}

impl<'py> FrameReads<'_, 'py> {
    /// Returns a frame of the requests that are left.
    pub fn answer(&mut self, budget: &mut ScanBudget) -> PyResult<Vec<u8>> {
        let run = self.run;
        let requests: Vec<_> =
            run.scans.iter().map(|scan| node_scan::NodeScan::read(scan.operation).ok()).collect();
        self.catch_up(&requests)?;
        let mut parts_left = Vec::new();
        for (place, part) in run.parts.iter().enumerate() {
            let answered = self.answer_gets(part);
            if self.unless_refused(answered)? != Some(true) {
                parts_left.push(place);
            }
        }
        let scans_left = if requests.is_empty() { Vec::new() } else { self.begin_scans(requests, budget)? };
        Ok(run.frame_of(&parts_left, &scans_left))
    }

    /// Applies the entries that the reads need, in one batch. That may change any replica, so no lane is kept.
    fn catch_up(&self, requests: &[Option<node_scan::NodeScan>]) -> PyResult<()> {
        let py = self.owner.py();
        let parts = self.run.parts.iter();
        let mut shards: BTreeSet<_> = parts.map(|part| (part.shard_id, part.demand.is_strong())).collect();
        for (scan, request) in self.run.scans.iter().zip(requests) {
            let ids = request.iter().flat_map(|request| &request.shards);
            shards.extend(ids.map(|(shard_id, _)| (shard_id.as_str(), scan.demand.is_strong())));
        }
        let mut groups = BTreeSet::new();
        for (shard_id, is_strong) in shards {
            let Some(lane) = ReadLane::of(self.owner, shard_id)? else { continue };
            if !is_strong || self.run.barrier(lane.group).is_some_and(|index| lane.applied < index) {
                groups.insert(lane.group);
            }
        }
        if !groups.is_empty() {
            self.owner.call_method1(intern!(py, "catch_up"), PyTuple::new(py, groups)?)?;
        }
        Ok(())
    }

    /// `None`: the shard cannot answer such a read now.
    fn open(&self, shard_id: &str, epoch: u64, demand: Demand) -> PyResult<Option<ReadLane<'py>>> {
        let Some(lane) = ReadLane::of(self.owner, shard_id)? else { return Ok(None) };
        let is_open = lane.epoch == epoch && lane.meets(self.owner, demand, self.run.barrier(lane.group))?;
        Ok(is_open.then_some(lane))
    }

    /// `None` for an error that the request handler meets again, and reports.
    fn unless_refused<T>(&self, result: PyResult<T>) -> PyResult<Option<T>> {
        let py = self.owner.py();
        match result {
            Err(error) if error.is_instance(py, &self.owner.getattr(intern!(py, "refusals"))?) => Ok(None),
            other => other.map(Some),
        }
    }

    /// The node's `Budget`, unless none of its bytes are taken.
    fn used_budget(&self) -> PyResult<Option<Bound<'py, PyAny>>> {
        let py = self.owner.py();
        let budget = self.owner.getattr(intern!(py, "budget"))?;
        Ok(budget.getattr(intern!(py, "bytes"))?.is_truthy()?.then_some(budget))
    }

    /// False: the gets are left.
    fn answer_gets(&mut self, part: &Part) -> PyResult<bool> {
        let py = self.owner.py();
        let Some(lane) = self.open(part.shard_id, part.epoch, part.demand)? else { return Ok(false) };
        if let Some(budget) = self.used_budget()? {
            if budget.getattr(intern!(py, "full"))?.is_truthy()? {
                return Ok(false);
            }
        }
        let keys = PyList::new(py, part.keys.iter().map(|key| PyBytes::new(py, key)))?;
        if lane.blocks_gets(&keys)? {
            return Ok(false);
        }
        let stored = lane.view.multi_get(&keys)?;
        let rows: Vec<_> = stored.iter().map(|row| row.as_ref().map(|row| row.as_bytes())).collect();
        // For weaker reads group time alone decides. Most rows never expire, so others look up the time only if one may.
        let known_ms = (!part.demand.is_strong()).then_some(0);
        let mut frames = part.replies(&rows, lane.revision, lane.group_ms, known_ms);
        if frames.is_none() && known_ms.is_none() {
            let wall_ms = lane.view.wall_ms()?;
            frames = part.replies(&rows, lane.revision, lane.group_ms, Some(wall_ms));
        }
        let Some(frames) = frames else { return Ok(false) };
        lane.count_reads(rows.len())?;
        self.outlet.send_gets(&frames, rows.len())?;
        let absent: usize = frames.iter().map(|replies| replies.absent).sum();
        self.counts.ok += rows.len() - absent;
        self.counts.absent += absent;
        Ok(true)
    }

    /// Returns the places of the scans that are left.
    fn begin_scans(
        &mut self,
        requests: Vec<Option<node_scan::NodeScan>>,
        budget: &mut ScanBudget,
    ) -> PyResult<Vec<usize>> {
        let py = self.owner.py();
        if let Some(budget) = self.used_budget()? {
            if !budget.call_method1(intern!(py, "has_room_for_rows"), (0,))?.is_truthy()? {
                return Ok((0..requests.len()).collect());
            }
        }
        let limits: ArrivalLimits = self.owner.getattr(intern!(py, "limits"))?.extract()?;
        let until_ms = if requests.len() > 1 { self.now_ms()? + limits.time_ms } else { 0 };
        let mut left = Vec::new();
        for (place, (scan, request)) in self.run.scans.iter().zip(requests).enumerate() {
            if place > 0 && budget.steps < limits.steps_max && self.now_ms()? >= until_ms {
                budget.steps = limits.steps_max;
            }
            let is_taken = match request.filter(|_| budget.steps < limits.steps_max) {
                Some(request) => self.begin_scan(scan, request, budget)?,
                None => false,
            };
            if !is_taken {
                left.push(place);
            }
        }
        Ok(left)
    }

    fn now_ms(&self) -> PyResult<u64> {
        self.owner.call_method0(intern!(self.owner.py(), "now_ms"))?.extract()
    }

    /// False: the scan is left.
    fn begin_scan(
        &mut self,
        scan: &Scan,
        request: node_scan::NodeScan,
        budget: &mut ScanBudget,
    ) -> PyResult<bool> {
        let py = self.owner.py();
        let mut lanes = Vec::new();
        for (shard_id, epoch) in &request.shards {
            let Some(lane) = self.open(shard_id, *epoch, scan.demand)? else { return Ok(false) };
            lanes.push(lane);
        }
        let scanner = self.owner.getattr(intern!(py, "scanner"))?;
        let views: Vec<_> = lanes.iter().map(|lane| &lane.view).collect();
        let connection = &self.outlet.connection;
        let arguments = (NodeScan(request), views, scan.demand.guarantee, scan.operation, connection);
        let stepped = self.unless_refused(scanner.call_method1(intern!(py, "begin_at_once"), arguments))?;
        let (cost, reply, is_queued) =
            stepped.map_or(Ok((1.0, None, false)), |step| step.extract::<FirstStep>())?;
        budget.steps += cost;
        match reply {
            Some(frame) => {
                self.outlet.send_scan(frame)?;
                self.counts.ok += 1;
            }
            None if is_queued => self.counts.queued += 1,
            None => return Ok(false),
        }
        lanes.iter().try_for_each(|lane| lane.count_reads(1))?;
        Ok(true)
    }
}
