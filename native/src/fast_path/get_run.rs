//! Encodes the replies to the plain gets of a frame with read barriers, from the rows that Python has read.
//!
//! `reads/turn_reads.py` does the same for STRONG reads, in more steps and with more copies of a value.

use super::gets::{put_barrier, shard_of};
use crate::kv::stored::{data_key, Head, ROW_HEAD};
use crate::proto::{put_bytes, put_head, put_number, Fields, Value};
use crate::schema::{code, guarantee, operation, operation_frame, read_barrier, reply, reply_frame};

/// Limit for one part, whose rows are in memory together.
const GETS_MAX: usize = 32;
/// A frame takes another reply only if its bytes and the next value are no more than this together.
const FRAME_BYTES: usize = 1 << 20;

struct Get {
    call: u64,
    head_only: bool,
}

/// Gets of one shard with the same epoch.
#[derive(Default)]
pub struct Part {
    pub shard_id: String,
    pub epoch: u64,
    /// The keys under which the rows are stored.
    pub keys: Vec<Vec<u8>>,
    gets: Vec<Get>,
    operations: Vec<u8>,
}

#[derive(Default)]
pub struct GetRun {
    pub parts: Vec<Part>,
    /// Groups, each with the index of an entry that a state must have applied.
    pub barriers: Vec<(u64, u64)>,
    /// The operations that are scans, as received.
    pub scans: Vec<Vec<u8>>,
}

/// Serialised replies without their values, and the position of each value in them.
#[derive(Default)]
pub struct Replies<'a> {
    around: Vec<u8>,
    values: Vec<(usize, &'a [u8])>,
    value_bytes: usize,
    pub absent: usize,
}

impl GetRun {
    /// Read a frame. `None`: the frame has no barrier, or something besides gets and scans.
    pub fn of(frame: &[u8]) -> Option<GetRun> {
        let mut run = GetRun::default();
        for field in Fields(frame) {
            match field? {
                (operation_frame::OPERATIONS, Value::Bytes(operation)) => run.add(operation)?,
                (operation_frame::BARRIERS, Value::Bytes(barrier)) => {
                    run.barriers.push(read_barrier(barrier)?)
                }
                _ => return None,
            }
        }
        (!run.barriers.is_empty()).then_some(run)
    }

    fn add(&mut self, operation: &[u8]) -> Option<()> {
        let shard_id = std::str::from_utf8(shard_of(operation)?).ok()?;
        let mut get = Get { call: 0, head_only: false };
        let mut epoch = 0;
        let mut key: &[u8] = &[];
        for field in Fields(operation) {
            match field? {
                (operation::CALL, Value::Number(call)) => get.call = call,
                (operation::EPOCH, Value::Number(number)) => epoch = number,
                (operation::KEY, Value::Bytes(found)) => key = found,
                (operation::HEAD_ONLY, Value::Number(flag)) => get.head_only = flag != 0,
                (operation::SCAN, _) => {
                    self.scans.push(operation.to_vec());
                    return Some(());
                }
                _ => {}
            }
        }
        if epoch == 0 || key.is_empty() {
            return None;
        }
        let fits =
            |part: &Part| part.shard_id == shard_id && part.epoch == epoch && part.gets.len() < GETS_MAX;
        let place = match self.parts.iter().rposition(fits) {
            Some(place) => place,
            None => {
                self.parts.push(Part { shard_id: shard_id.to_owned(), epoch, ..Part::default() });
                self.parts.len() - 1
            }
        };
        let part = &mut self.parts[place];
        part.gets.push(get);
        part.keys.push(data_key(key));
        put_head(&mut part.operations, operation_frame::OPERATIONS, operation.len());
        part.operations.extend_from_slice(operation);
        Some(())
    }

    /// A frame of the parts and the scans at these places. It has the barriers only if it has scans.
    pub fn frame_of(&self, parts: &[usize], scans: &[usize]) -> Vec<u8> {
        let parts = parts.iter().filter_map(|place| self.parts.get(*place));
        let mut frame: Vec<u8> = parts.flat_map(|part| &part.operations).copied().collect();
        if scans.is_empty() {
            return frame;
        }
        for scan in scans.iter().filter_map(|place| self.scans.get(*place)) {
            put_bytes(&mut frame, operation_frame::OPERATIONS, scan);
        }
        for (group, index) in &self.barriers {
            put_barrier(&mut frame, *group, *index);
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

impl Part {
    /// Make the replies. `rows`: the rows of `keys`, in order. `group_ms`: the group time. `wall_ms`: the time
    /// of the clocks, if it is known. `None`: a row has an unknown format, or may have expired although the group time
    /// has not reached its end.
    pub fn replies<'a>(
        &self,
        rows: &[Option<&'a [u8]>],
        revision: u64,
        group_ms: u64,
        wall_ms: Option<u64>,
    ) -> Option<Vec<Replies<'a>>> {
        let mut frames = vec![Replies::default()];
        for (get, row) in self.gets.iter().zip(rows) {
            let found = match row {
                Some(row) => Some((Head::of(row)?, &row[ROW_HEAD..])),
                None => None,
            };
            let found = found.filter(|(head, _)| !head.is_expired(group_ms));
            if found.is_some_and(|(head, _)| {
                head.expire_ms != 0 && wall_ms.is_none_or(|now_ms| head.is_expired(now_ms))
            }) {
                return None;
            }
            let value_bytes = found.map_or(0, |(_, value)| value.len());
            if frames.last().is_some_and(|last| last.bytes() > 0 && last.bytes() + value_bytes > FRAME_BYTES)
            {
                frames.push(Replies::default());
            }
            if let Some(last) = frames.last_mut() {
                last.add(get, self.shard_id.as_bytes(), found, revision);
            }
        }
        Some(frames)
    }
}

impl<'a> Replies<'a> {
    fn add(&mut self, get: &Get, shard_id: &[u8], found: Option<(Head, &'a [u8])>, revision: u64) {
        let mut before = Vec::with_capacity(24);
        let mut after = Vec::with_capacity(90);
        let mut value: &[u8] = &[];
        put_number(&mut before, reply::CALL, get.call);
        match found {
            Some((head, stored)) => {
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
            None => {
                self.absent += 1;
                put_number(&mut before, reply::CODE, code::NOT_FOUND);
                put_bytes(&mut before, reply::MESSAGE, b"key does not exist");
            }
        }
        put_bytes(&mut after, reply::SHARD_ID, shard_id);
        put_number(&mut after, reply::REVISION, revision);
        put_number(&mut after, reply::GUARANTEE, guarantee::LINEARIZABLE);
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
