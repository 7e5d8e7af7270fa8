//! `RowStream`: the rows of one RocksDB iterator in one or more key ranges, merged by their tails.
//! `flotta_replica/merged_keys.py` defines the result.
//!
//! Invariant: when an iterator ends, its status is checked. So a corrupt block is an error, and never the end.

use super::scan_tally::ScanTally;
use crate::kv::block_counts::Span;
use crate::kv::scan::after_prefix;
use pyo3::exceptions::PyException;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator};
use std::collections::VecDeque;
use std::time::Instant;

/// A range that is used more than the others reads ahead by up to this many keys.
const READAHEAD_KEYS: usize = 32;

pub type Bytes<'py> = Bound<'py, PyBytes>;
/// A `KeyRanges`: the prefix, the heads, the bounds of the tails, and whether the order is reversed.
pub type Ranges<'py> = (Bytes<'py>, Vec<Bytes<'py>>, Bytes<'py>, Bytes<'py>, bool);

/// A `RdictIter` and its bound methods.
struct Cursor {
    rows: Py<PyAny>,
    step: Py<PyAny>,
    key: Py<PyAny>,
    tally: Py<ScanTally>,
    /// The iterator points into these objects, so they are dropped after it.
    _owners: Py<PyAny>,
}

impl Cursor {
    /// `None` at the end.
    fn key<'py>(&self, py: Python<'py>) -> PyResult<Option<Bytes<'py>>> {
        let key = self.key.bind(py).call0()?;
        if key.is_none() {
            self.rows.call_method0(py, intern!(py, "status"))?;
            return Ok(None);
        }
        Ok(Some(key.cast_into()?))
    }

    /// Goes to the first key from `bound` on, or in reverse to the last one before it.
    fn seek(&self, py: Python<'_>, bound: &[u8], reverse: bool) -> PyResult<()> {
        let method = if reverse { intern!(py, "seek_for_prev") } else { intern!(py, "seek") };
        self.rows.call_method1(py, method, (PyBytes::new(py, bound),))?;
        self.tally.get().add(1, 0);
        if reverse && self.key(py)?.is_some_and(|key| key.as_bytes() == bound) {
            self.step.call0(py)?;
        }
        Ok(())
    }
}

/// The stored keys in [low, high).
struct KeyRange {
    low: Vec<u8>,
    high: Vec<u8>,
    tail_at: usize,
    last_read: Option<Py<PyBytes>>,
    is_exhausted: bool,
    /// Read, but not returned yet.
    keys: VecDeque<Py<PyBytes>>,
    readahead: usize,
}

impl KeyRange {
    /// The bound of the unread keys, on the side from which they are read.
    fn unread_from(&self, py: Python<'_>, reverse: bool) -> Vec<u8> {
        match &self.last_read {
            Some(key) if reverse => key.as_bytes(py).to_vec(),
            Some(key) => successor(key.as_bytes(py)),
            None if reverse => self.high.clone(),
            None => self.low.clone(),
        }
    }

    /// Whether an iterator at this key has left the range behind. `None`: it is at its end.
    fn is_passed(&self, key: Option<&[u8]>, reverse: bool) -> bool {
        key.is_none_or(|key| if reverse { key < &self.low[..] } else { key >= &self.high[..] })
    }

    fn next_tail<'a>(&'a self, py: Python<'_>) -> Option<&'a [u8]> {
        self.keys.front()?.as_bytes(py).get(self.tail_at..)
    }
}

#[pyclass(module = "flotta_native")]
pub struct RowStream {
    /// `None` after the last row or an error.
    cursor: Option<Cursor>,
    /// Others may move the iterator between two calls.
    is_shared: bool,
    /// The range at whose `last_read` the iterator stands.
    stands_in: Option<usize>,
    /// In the direction of the stream.
    ranges: Vec<KeyRange>,
    /// The ranges that have keys, sorted so that the next key is in the last.
    queue: Vec<usize>,
    /// The ranges that are read when the next key is needed, from the last to the first.
    to_read: Vec<usize>,
    last_tail: Option<Vec<u8>>,
    /// The keys that were dropped because they have that tail too.
    duplicates: usize,
    space: Vec<u8>,
    reverse: bool,
    slow_ns: u128,
    on_slow: Option<Py<PyAny>>,
    errors: Py<PyAny>,
}

