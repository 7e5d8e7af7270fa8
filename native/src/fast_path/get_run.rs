//! Sorts the plain reads of a frame, and encodes the replies to its gets from their rows.

use super::demand::Demand;
use super::gets::{put_barrier, PlainRead};
use super::request::check_key;
use crate::kv::stored::{data_key, Head, ROW_HEAD};
use crate::proto::{put_bytes, put_head, put_number, Fields, Value};
use crate::schema::{code, operation_frame, read_barrier, reply, reply_frame};

/// Limit for one part, whose rows are in memory together.
const GETS_MAX: usize = 32;
/// A frame takes another reply only if its bytes and the next value are no more than this together.
const FRAME_BYTES: usize = 1 << 20;

pub struct Get {
    pub call: u64,
    pub head_only: bool,
}

/// What a read finds under its key.
pub enum Found<'a> {
    Row(Head, &'a [u8]),
    Absent,
    /// The row has expired by the clocks, so the group time must be moved past its expiry first.
    Overdue,
}

impl<'a> Found<'a> {
    /// The group time alone decides what is absent. `None`: the row has an unknown format.
    pub fn of(row: Option<&'a [u8]>, group_ms: u64, wall_ms: u64) -> Option<Found<'a>> {
        let Some(row) = row else { return Some(Found::Absent) };
        Some(match Head::of(row)? {
            head if head.is_expired(group_ms) => Found::Absent,
            head if head.is_expired(wall_ms) => Found::Overdue,
            head => Found::Row(head, &row[ROW_HEAD..]),
        })
    }
}

/// Gets of one shard with the same epoch and demand.
pub struct Part<'a> {
    pub shard_id: &'a str,
    pub epoch: u64,
    pub demand: Demand,
    /// The keys under which the rows are stored.
    pub keys: Vec<Vec<u8>>,
    gets: Vec<Get>,
    operations: Vec<&'a [u8]>,
}

pub struct Scan<'a> {
    /// As received.
    pub operation: &'a [u8],
    pub demand: Demand,
}

#[derive(Default)]
pub struct GetRun<'a> {
    pub parts: Vec<Part<'a>>,
    pub scans: Vec<Scan<'a>>,
    /// Groups, each with the index of an entry that a state must have applied.
    pub barriers: Vec<(u64, u64)>,
    /// The operations that only Python can answer.
    pub others: Vec<&'a [u8]>,
}

/// Serialised replies without their values, and the position of each value in them.
#[derive(Default)]
pub struct Replies<'a> {
    around: Vec<u8>,
    values: Vec<(usize, &'a [u8])>,
    value_bytes: usize,
    pub absent: usize,
}

