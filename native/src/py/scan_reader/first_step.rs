//! The first step of a scan that begins when it arrives. A page or a count of one range, in shards without locks, needs
//! no `Chunk` of Python for it.

use super::{ScanReader, Source, SpecialKeys, State, FIRST_VALID, POSITIONS_END};
use crate::fast_path::demand::Demand;
use crate::kv::scan::{after_prefix, Form};
use crate::kv::stored::DATA;
use crate::py::node_scan::NodeScan;
use crate::py::read_lane::ReadLane;
use crate::py::row_streams::{Bytes, Ranges};
use crate::py::shard_view::{OpenIndex, ShardView};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyList};

/// `StepLimits` of `scans/chunks.py`.
#[derive(Clone, Copy, FromPyObject)]
pub struct StepLimits {
    pub rows: usize,
    pub bytes: usize,
    pub keys: usize,
    pub block_keys: usize,
}

/// What a reader needs of a `Chunk`, on live views.
#[pyclass(frozen, module = "flotta_native")]
struct LiveChunk {
    #[pyo3(get)]
    views: Py<PyList>,
    prefix: Vec<u8>,
    start: Vec<u8>,
    end: Vec<u8>,
    reverse: bool,
}

#[pymethods]
impl LiveChunk {
    fn stream_span<'py>(
        &self,
        py: Python<'py>,
        place: usize,
        low: &[u8],
        high: &[u8],
    ) -> PyResult<Bound<'py, PyIterator>> {
        ShardView::new(self.views.bind(py).get_item(place)?).stream_keys(low, high, self.reverse)
    }

    fn stream_rest<'py>(
        &self,
        py: Python<'py>,
        place: usize,
        cut: &[u8],
    ) -> PyResult<Bound<'py, PyIterator>> {
        let start = if cut.is_empty() || self.reverse { &self.start } else { cut };
        let end = if cut.is_empty() || !self.reverse { &self.end } else { cut };
        let high = if end.is_empty() { after_prefix(&self.prefix) } else { [&self.prefix, end].concat() };
        self.stream_span(py, place, &[&self.prefix, start].concat(), &high)
    }
}

impl LiveChunk {
    fn new(
        request: &Bound<'_, NodeScan>,
        lanes: &[ReadLane<'_>],
        index: Option<&OpenIndex>,
    ) -> PyResult<Self> {
        let scan = &request.get().0;
        let bound = |own: &[u8], of_index: &[u8]| {
            Vec::from(if own.is_empty() && index.is_some() { of_index } else { own })
        };
        Ok(LiveChunk {
            views: PyList::new(request.py(), lanes.iter().map(|lane| &lane.view))?.unbind(),
            prefix: index.map_or(DATA, |index| index.encoder.get().prefix()).to_vec(),
            start: bound(&scan.start, FIRST_VALID),
            end: bound(&scan.end, POSITIONS_END),
            reverse: scan.reverse,
        })
    }

    fn ranges<'py>(&self, py: Python<'py>) -> Ranges<'py> {
        let bytes = |bytes: &[u8]| PyBytes::new(py, bytes);
        (bytes(&self.prefix), vec![bytes(b"")], bytes(&self.start), bytes(&self.end), self.reverse)
    }
}

/// A reader that has yet to take its first step.
pub struct NewReader<'py> {
    pub reader: Bound<'py, ScanReader>,
    /// The argument of its steps.
    chunk: Bound<'py, PyAny>,
}

/// How a first step has ended.
pub enum Progress {
    Unfinished,
    /// A row has expired by the clocks alone.
    Overdue,
    /// The chunk is complete, unless it covers a lock.
    Ended,
}

impl<'py> NewReader<'py> {
    pub fn of_chunk(chunk: &Bound<'py, PyAny>) -> PyResult<Self> {
        let reader = chunk.getattr(intern!(chunk.py(), "reader"))?.cast_into()?;
        Ok(NewReader { reader, chunk: chunk.clone() })
    }

    /// `None`: the scan needs a `Chunk`, which may also refuse it.
    pub fn of_lanes(
        request: &Bound<'py, NodeScan>,
        lanes: &[ReadLane<'py>],
        demand: Demand,
        limits: StepLimits,
    ) -> PyResult<Option<Self>> {
        let py = request.py();
        let scan = &request.get().0;
        let is_count = scan.form == Form::Count && scan.head_count == 0 && scan.totals.is_none();
        let has_locks = lanes.iter().any(|lane| lane.checks_locks);
        if !(is_count || request.get().is_plain_page()) || has_locks || !are_alike(lanes)? {
            return Ok(None);
        }
        let mut index = None;
        if let Some(index_id) = scan.index_id {
            let Some(open) = index_of(lanes, index_id)? else { return Ok(None) };
            index = Some(open);
        }
        if is_count && !counts_blocks(lanes, index.as_ref(), demand)? {
            return Ok(None);
        }
        let chunk = LiveChunk::new(request, lanes, index.as_ref())?;
        let views: Vec<_> = lanes.iter().map(|lane| lane.view.clone()).collect();
        let source = if is_count {
            let special_keys = lanes.iter().map(|_| SpecialKeys::default()).collect();
            Source::Blocks { special_keys, ranges: chunk.ranges(py), block_keys: limits.block_keys }
        } else {
            Source::LiveRows
        };
        let mut reader = ScanReader::new(request, &views, index, demand.guarantee, source)?;
        if !demand.is_strong() {
            reader.shards.iter_mut().for_each(|shard| shard.wall_ms = Some(0)); // group time alone decides
        }
        Ok(Some(NewReader { reader: Bound::new(py, reader)?, chunk: Bound::new(py, chunk)?.into_any() }))
    }

    /// Reads that fraction of a step, and returns about how much of a full one it took.
    pub fn step(&self, limits: StepLimits, divisor: usize) -> PyResult<f64> {
        self.reader.borrow_mut().step(&self.chunk, limits.rows, limits.bytes, limits.keys, divisor)
    }

    pub fn progress(&self) -> Progress {
        match self.reader.borrow().state {
            State::Reading => Progress::Unfinished,
            State::Ended(_) => Progress::Ended,
            State::Overdue(_) => Progress::Overdue,
        }
    }

    pub fn reply_frame(&self) -> PyResult<Bytes<'py>> {
        self.reader.borrow().serialised(self.reader.py(), true)
    }
}

/// Whether the shards have one table and shard count.
fn are_alike(lanes: &[ReadLane<'_>]) -> PyResult<bool> {
    for pair in lanes.windows(2) {
        if !pair[0].view.state()?.is_like(&pair[1].view.state()?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The index has invalid rows if it has any in one of the shards. `None`: it is not built in all.
fn index_of(lanes: &[ReadLane<'_>], index_id: u64) -> PyResult<Option<OpenIndex>> {
    let mut chosen = None;
    for lane in lanes {
        let Some(index) = lane.view.index(index_id)? else { return Ok(None) };
        if chosen.is_none() || index.has_invalid_rows {
            chosen = Some(index);
        }
    }
    Ok(chosen)
}

/// Whether each owned key adds one to a count.
fn counts_blocks(lanes: &[ReadLane<'_>], index: Option<&OpenIndex>, demand: Demand) -> PyResult<bool> {
    if index.is_some_and(|index| index.skips_queues) {
        return Ok(false);
    }
    for lane in lanes {
        if lane.may_have_expired_rows(demand)? {
            return Ok(false);
        }
    }
    Ok(true)
}