#[pymethods]
impl RowStream {
    #[new]
    #[allow(clippy::too_many_arguments)]
    fn new(
        rows: Bound<'_, PyAny>,
        owners: Py<PyAny>,
        is_shared: bool,
        space: &[u8],
        ranges: Ranges<'_>,
        slow_ns: u64,
        on_slow: Option<Py<PyAny>>,
        errors: Py<PyAny>,
    ) -> PyResult<Self> {
        let py = rows.py();
        let (.., reverse) = ranges;
        let range_of = |(stem, Span { low, high }): (Vec<u8>, Span)| KeyRange {
            low,
            high,
            tail_at: stem.len(),
            last_read: None,
            is_exhausted: false,
            keys: VecDeque::new(),
            readahead: 1,
        };
        let ranges: Vec<_> = spans_of(space, &ranges).into_iter().map(range_of).collect();
        let cursor = Cursor {
            step: rows.getattr(if reverse { intern!(py, "prev") } else { intern!(py, "next") })?.unbind(),
            key: rows.getattr(intern!(py, "key"))?.unbind(),
            tally: errors.bind(py).getattr(intern!(py, "tally"))?.cast_into()?.unbind(),
            rows: rows.unbind(),
            _owners: owners,
        };
        Ok(RowStream {
            cursor: Some(cursor),
            is_shared,
            stands_in: None,
            to_read: (0..ranges.len()).rev().collect(),
            ranges,
            queue: Vec::new(),
            last_tail: None,
            duplicates: 0,
            space: space.to_vec(),
            reverse,
            slow_ns: slow_ns.into(),
            on_slow,
            errors,
        })
    }

    fn __iter__(stream: PyRef<'_, Self>) -> PyRef<'_, Self> {
        stream
    }

    fn __next__<'py>(&mut self, py: Python<'py>) -> PyResult<Option<(Bytes<'py>, Bytes<'py>)>> {
        let Some(key) = self.next_key(py, 1)? else { return Ok(None) };
        let value = self.value(&key)?;
        self.pause();
        Ok(Some((PyBytes::new(py, &key.as_bytes()[self.space.len()..]), value)))
    }
}