impl<'a> GetRun<'a> {
    /// Read a frame. `None`: it is all for Python. `has_spans`: traced requests are, too.
    pub fn of(frame: &'a [u8], has_spans: bool) -> Option<GetRun<'a>> {
        let mut run = GetRun::default();
        let mut operations = Vec::new();
        for field in Fields(frame) {
            match field? {
                (operation_frame::OPERATIONS, Value::Bytes(operation)) => operations.push(operation),
                (operation_frame::BARRIERS, Value::Bytes(barrier)) => {
                    run.barriers.push(read_barrier(barrier)?)
                }
                _ => return None,
            }
        }
        for operation in operations {
            if run.add(operation, has_spans).is_none() {
                run.others.push(operation);
            }
        }
        (!run.parts.is_empty() || !run.scans.is_empty()).then_some(run)
    }

    /// The entry that a state of the group must have for the STRONG reads. `None`: they have had no barrier there.
    pub fn barrier(&self, group: u64) -> Option<u64> {
        let indexes = self.barriers.iter().filter(|(other, _)| *other == group).map(|(_, index)| *index);
        indexes.max().filter(|index| *index > 0)
    }

    fn add(&mut self, operation: &'a [u8], has_spans: bool) -> Option<()> {
        let read = PlainRead::of(operation)?;
        let PlainRead { epoch, demand, .. } = read;
        if (demand.is_strong() && self.barriers.is_empty()) || (has_spans && read.is_traced) {
            return None;
        }
        if read.is_scan {
            self.scans.push(Scan { operation, demand });
            return Some(());
        }
        if epoch == 0 || check_key(read.key).is_err() {
            return None;
        }
        let shard_id = std::str::from_utf8(read.shard_id).ok()?;
        let fits = |part: &Part| {
            (part.shard_id, part.epoch, part.demand) == (shard_id, epoch, demand)
                && part.gets.len() < GETS_MAX
        };
        let place = self.parts.iter().rposition(fits).unwrap_or_else(|| {
            let (keys, gets, operations) = Default::default();
            self.parts.push(Part { shard_id, epoch, demand, keys, gets, operations });
            self.parts.len() - 1
        });
        let part = &mut self.parts[place];
        part.gets.push(Get { call: read.call, head_only: read.head_only });
        part.keys.push(data_key(read.key));
        part.operations.push(operation);
        Some(())
    }

    /// A frame of the other operations, and of the parts and the scans at these places. It has the barriers only if it
    /// has scans.
    pub fn frame_of(&self, parts: &[usize], scans: &[usize]) -> Vec<u8> {
        let gets = parts.iter().flat_map(|place| &self.parts[*place].operations);
        let scanning = scans.iter().map(|place| &self.scans[*place].operation);
        let mut frame = Vec::new();
        for operation in self.others.iter().chain(gets).chain(scanning) {
            put_head(&mut frame, operation_frame::OPERATIONS, operation.len());
            frame.extend_from_slice(operation);
        }
        if !scans.is_empty() {
            self.barriers.iter().for_each(|(group, index)| put_barrier(&mut frame, *group, *index));
        }
        frame
    }
}

fn read_barrier(message: &[u8]) -> Option<(u64, u64)> {
    let mut barrier = (0, 0);
    for field in Fields(message) {
        match field? {
            (read_barrier::GROUP_ID, Value::Number(group)) => barrier.0 = group,
            (read_barrier::INDEX, Value::Number(index)) => barrier.1 = index,
            _ => return None,
        }
    }
    Some(barrier)
}

impl Part<'_> {
    /// Make the replies. `rows`: the rows of `keys`, in order. `group_ms`: the group time. `wall_ms`: the time
    /// of the clocks, if it is known. `None`: a row has an unknown format, or may be overdue.
    pub fn replies<'a>(
        &self,
        rows: &[Option<&'a [u8]>],
        revision: u64,
        group_ms: u64,
        wall_ms: Option<u64>,
    ) -> Option<Vec<Replies<'a>>> {
        let mut frames = vec![Replies::default()];
        for (get, row) in self.gets.iter().zip(rows) {
            let found = Found::of(*row, group_ms, wall_ms.unwrap_or(u64::MAX))?;
            let value_bytes = match found {
                Found::Row(_, value) => value.len(),
                Found::Absent => 0,
                Found::Overdue => return None,
            };
            if frames.last().is_some_and(|last| last.bytes() > 0 && last.bytes() + value_bytes > FRAME_BYTES)
            {
                frames.push(Replies::default());
            }
            if let Some(last) = frames.last_mut() {
                last.add(get, self.shard_id, self.demand.guarantee, found, revision);
            }
        }
        Some(frames)
    }
}

impl<'a> Replies<'a> {
    pub fn add(&mut self, get: &Get, shard_id: &str, guarantee: u64, found: Found<'a>, revision: u64) {
        let mut before = Vec::with_capacity(24);
        let mut after = Vec::with_capacity(90);
        let mut value: &[u8] = &[];
        put_number(&mut before, reply::CALL, get.call);
        match found {
            Found::Row(head, stored) => {
                put_number(&mut before, reply::CODE, code::OK);
                if !get.head_only && !stored.is_empty() {
                    value = stored;
                    put_head(&mut before, reply::VALUE, value.len());
                }
                put_number(&mut after, reply::VERSION, head.version);
                put_number(&mut after, reply::CREATE_TIME_MS, head.create_ms);
                put_number(&mut after, reply::UPDATE_TIME_MS, head.update_ms);
                put_number(&mut after, reply::EXPIRE_TIME_MS, head.expire_ms);
            }
            Found::Absent | Found::Overdue => {
                self.absent += 1;
                put_number(&mut before, reply::CODE, code::NOT_FOUND);
                put_bytes(&mut before, reply::MESSAGE, b"key does not exist");
            }
        }
        put_bytes(&mut after, reply::SHARD_ID, shard_id.as_bytes());
        put_number(&mut after, reply::REVISION, revision);
        put_number(&mut after, reply::GUARANTEE, guarantee);
        put_head(&mut self.around, reply_frame::REPLIES, before.len() + value.len() + after.len());
        self.around.extend_from_slice(&before);
        if !value.is_empty() {
            self.values.push((self.around.len(), value));
            self.value_bytes += value.len();
        }
        self.around.extend_from_slice(&after);
    }

    pub fn bytes(&self) -> usize {
        self.around.len() + self.value_bytes
    }

    /// Write the replies into `frame`, which has `bytes()` bytes.
    pub fn write_to(&self, frame: &mut [u8]) {
        let mut from = 0;
        let mut to = 0;
        let mut put = |bytes: &[u8]| {
            frame[to..to + bytes.len()].copy_from_slice(bytes);
            to += bytes.len();
        };
        for (at, value) in &self.values {
            put(&self.around[from..*at]);
            put(value);
            from = *at;
        }
        put(&self.around[from..]);
    }
}
