//! `KeyMerge`: a k-way merge of the keys in many ranges of one RocksDB iterator. `flotta_replica/merged_keys.py` defines
//! the result.
//!
//! Invariants: others may move the iterator between two calls. When it ends, its status is checked, so a corrupt block is
//! an error, and never the end.

use crate::fast_path::query::after_prefix;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// A range that is used more than the others reads ahead by up to this many keys.
const READAHEAD_KEYS: usize = 32;
/// A step that takes this long may have passed many tombstones.
const SLOW_STEP: Duration = Duration::from_micros(250);

type Key<'py> = Bound<'py, PyBytes>;
/// A range from whose beginning, in the order of the merge, a step was slow.
type SlowRange = (Vec<u8>, Vec<u8>);

struct KeyRange {
    /// The keys that are not read yet are in [low, high).
    low: Vec<u8>,
    high: Vec<u8>,
    is_exhausted: bool,
    tail_at: usize,
    keys: VecDeque<Py<PyBytes>>,
    readahead: usize,
}

impl KeyRange {
    fn next_tail<'a>(&'a self, py: Python<'_>) -> Option<&'a [u8]> {
        self.keys.front()?.as_bytes(py).get(self.tail_at..)
    }
}

/// A `RdictIter`, during one call.
struct Reader<'py> {
    rows: Bound<'py, PyAny>,
    seek: Bound<'py, PyAny>,
    step: Bound<'py, PyAny>,
    key: Bound<'py, PyAny>,
    reverse: bool,
    /// The key at which the iterator stands; `None` at the end.
    current: Option<Key<'py>>,
    moved_at: Instant,
    slow: Vec<SlowRange>,
}

impl<'py> Reader<'py> {
    fn new(rows: Bound<'py, PyAny>, reverse: bool) -> PyResult<Self> {
        let py = rows.py();
        Ok(Reader {
            seek: rows.getattr(if reverse { intern!(py, "seek_for_prev") } else { intern!(py, "seek") })?,
            step: rows.getattr(if reverse { intern!(py, "prev") } else { intern!(py, "next") })?,
            key: rows.getattr(intern!(py, "key"))?,
            rows,
            reverse,
            current: None,
            moved_at: Instant::now(),
            slow: Vec::new(),
        })
    }

    fn is_before(&self, range: &KeyRange) -> bool {
        match &self.current {
            Some(key) if self.reverse => key.as_bytes() >= &range.high[..],
            Some(key) => key.as_bytes() < &range.low[..],
            None => false,
        }
    }

    fn seek(&mut self, range: &KeyRange) -> PyResult<()> {
        let bound = if self.reverse { &range.high } else { &range.low };
        self.moved_at = Instant::now();
        self.seek.call1((PyBytes::new(self.rows.py(), bound),))?;
        self.load_key(range)?;
        if self.is_before(range) {
            self.step(range)?; // `seek_for_prev` includes its bound
        }
        Ok(())
    }

    fn step(&mut self, range: &KeyRange) -> PyResult<()> {
        self.step.call0()?;
        self.load_key(range)
    }

    fn load_key(&mut self, range: &KeyRange) -> PyResult<()> {
        let now = Instant::now();
        if now - self.moved_at >= SLOW_STEP {
            self.slow.push((range.low.clone(), range.high.clone()));
        }
        self.moved_at = now;
        let key = self.key.call0()?;
        if key.is_none() {
            self.rows.call_method0(intern!(key.py(), "status"))?;
            self.current = None;
        } else {
            self.current = Some(key.cast_into()?);
        }
        Ok(())
    }

    /// Reads from the current key on, until the range has `count` keys or is exhausted.
    fn fill(&mut self, range: &mut KeyRange, count: usize) -> PyResult<()> {
        while let Some(key) = &self.current {
            let bytes = key.as_bytes();
            if bytes < &range.low[..] || bytes >= &range.high[..] {
                break;
            }
            if self.reverse {
                bytes.clone_into(&mut range.high);
            } else {
                bytes.clone_into(&mut range.low);
                range.low.push(0);
            }
            range.keys.push_back(key.clone().unbind());
            if range.keys.len() >= count {
                return Ok(());
            }
            self.step(range)?;
        }
        range.is_exhausted = true;
        Ok(())
    }
}

