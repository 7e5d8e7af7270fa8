//! `ScanReader`: one chunk of a scan, a query, a count or a sum, over one or more shards, in bounded steps.
//! `tests/harness/storage/python_reader.py` is a model of it.
//!
//! The rows of several shards are merged by position. They are counted one shard after the other, so the `rest` of such
//! a count only shows that it is incomplete.
//!
//! Invariants:
//! - Each step gets views of the states that the streams show. The caller ensures that.
//! - During a split or merge, two shards may store the same key. Only its owner shows it, and that copy is passed first,
//!   so a chunk that stops after either copy has the row.

mod counting;
mod source;

use self::source::Source;
use super::block_counter::{BlockCounter, SEEK_KEYS};
use super::index::IndexEncoder;
use super::node_scan::NodeScan;
use super::owned_keys::{user_key_of, OwnedKeys};
use super::row_streams::{Bytes, Ranges, Rows};
use super::shard_view::{OpenIndex, ShardView};
use crate::fast_path::node_scan;
use crate::kv::index::totals::Totals;
use crate::kv::index::{after_parts, QUEUE_PREFIX};
use crate::kv::scan::{Capacity, Form, Taken};
use crate::kv::stored::{data_key, Head, DATA};
use crate::limits::READ_AT_ONCE;
use crate::proto::{bytes_field_len, pack, put_bytes, put_head, put_number};
use crate::schema::{code, reply, reply_frame, scan_part};
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyIterator, PyList};
use std::cmp::Ordering;
use std::collections::{BTreeSet, HashMap, HashSet};

/// The positions of invalid rows sort before this.
const FIRST_VALID: &[u8] = b"-";
const POSITIONS_END: &[u8] = b"\xff";

/// `SpecialKeys` of `scans/special_keys.py`.
#[derive(Default, FromPyObject)]
pub struct SpecialKeys {
    expired_ms: HashMap<Vec<u8>, u64>,
    locked: HashSet<Vec<u8>>,
}

impl SpecialKeys {
    fn sorted(&self, owned: OwnedKeys) -> Vec<Vec<u8>> {
        let keys: BTreeSet<_> = self.expired_ms.keys().chain(&self.locked).collect();
        keys.into_iter().filter(|key| owned.contains(key)).cloned().collect()
    }
}

struct Shard {
    owned: OwnedKeys,
    /// Counts first, and leaves the rest to `rows`.
    counter: Option<Box<BlockCounter>>,
    /// The special keys by which the counter's result has yet to be corrected.
    unlocated: Vec<Vec<u8>>,
    located_bytes: usize,
    rows: Rows,
    space_bytes: usize,
    has_begun: bool,
    group_ms: u64,
    /// Looked up at the first row that needs it, because most rows never expire.
    wall_ms: Option<u64>,
    checks_locks: bool,
    special: SpecialKeys,
    /// The entries of locked rows.
    locked: Vec<Vec<u8>>,
}

/// A key of a shard's stream: that of a row, or an entry of the index.
struct StreamKey {
    shard: usize,
    stored: Py<PyBytes>,
    space_bytes: usize,
    position_at: usize,
    /// Where the user's key begins. `None`: the row is hidden, because another shard owns it, or it is of a queue.
    key_at: Option<usize>,
    row: Option<Py<PyBytes>>,
}

impl StreamKey {
    fn without_space<'a>(&'a self, py: Python<'_>) -> &'a [u8] {
        &self.stored.as_bytes(py)[self.space_bytes..]
    }

    fn position<'a>(&'a self, py: Python<'_>) -> &'a [u8] {
        &self.stored.as_bytes(py)[self.position_at..]
    }

    fn user_key<'a>(&'a self, py: Python<'_>) -> Option<&'a [u8]> {
        Some(&self.stored.as_bytes(py)[self.key_at?..])
    }

    fn comes_after(&self, py: Python<'_>, other: &StreamKey, reverse: bool) -> bool {
        match self.position(py).cmp(other.position(py)) {
            Ordering::Equal => self.key_at.is_none(),
            order => order.is_gt() != reverse,
        }
    }
}