impl RowStream {
    /// The next stored key. `wanted`: about how many will be taken, which decides how far ranges read ahead.
    fn next_key<'py>(&mut self, py: Python<'py>, wanted: usize) -> PyResult<Option<Bytes<'py>>> {
        let key = if self.ranges.len() == 1 { self.read_key(py, 0) } else { self.merge_key(py, wanted) };
        if !matches!(key, Ok(Some(_))) {
            self.cursor = None;
            self.queue.clear();
            self.to_read.clear();
        }
        key.map_err(|error| self.translate(py, error))
    }

    /// Of the key that was returned last.
    fn value<'py>(&mut self, key: &Bytes<'py>) -> PyResult<Bytes<'py>> {
        self.read_value(key).map_err(|error| self.translate(key.py(), error))
    }

    fn pause(&mut self) {
        if self.is_shared {
            self.stands_in = None;
        }
    }

    fn read_value<'py>(&mut self, key: &Bytes<'py>) -> PyResult<Bytes<'py>> {
        let py = key.py();
        let cursor = self.cursor.as_ref().expect("the stream has just returned a key");
        let current = self.stands_in.and_then(|place| self.ranges[place].last_read.as_ref());
        if !current.is_some_and(|current| current.is(key)) {
            self.stands_in = None;
            cursor.seek(py, key.as_bytes(), false)?;
            cursor.key(py)?;
        }
        Ok(cursor.rows.bind(py).call_method0(intern!(py, "value"))?.cast_into()?)
    }

    fn merge_key<'py>(&mut self, py: Python<'py>, wanted: usize) -> PyResult<Option<Bytes<'py>>> {
        loop {
            let share = wanted / (self.queue.len() + self.to_read.len()).max(1);
            while let Some(place) = self.to_read.pop() {
                self.read_ahead(py, place, share)?;
                self.enqueue(py, place);
            }
            let Some(place) = self.queue.pop() else { return Ok(None) };
            self.to_read.push(place);
            let range = &mut self.ranges[place];
            let key = range.keys.pop_front().expect("a range in the queue has keys").into_bound(py);
            let tail = &key.as_bytes()[range.tail_at..];
            if self.last_tail.as_deref() != Some(tail) {
                tail.clone_into(self.last_tail.get_or_insert_default());
                return Ok(Some(key));
            }
            self.duplicates += 1;
        }
    }

    fn read_ahead(&mut self, py: Python<'_>, place: usize, share: usize) -> PyResult<()> {
        let range = &mut self.ranges[place];
        if !range.keys.is_empty() {
            return Ok(());
        }
        let count = range.readahead.max(share);
        range.readahead = READAHEAD_KEYS.min(2 * count);
        for _ in 0..count {
            let Some(key) = self.read_key(py, place)? else { break };
            self.ranges[place].keys.push_back(key.unbind());
        }
        Ok(())
    }

    fn enqueue(&mut self, py: Python<'_>, place: usize) {
        let tail = self.ranges[place].next_tail(py);
        if tail.is_some() {
            let comes_later = |other: &usize| (self.ranges[*other].next_tail(py) > tail) != self.reverse;
            self.queue.insert(self.queue.partition_point(comes_later), place);
        }
    }

    /// The next key of one range.
    fn read_key<'py>(&mut self, py: Python<'py>, place: usize) -> PyResult<Option<Bytes<'py>>> {
        let range = &self.ranges[place];
        let Some(cursor) = self.cursor.as_ref().filter(|_| !range.is_exhausted) else { return Ok(None) };
        let began = Instant::now();
        if self.stands_in == Some(place) {
            cursor.step.bind(py).call0()?;
            cursor.tally.get().add(0, 1);
        } else {
            cursor.seek(py, &range.unread_from(py, self.reverse), self.reverse)?;
        }
        let took_ns = began.elapsed().as_nanos();
        let key = cursor.key(py)?;
        let key_bytes = key.as_ref().map(|key| key.as_bytes());
        self.stands_in = Some(place);
        if took_ns >= self.slow_ns {
            self.report_slow_step(py, place, key_bytes, took_ns)?;
            self.pause();
        }
        // Later ranges that this step has crossed are empty. A seek for each would pass the same tombstones again.
        let reverse = self.reverse;
        for range in self.ranges[place..].iter_mut().take_while(|range| range.is_passed(key_bytes, reverse)) {
            range.is_exhausted = true;
            self.stands_in = None;
        }
        let range = &mut self.ranges[place];
        let key = key.filter(|_| !range.is_exhausted);
        range.last_read = key.clone().map(Bound::unbind);
        Ok(key)
    }

    /// Reports the keys without rows that lie between the range's last key and `key`.
    fn report_slow_step(
        &self,
        py: Python<'_>,
        place: usize,
        key: Option<&[u8]>,
        took_ns: u128,
    ) -> PyResult<()> {
        let Some(on_slow) = &self.on_slow else { return Ok(()) };
        let range = &self.ranges[place];
        let from = range.unread_from(py, self.reverse);
        let own_key = key.filter(|key| key.starts_with(&self.space));
        let (low, high) = if self.reverse {
            (own_key.map_or_else(|| self.space.clone(), successor), from)
        } else {
            (from, own_key.unwrap_or(&range.high).to_vec())
        };
        let without_space =
            |bound: &[u8]| PyBytes::new(py, bound.get(self.space.len()..).unwrap_or_default());
        on_slow.call1(py, (without_space(&low), without_space(&high), took_ns as u64)).map(drop)
    }

    fn translate(&self, py: Python<'_>, error: PyErr) -> PyErr {
        if !error.is_instance_of::<PyException>(py) {
            return error;
        }
        match self.errors.bind(py).call_method1(intern!(py, "translated"), (error.value(py), "scanning")) {
            Ok(translated) => PyErr::from_value(translated),
            Err(failure) => failure,
        }
    }
}