#[pyclass(module = "flotta_native")]
pub struct KeyMerge {
    /// In the direction of the merge.
    ranges: Vec<KeyRange>,
    /// The places of the ranges that have keys, sorted so that the next key is in the last.
    queue: Vec<usize>,
    /// The range of the last key that was taken. It is read again only when another key is needed.
    taken_from: Option<usize>,
    last_tail: Option<Vec<u8>>,
    has_begun: bool,
    key_at: usize,
    reverse: bool,
}

#[pymethods]
impl KeyMerge {
    #[new]
    fn new(
        space: &[u8],
        prefix: &[u8],
        heads: Vec<Key<'_>>,
        start: &[u8],
        end: &[u8],
        reverse: bool,
    ) -> Self {
        let range_of = |head: &Key<'_>| {
            let stem = [space, prefix, head.as_bytes()].concat();
            KeyRange {
                low: [&stem, start].concat(),
                high: if end.is_empty() { after_prefix(&stem) } else { [&stem, end].concat() },
                is_exhausted: false,
                tail_at: stem.len(),
                keys: VecDeque::new(),
                readahead: 1,
            }
        };
        let mut ranges: Vec<_> = heads.iter().map(range_of).filter(|range| range.low < range.high).collect();
        if reverse {
            ranges.reverse();
        }
        KeyMerge {
            ranges,
            queue: Vec::new(),
            taken_from: None,
            last_tail: None,
            has_begun: false,
            key_at: space.len(),
            reverse,
        }
    }

    fn take<'py>(
        &mut self,
        rows: Bound<'py, PyAny>,
        count: usize,
    ) -> PyResult<(Vec<Key<'py>>, Vec<SlowRange>)> {
        let py = rows.py();
        let mut reader = Reader::new(rows, self.reverse)?;
        if !self.has_begun {
            self.begin(&mut reader, count)?;
        }
        let mut keys = Vec::new();
        while keys.len() < count {
            if let Some(place) = self.taken_from.take() {
                self.refill(&mut reader, place, count - keys.len())?;
                self.enqueue(py, place);
            }
            let Some(place) = self.queue.pop() else { break };
            self.taken_from = Some(place);
            keys.extend(self.pop_key(py, place));
        }
        let own = |bound: &[u8]| bound.get(self.key_at..).unwrap_or_default().to_vec();
        Ok((keys, reader.slow.iter().map(|(low, high)| (own(low), own(high))).collect()))
    }
}

impl KeyMerge {
    /// One pass over all ranges. The iterator never goes back, so it passes each tombstone once at most.
    fn begin(&mut self, reader: &mut Reader<'_>, count: usize) -> PyResult<()> {
        self.has_begun = true;
        let share = count / self.ranges.len().max(1);
        for place in 0..self.ranges.len() {
            let range = &mut self.ranges[place];
            if place == 0 || reader.is_before(range) {
                reader.seek(range)?;
            }
            reader.fill(range, share)?;
            self.enqueue(reader.rows.py(), place);
        }
        Ok(())
    }

    fn refill(&mut self, reader: &mut Reader<'_>, place: usize, wanted: usize) -> PyResult<()> {
        let range = &mut self.ranges[place];
        if range.is_exhausted || !range.keys.is_empty() {
            return Ok(());
        }
        let count = range.readahead.max(wanted / (self.queue.len() + 1));
        range.readahead = READAHEAD_KEYS.min(2 * count);
        reader.seek(range)?;
        reader.fill(range, count)
    }

    fn enqueue(&mut self, py: Python<'_>, place: usize) {
        let tail = self.ranges[place].next_tail(py);
        if tail.is_some() {
            let comes_later = |other: &usize| (self.ranges[*other].next_tail(py) > tail) != self.reverse;
            self.queue.insert(self.queue.partition_point(comes_later), place);
        }
    }

    /// The next key of a range; `None` if the previous key had the same tail.
    fn pop_key<'py>(&mut self, py: Python<'py>, place: usize) -> Option<Key<'py>> {
        let range = &mut self.ranges[place];
        let key = range.keys.pop_front()?.into_bound(py);
        let tail = key.as_bytes().get(range.tail_at..)?;
        if self.last_tail.as_deref() == Some(tail) {
            return None;
        }
        tail.clone_into(self.last_tail.get_or_insert_default());
        if self.key_at == 0 {
            return Some(key);
        }
        Some(PyBytes::new(py, &key.as_bytes()[self.key_at..]))
    }
}