#[derive(Default)]
struct Work {
    rows: usize,
    bytes: usize,
    keys: usize,
}

struct Step {
    done: Work,
    max: Work,
}

impl Step {
    fn is_over(&self) -> bool {
        self.done.rows >= self.max.rows
            || self.done.bytes >= self.max.bytes
            || self.done.keys >= self.max.keys
    }

    fn keys_left(&self) -> usize {
        self.max.keys.saturating_sub(self.done.keys)
    }

    fn share(&self) -> f64 {
        let Step { done, max } = self;
        let pairs = [(done.rows, max.rows), (done.bytes, max.bytes), (done.keys, max.keys)];
        pairs.iter().map(|(done, max)| *done as f64 / *max as f64).fold(0.0, f64::max)
    }
}

/// What a reader needs to know a row. A count by blocks is in `Keys`, and begins with the counters of its shards.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    /// In the order of keys: the streams have the rows.
    Rows,
    /// In the order of an index: the rows of its entries are looked up in batches.
    Entries,
    /// `SpecialKeys` say all that the rows would.
    Keys,
}

#[derive(PartialEq, Eq)]
enum State {
    Reading,
    /// With the bound at which the rest begins; empty if there is none.
    Ended(Vec<u8>),
    /// A row of this shard has expired by the clock alone.
    Overdue(usize),
}

#[pyclass(module = "flotta_native")]
pub struct ScanReader {
    shards: Vec<Shard>,
    /// The fields of the `flotta.storage.v1.ScanPart` that describe the states.
    part_tail: Vec<u8>,
    /// Likewise, of the `flotta.storage.v1.Reply`.
    reply_head: Vec<u8>,
    /// `None`: the order is that of the keys.
    encoder: Option<Py<IndexEncoder>>,
    skips_queues: bool,
    ranges: usize,
    /// The key parts that each entry has before its position.
    head_parts: usize,
    reverse: bool,
    form: Form,
    mode: Mode,
    state: State,
    /// The next key of some shards, sorted so that the next of all is the last.
    queue: Vec<StreamKey>,
    /// The other shards that may have keys. They are read from the last to the first.
    to_read: Vec<usize>,
    room: Capacity,
    /// The rows of remembered blocks that may yet be counted without taking any of `room`.
    remembered_room: usize,
    taken: Taken,
    /// Of the entries that a count has taken.
    totals: Option<Totals>,
    skipped: usize,
    last_passed: Option<StreamKey>,
}