/// The ranges that are not empty, in the direction of the scan, each with the stem that its tails follow.
pub fn spans_of(space: &[u8], ranges: &Ranges<'_>) -> Vec<(Vec<u8>, Span)> {
    let (prefix, heads, start, end, reverse) = ranges;
    let end = end.as_bytes();
    let span_of = |head: &Bytes<'_>| {
        let stem = [space, prefix.as_bytes(), head.as_bytes()].concat();
        let low = [&stem, start.as_bytes()].concat();
        let high = if end.is_empty() { after_prefix(&stem) } else { [&stem, end].concat() };
        (stem, Span { low, high })
    };
    let mut spans: Vec<_> = heads.iter().map(span_of).filter(|(_, span)| !span.is_empty()).collect();
    if *reverse {
        spans.reverse();
    }
    spans
}

pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Any iterator of rows. A `RowStream` reads a value only on demand, and leaves the space's prefix in its keys.
pub enum Rows {
    Stream(Py<RowStream>),
    /// With the value of its last row.
    Other(Py<PyIterator>, Option<Py<PyBytes>>),
    Empty,
}

impl Rows {
    pub fn new(rows: Bound<'_, PyIterator>) -> Self {
        match rows.cast::<RowStream>() {
            Ok(stream) => Rows::Stream(stream.clone().unbind()),
            Err(_) => Rows::Other(rows.unbind(), None),
        }
    }

    /// The length of the prefix that `next_key` leaves in each key.
    pub fn space_bytes(&self, py: Python<'_>) -> usize {
        match self {
            Rows::Stream(stream) => stream.borrow(py).space.len(),
            Rows::Other(..) | Rows::Empty => 0,
        }
    }

    /// `wanted`: about how many keys will be taken.
    pub fn next_key<'py>(&mut self, py: Python<'py>, wanted: usize) -> PyResult<Option<Bytes<'py>>> {
        match self {
            Rows::Stream(stream) => stream.borrow_mut(py).next_key(py, wanted),
            Rows::Other(rows, last_value) => {
                let Some(row) = rows.bind(py).clone().next() else { return Ok(None) };
                let (key, value): (Bytes<'py>, Bytes<'py>) = row?.extract()?;
                *last_value = Some(value.unbind());
                Ok(Some(key))
            }
            Rows::Empty => Ok(None),
        }
    }

    /// Of the key that was returned last. Call it once at most.
    pub fn value<'py>(&mut self, key: &Bytes<'py>) -> PyResult<Bytes<'py>> {
        match self {
            Rows::Stream(stream) => stream.borrow_mut(key.py()).value(key),
            Rows::Other(_, value) => Ok(value.take().expect("a key was returned").into_bound(key.py())),
            Rows::Empty => unreachable!("no key was returned"),
        }
    }

    /// The number of keys that a merge has read and dropped since the last call.
    pub fn take_duplicates(&self, py: Python<'_>) -> usize {
        let Rows::Stream(stream) = self else { return 0 };
        std::mem::take(&mut stream.borrow_mut(py).duplicates)
    }

    /// Lets the rows of a single range begin again at this bound. False: they cannot, and are unchanged.
    pub fn restart(&self, py: Python<'_>, bound: &[u8]) -> bool {
        let Rows::Stream(stream) = self else { return false };
        let stream = &mut *stream.borrow_mut(py);
        let (Some(_), [range]) = (&stream.cursor, &mut stream.ranges[..]) else { return false };
        let near = if stream.reverse { &mut range.high } else { &mut range.low };
        *near = [&stream.space, bound].concat();
        range.last_read = None;
        stream.stands_in = None;
        true
    }

    /// Call this before anything else reads the view that the rows are from.
    pub fn pause(&self, py: Python<'_>) {
        if let Rows::Stream(stream) = self {
            stream.borrow_mut(py).pause();
        }
    }
}