#[pymethods]
impl ScanReader {
    #[staticmethod]
    fn of_live_rows<'py>(
        request: &Bound<'py, NodeScan>,
        views: Vec<ShardView<'py>>,
        index: Option<OpenIndex>,
        guarantee: u64,
    ) -> PyResult<Self> {
        Self::new(request, &views, index, guarantee, Source::LiveRows)
    }

    #[staticmethod]
    fn of_rows<'py>(
        request: &Bound<'py, NodeScan>,
        views: Vec<ShardView<'py>>,
        index: Option<OpenIndex>,
        guarantee: u64,
        streams: Vec<Bound<'py, PyIterator>>,
    ) -> PyResult<Self> {
        Self::new(request, &views, index, guarantee, Source::Rows(streams))
    }

    #[staticmethod]
    fn of_keys<'py>(
        request: &Bound<'py, NodeScan>,
        views: Vec<ShardView<'py>>,
        index: Option<OpenIndex>,
        guarantee: u64,
        streams: Vec<Bound<'py, PyIterator>>,
        special_keys: Vec<SpecialKeys>,
    ) -> PyResult<Self> {
        Self::new(request, &views, index, guarantee, Source::Keys(streams, special_keys))
    }

    #[staticmethod]
    fn of_blocks<'py>(
        request: &Bound<'py, NodeScan>,
        views: Vec<ShardView<'py>>,
        index: Option<OpenIndex>,
        guarantee: u64,
        special_keys: Vec<SpecialKeys>,
        ranges: Ranges<'py>,
        block_keys: usize,
    ) -> PyResult<Self> {
        Self::new(request, &views, index, guarantee, Source::Blocks { special_keys, ranges, block_keys })
    }

    fn step(
        &mut self,
        chunk: &Bound<'_, PyAny>,
        rows_max: usize,
        bytes_max: usize,
        keys_max: usize,
        divisor: usize,
    ) -> PyResult<f64> {
        let py = chunk.py();
        let views: Vec<ShardView<'_>> = chunk.getattr(intern!(py, "views"))?.extract()?;
        let [rows, bytes, keys] = [rows_max, bytes_max, keys_max].map(|max| max.div_ceil(divisor));
        let mut step = Step { done: Work::default(), max: Work { rows, bytes, keys } };
        while !self.ended() && !step.is_over() {
            self.count_blocks(chunk, &views, &mut step)?;
            if self.ended() {
                break;
            }
            let mut batch = self.take_batch(py, &mut step)?;
            self.shards.iter().for_each(|shard| shard.rows.pause(py));
            if self.mode == Mode::Entries {
                self.read_rows(py, &views, &mut batch, &mut step)?;
            }
            self.add_batch(py, &views, batch)?;
            if !self.ended() && self.queue.is_empty() && self.to_read.is_empty() {
                self.end(State::Ended(Vec::new()));
            }
        }
        Ok(step.share() / divisor as f64)
    }

    fn stop(&mut self, py: Python<'_>) {
        self.shards.iter_mut().flat_map(|shard| &mut shard.counter).for_each(|counter| counter.end_early());
        if let Some(last) = self.last_passed.as_ref().filter(|_| !self.ended()) {
            self.end(State::Ended([last.position(py), if self.reverse { &[] } else { &[0] }].concat()));
        }
    }

    #[getter]
    fn ended(&self) -> bool {
        self.state != State::Reading
    }

    #[getter]
    fn rest(&self) -> &[u8] {
        let State::Ended(rest) = &self.state else { return &[] };
        rest
    }

    #[getter]
    fn overdue_shard(&self) -> Option<usize> {
        let State::Overdue(place) = self.state else { return None };
        Some(place)
    }

    #[getter]
    fn checks_locks(&self) -> bool {
        self.shards.iter().any(|shard| shard.checks_locks)
    }

    fn locked_entries(&self, place: usize) -> Vec<Vec<u8>> {
        self.shards[place].locked.clone()
    }

    #[pyo3(signature = (*, as_frame=false))]
    fn serialised<'py>(&self, py: Python<'py>, as_frame: bool) -> PyResult<Bytes<'py>> {
        let mut part = Vec::with_capacity(self.rest().len() + self.part_tail.len() + 16);
        put_number(&mut part, scan_part::COUNT, self.taken.count as u64);
        put_bytes(&mut part, scan_part::REST, self.rest());
        part.extend_from_slice(&self.part_tail);
        if let Some(totals) = &self.totals {
            totals.put(&mut part);
        }
        let part_bytes = self.taken.block.len() + part.len();
        let mut frame_head = Vec::new();
        if as_frame {
            frame_head.reserve(self.reply_head.len() + 16);
            let reply_bytes = self.reply_head.len() + bytes_field_len(reply::VALUE, part_bytes);
            put_head(&mut frame_head, reply_frame::REPLIES, reply_bytes);
            frame_head.extend_from_slice(&self.reply_head);
            put_head(&mut frame_head, reply::VALUE, part_bytes);
        }
        PyBytes::new_with(py, frame_head.len() + part_bytes, |mut out| {
            for piece in [&frame_head, &self.taken.block, &part] {
                let (target, after) = out.split_at_mut(piece.len());
                target.copy_from_slice(piece);
                out = after;
            }
            Ok(())
        })
    }
}

impl ScanReader {
    fn new<'py>(
        request: &Bound<'py, NodeScan>,
        views: &[ShardView<'py>],
        index: Option<OpenIndex>,
        guarantee: u64,
        source: Source<'py>,
    ) -> PyResult<Self> {
        let scan = &request.get().0;
        if !source.fits(scan) || views.len() != scan.shards.len() {
            return Err(PyValueError::new_err("the views, streams or special keys do not fit the request"));
        }
        let mode = match source {
            Source::LiveRows | Source::Rows(_) if index.is_some() => Mode::Entries,
            Source::LiveRows | Source::Rows(_) => Mode::Rows,
            Source::Keys(..) | Source::Blocks { .. } => Mode::Keys,
        };
        let shards = source.open(scan, views, index.as_ref().map(|index| index.encoder.get()))?;
        let (reply_head, mut part_tail) = describe_states(scan, views, guarantee)?;
        let has_invalid_rows = index.as_ref().is_some_and(|index| index.has_invalid_rows);
        put_number(&mut part_tail, scan_part::HAS_INVALID_ROWS, has_invalid_rows.into());
        Ok(ScanReader {
            to_read: (0..shards.len()).rev().collect(),
            shards,
            part_tail,
            reply_head,
            skips_queues: index.as_ref().is_some_and(|index| index.skips_queues),
            encoder: index.map(|index| index.encoder),
            ranges: scan.head_count.max(1),
            head_parts: scan.head_parts,
            reverse: scan.reverse,
            form: scan.form,
            mode,
            state: State::Reading,
            queue: Vec::new(),
            room: Capacity {
                rows: scan.rows_max,
                bytes: (scan.bytes_max > 0).then_some(scan.bytes_max),
                is_empty: true,
            },
            remembered_room: scan.remembered_rows_max,
            taken: Taken::default(),
            totals: scan.totals.map(|fields| Totals::new(fields, scan.bytes_max)),
            skipped: 0,
            last_passed: None,
        })
    }

    fn end(&mut self, state: State) {
        assert!(!self.ended(), "a chunk ends once");
        self.state = state;
    }

    /// The next key of one shard. `wanted`: about how many will follow.
    fn next_of(
        &mut self,
        py: Python<'_>,
        place: usize,
        wanted: usize,
        step: &mut Step,
    ) -> PyResult<Option<StreamKey>> {
        let shard = &mut self.shards[place];
        step.done.keys += if shard.has_begun { 1 } else { SEEK_KEYS * self.ranges };
        shard.has_begun = true;
        let Some(stored) = shard.rows.next_key(py, wanted)? else { return Ok(None) };
        if self.ranges > 1 {
            step.done.keys += shard.rows.take_duplicates(py);
        }
        let prefix = self.encoder.as_ref().map_or(DATA, |encoder| encoder.get().prefix());
        let bytes = stored.as_bytes();
        let space_bytes = shard.space_bytes;
        let position_at =
            bytes.len() - after_parts(&bytes[space_bytes + prefix.len()..], self.head_parts).len();
        let key = user_key_of(self.encoder.as_ref().map(Py::get), &bytes[space_bytes..]);
        let is_shown = shard.owned.contains(key) && !(self.skips_queues && key.starts_with(QUEUE_PREFIX));
        let key_at = is_shown.then_some(bytes.len() - key.len());
        Ok(Some(StreamKey {
            shard: place,
            stored: stored.unbind(),
            space_bytes,
            position_at,
            key_at,
            row: None,
        }))
    }

    /// The next key of the scan. `None`: there is none, a counter is next, or the step is over.
    fn next_key(&mut self, py: Python<'_>, wanted: usize, step: &mut Step) -> PyResult<Option<StreamKey>> {
        let is_count = self.form == Form::Count;
        let share = if is_count { wanted } else { wanted / self.shards.len() };
        while let Some(&place) = self.to_read.last() {
            if step.is_over() || self.shards[place].counter.is_some() {
                return Ok(None);
            }
            let next = self.next_of(py, place, share, step)?;
            if is_count && next.is_some() {
                return Ok(next); // its shards are not merged
            }
            self.to_read.pop();
            if let Some(item) = next {
                let comes_later = |other: &StreamKey| other.comes_after(py, &item, self.reverse);
                self.queue.insert(self.queue.partition_point(comes_later), item);
            }
        }
        let next = self.queue.pop();
        self.to_read.extend(next.as_ref().map(|item| item.shard));
        Ok(next)
    }

    /// Takes one key more than fit, which shows where the rest begins. In the order of the keys, they have their rows.
    fn take_batch(&mut self, py: Python<'_>, step: &mut Step) -> PyResult<Vec<StreamKey>> {
        let step_left =
            if self.mode == Mode::Keys { step.keys_left() } else { step.max.rows - step.done.rows };
        let wanted = (self.room.rows + 1).max(self.skipped).min(step_left);
        let count = if self.mode == Mode::Entries { wanted.min(READ_AT_ONCE) } else { wanted };
        let mut batch = Vec::new();
        let mut shown = 0;
        while shown < count {
            let Some(mut item) = self.next_key(py, wanted - shown, step)? else { break };
            shown += usize::from(item.key_at.is_some());
            let needs_row = self.mode != Mode::Keys && item.key_at.is_some();
            step.done.rows += usize::from(needs_row);
            if needs_row && self.mode == Mode::Rows {
                let row = self.shards[item.shard].rows.value(item.stored.bind(py))?;
                step.done.bytes += row.as_bytes().len();
                item.row = Some(row.unbind());
            }
            batch.push(item);
        }
        Ok(batch)
    }

    /// Reads the rows and the locks of entries, with one call for each shard.
    fn read_rows(
        &mut self,
        py: Python<'_>,
        views: &[ShardView<'_>],
        batch: &mut [StreamKey],
        step: &mut Step,
    ) -> PyResult<()> {
        for (place, view) in views.iter().enumerate() {
            let own = batch.iter().enumerate().filter(|(_, item)| item.shard == place);
            let (places, keys): (Vec<usize>, Vec<&[u8]>) =
                own.filter_map(|(at, item)| Some((at, item.user_key(py)?))).unzip();
            if keys.is_empty() {
                continue;
            }
            if self.shards[place].checks_locks {
                let user_keys = PyList::new(py, keys.iter().map(|key| PyBytes::new(py, key)))?;
                let votes = view.writers_of(&user_keys)?;
                let locked = places.iter().zip(votes).filter(|(_, vote)| *vote != 0);
                self.shards[place].locked.extend(locked.map(|(at, _)| batch[*at].without_space(py).to_vec()));
            }
            let row_keys = PyList::new(py, keys.iter().map(|key| PyBytes::new(py, &data_key(key))))?;
            for (at, row) in places.into_iter().zip(view.multi_get(&row_keys)?) {
                step.done.bytes += row.as_ref().map_or(0, |row| row.as_bytes().len());
                batch[at].row = row.map(Bound::unbind);
            }
        }
        Ok(())
    }

    fn add_batch(&mut self, py: Python<'_>, views: &[ShardView<'_>], batch: Vec<StreamKey>) -> PyResult<()> {
        let rows =
            batch.iter().filter_map(|item| Some((item.without_space(py), item.row.as_ref()?.as_bytes(py))));
        self.taken.reserve(self.form, rows);
        let mut buffer = Vec::new();
        for item in batch {
            self.add(&views[item.shard], &item, &mut buffer)?;
            if self.ended() {
                break;
            }
            self.last_passed = Some(StreamKey { row: None, ..item });
        }
        Ok(())
    }

    /// Adds a row to the chunk, skips it, or ends the chunk before it.
    fn add(&mut self, view: &ShardView<'_>, item: &StreamKey, buffer: &mut Vec<u8>) -> PyResult<()> {
        let py = view.py();
        let Some(key) = item.user_key(py) else { return Ok(()) };
        let row = item.row.as_ref().map_or(&[][..], |row| row.as_bytes(py));
        let shard = &mut self.shards[item.shard];
        if shard.special.locked.contains(key) {
            shard.locked.push(item.without_space(py).to_vec());
        }
        // An entry outlives a row that was replaced while it was corrupt.
        let is_stale = self.encoder.as_ref().filter(|_| self.mode == Mode::Entries).is_some_and(|encoder| {
            let position = &item.without_space(py)[encoder.get().prefix().len()..];
            item.row.is_none() || !encoder.get().has_position(buffer, key, row, position)
        });
        let expire_ms = if self.mode != Mode::Keys && !is_stale {
            Head::of(row).ok_or_else(unknown_format)?.expire_ms
        } else {
            shard.special.expired_ms.get(key).copied().unwrap_or(0)
        };
        if is_stale || (1..=shard.group_ms).contains(&expire_ms) {
            self.skipped += 1;
            return Ok(());
        }
        if expire_ms != 0 && expire_ms <= shard.wall_ms(view)? {
            self.end(State::Overdue(item.shard));
            return Ok(());
        }
        let position = item.position(py);
        let is_full = self.totals.as_ref().is_some_and(Totals::is_full);
        if is_full
            || !self.taken.add(&mut self.room, self.form, position, key, row).ok_or_else(unknown_format)?
        {
            self.end(State::Ended([position, if self.reverse { &[0] } else { &[] }].concat()));
        } else if let (Some(totals), Some(encoder)) = (&mut self.totals, &self.encoder) {
            let with_head = &item.without_space(py)[encoder.get().prefix().len()..];
            totals.add(with_head).ok_or_else(|| PyValueError::new_err("an entry has no number to add"))?;
        }
        Ok(())
    }
}

impl Shard {
    fn new(view: &ShardView<'_>, rows: Rows, special: SpecialKeys) -> PyResult<Self> {
        Ok(Shard {
            owned: OwnedKeys::of(view)?,
            counter: None,
            unlocated: Vec::new(),
            located_bytes: 0,
            space_bytes: rows.space_bytes(view.py()),
            rows,
            has_begun: false,
            group_ms: view.group_ms()?,
            wall_ms: None,
            checks_locks: view.checks_locks()?,
            special,
            locked: Vec::new(),
        })
    }

    fn wall_ms(&mut self, view: &ShardView<'_>) -> PyResult<u64> {
        match self.wall_ms {
            Some(wall_ms) => Ok(wall_ms),
            None => Ok(*self.wall_ms.insert(view.wall_ms()?)),
        }
    }
}

/// What the `Reply` and its `ScanPart` say about the request and the states that it reads.
fn describe_states(
    scan: &node_scan::NodeScan,
    views: &[ShardView<'_>],
    guarantee: u64,
) -> PyResult<(Vec<u8>, Vec<u8>)> {
    let revisions: Vec<u64> = views.iter().map(ShardView::revision).collect::<PyResult<_>>()?;
    let state = views[0].state()?;
    let shard_id = scan.shards[0].0.as_bytes();
    let mut head = Vec::with_capacity(64);
    put_number(&mut head, reply::CALL, scan.call);
    put_number(&mut head, reply::CODE, code::OK);
    put_bytes(&mut head, reply::SHARD_ID, shard_id);
    put_number(&mut head, reply::REVISION, revisions[0]);
    put_number(&mut head, reply::GUARANTEE, guarantee);
    let mut part = Vec::with_capacity(64);
    put_number(&mut part, scan_part::SHARD_COUNT, state.shard_count()?);
    put_number(&mut part, scan_part::GUARANTEE, guarantee);
    if scan.is_merged {
        put_bytes(&mut part, scan_part::REVISIONS, &pack(revisions));
    } else {
        put_number(&mut part, scan_part::SHARD_INDEX, state.shard_index()?);
        put_bytes(&mut part, scan_part::SHARD_ID, shard_id);
        put_number(&mut part, scan_part::REVISION, revisions[0]);
    }
    Ok((head, part))
}

fn unknown_format() -> PyErr {
    PyValueError::new_err("a stored row has another format")
}
