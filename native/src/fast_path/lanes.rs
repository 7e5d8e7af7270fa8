//! Takes writes and plain gets out of the frames of gateways, and gives them to the Raft host without Python.
//!
//! Python opens a lane for a shard that this node leads. The lane holds all values that Python would use for a
//! write at this moment. When a write gets its index, the Raft host checks that the shard has not changed since
//! (`log_tail`). It gives refused writes to Python. A lane closes after a second, because its clock drifts.
//! Python closes all lanes at each new map, since that may have other options for tables.
//!
//! The host answers puts and `put_txns` whose result is certain. Python answers the other, *undecided* writes once it
//! has applied them. STRONG reads go to `py::direct_reads` after the host has done their ReadIndex.

use super::answers::{ClientCall, Plan};
use super::gets::{shard_of, FastPathGets};
use super::host::Command;
use super::host::FastPathWrite;
use super::lane::Lane;
use super::puts::Put;
use super::ticket::{InFlight, Ticket};
use super::untimed_ids::StoredIds;
use crate::proto::{bytes_of, Fields, Value};
use crate::raft::error::Fatal;
use crate::schema::{operation, operation_frame};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

const OPEN_US: u64 = 1_000_000;

#[derive(Default)]
pub struct Lanes {
    by_shard: HashMap<Vec<u8>, Lane>,
    /// Shards that this node leads: their groups, and when Python said so.
    led: HashMap<Vec<u8>, (u64, u64)>,
    /// Links of gateways, which have checked their requests.
    pub links: HashSet<u64>,
    /// The number of frames, by how many writes were taken from them.
    pub frames: BTreeMap<usize, u64>,
    pub in_work: Arc<InFlight>,
    /// Python takes all requests above these limits.
    requests_max: u64,
    bytes_max: u64,
    /// Python takes traced requests, and makes spans for them.
    has_spans: bool,
}

impl Lanes {
    pub fn new(requests_max: u64, bytes_max: u64, has_spans: bool) -> Lanes {
        Lanes { requests_max, bytes_max, has_spans, ..Lanes::default() }
    }

    pub fn open(&mut self, shard_id: &[u8], lane: Lane) {
        self.by_shard.insert(shard_id.to_vec(), lane);
    }

    /// Let the host ask for the ReadIndex of gets of this shard.
    pub fn open_gets(&mut self, shard_id: &[u8], group: u64, now_us: u64) {
        self.led.insert(shard_id.to_vec(), (group, now_us));
    }

    /// Leave all requests to Python until it opens lanes again.
    pub fn close(&mut self) {
        self.by_shard.clear();
        self.led.clear();
    }

    /// Leave the shard's writes to Python until it opens the lane again.
    pub fn close_lane(&mut self, shard_id: &[u8]) {
        self.by_shard.remove(shard_id);
    }

    /// Leave the shard's two-phase commits to Python until it opens the lane again.
    pub fn close_to_parts(&mut self, shard_id: &[u8]) {
        if let Some(lane) = self.by_shard.get_mut(shard_id) {
            lane.takes_parts = false;
        }
    }

    /// Take the simple requests out of an `OperationFrame`.
    pub fn sort(&mut self, link: u64, body: Bytes, now_us: u64) -> Sorted {
        let is_closed = self.by_shard.is_empty() && self.led.is_empty();
        if is_closed || !self.links.contains(&link) {
            return Sorted::nothing(body);
        }
        let mut rest = Vec::new();
        let mut puts = Vec::new();
        let mut gets: BTreeMap<Vec<u64>, FastPathGets> = BTreeMap::new();
        let mut plans: HashMap<&[u8], Arc<Plan>> = HashMap::new();
        let mut fields = Fields(&body);
        loop {
            let before = fields.0;
            let field = fields.next();
            let raw = &before[..before.len() - fields.0.len()];
            let operation = match field {
                None => break,
                Some(Some((operation_frame::OPERATIONS, Value::Bytes(operation)))) => operation,
                // Python reports the error.
                Some(_) => return Sorted::nothing(body),
            };
            if !self.has_capacity(operation.len()) || (self.has_spans && is_traced(operation)) {
                rest.extend_from_slice(raw);
            } else if let Some(put) = self.write(operation, || body.slice_ref(raw), link, now_us, &mut plans)
            {
                puts.push(put);
            } else if let Some(groups) = self.led_groups(operation, now_us) {
                let some =
                    gets.entry(groups).or_insert_with_key(|groups| FastPathGets::new(groups.clone(), link));
                some.operations.extend_from_slice(raw);
                some.tickets.push(Ticket::new(&self.in_work, operation.len()));
            } else {
                rest.extend_from_slice(raw);
            }
        }
        if puts.is_empty() && gets.is_empty() {
            return Sorted::nothing(body);
        }
        if !puts.is_empty() {
            *self.frames.entry(puts.len()).or_default() += 1;
        }
        Sorted { rest: rest.into(), puts, gets: gets.into_values().collect() }
    }

    fn has_capacity(&self, operation_bytes: usize) -> bool {
        let (requests, bytes) = self.in_work.now();
        requests < self.requests_max && (bytes == 0 || bytes + operation_bytes as u64 <= self.bytes_max)
    }

    /// The groups of a plain get or a scan that the host may take.
    fn led_groups(&self, operation: &[u8], now_us: u64) -> Option<Vec<u64>> {
        let shards = [shard_of(operation)?].into_iter().chain(bytes_of(operation, operation::MORE_SHARD_IDS));
        let groups = shards.map(|shard_id| {
            let (group, opened_us) = self.led.get(shard_id)?;
            (now_us.saturating_sub(*opened_us) < OPEN_US).then_some(*group)
        });
        groups.collect()
    }

    /// A write that the host may take. `raw`: the operation as a frame of its own.
    fn write<'a>(
        &self,
        operation: &'a [u8],
        raw: impl FnOnce() -> Bytes,
        link: u64,
        now_us: u64,
        plans: &mut HashMap<&'a [u8], Arc<Plan>>,
    ) -> Option<FastPathWrite> {
        let put = Put::read(operation)?;
        let lane = self.by_shard.get(put.shard_id)?;
        let age_us = now_us.saturating_sub(lane.opened_us);
        let is_open = put.epoch == lane.epoch && age_us < OPEN_US;
        if !is_open || !put.fits(lane) || put.began_before(lane.promoted_ms) {
            return None;
        }
        let age_ms = age_us / 1_000;
        let plan = plans.entry(put.shard_id).or_insert_with(|| {
            Arc::new(Plan {
                link,
                applied: lane.applied,
                unlocked: lane.unlocked,
                group_ms: lane.group_ms,
                revision_base: lane.revision_base,
                time_ms: lane.time_ms + age_ms,
                shard_id: put.shard_id.to_vec(),
                stored_ids: StoredIds { none_at: lane.no_untimed_ids_at, until_ms: lane.ids_until_ms },
            })
        });
        let payload = put.entry(lane.stamp_ms + age_ms, lane.default_ttl_ms);
        let put_txn = put.put_txn(lane);
        Some(FastPathWrite {
            group: lane.group,
            ticket: Ticket::new(&self.in_work, payload.len()),
            payload: payload.into(),
            asked: ClientCall { plan: plan.clone(), call: put.call },
            operation: raw(),
            put_txn,
            is_certain: !lane.has_unique_index
                && (put_txn.is_some() || put.is_certain_put(&lane.strict_indexes))
                && put.may_be_new(lane.ids_until_ms),
        })
    }
}

fn is_traced(operation: &[u8]) -> bool {
    Fields(operation).flatten().any(|(field, _)| field == operation::TRACEPARENT)
}

pub struct Sorted {
    /// The requests for Python.
    pub rest: Bytes,
    pub puts: Vec<FastPathWrite>,
    pub gets: Vec<FastPathGets>,
}

impl Sorted {
    fn nothing(body: Bytes) -> Sorted {
        Sorted { rest: body, puts: Vec::new(), gets: Vec::new() }
    }

    /// Give the host its requests, and return the rest.
    pub fn send(self, mut give: impl FnMut(Command) -> Result<(), Fatal>) -> Result<Bytes, Fatal> {
        if !self.puts.is_empty() {
            give(Command::ProposeDirect(self.puts))?;
        }
        if !self.gets.is_empty() {
            give(Command::ReadDirect(self.gets))?;
        }
        Ok(self.rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::entry::Write;
    use crate::proto::{put_bytes, put_number};

    fn operation(call: u64, shard_id: &[u8], more: &[(u64, u64)]) -> Vec<u8> {
        let mut operation = Vec::new();
        for (field, number) in [(1, call), (2, 2), (4, 7)].iter().chain(more) {
            put_number(&mut operation, *field, *number);
        }
        for (field, text) in [(3, shard_id), (5, &b"key"[..]), (6, &b"value"[..])] {
            put_bytes(&mut operation, field, text);
        }
        let mut frame = Vec::new();
        put_bytes(&mut frame, 1, &operation);
        frame
    }

    fn lane() -> Lane {
        Lane {
            group: 4,
            epoch: 7,
            shard_index: 0,
            shard_count: 1,
            has_tags: false,
            applied: 20,
            unlocked: 0,
            revision_base: 100,
            group_ms: 4_990,
            ids_until_ms: 0,
            no_untimed_ids_at: None,
            promoted_ms: 0,
            txn_version_max: 3,
            default_ttl_ms: 0,
            takes_parts: true,
            has_unique_index: false,
            strict_indexes: Vec::new(),
            reserved_keys: Default::default(),
            time_ms: 4_995,
            stamp_ms: 5_000,
            value_bytes_max: 5,
            opened_us: 1_000,
        }
    }

    fn lanes() -> Lanes {
        let mut lanes = Lanes::new(2, 1_000, false);
        lanes.open(b"s", lane());
        lanes.links.insert(3);
        lanes
    }

    #[test]
    fn puts_become_entries_and_other_requests_pass_through() {
        let other = [operation(2, b"s", &[(21, 5), (22, 1)]), operation(3, b"t", &[])].concat();
        let frame = [operation(1, b"s", &[(7, 900)]), other.clone()].concat();
        let mut lanes = lanes();
        let Sorted { rest, puts, .. } = lanes.sort(3, frame.into(), 3_000);
        assert_eq!((rest, puts.len()), (other.into(), 1));
        let write = Write::of(&puts[0].payload).unwrap();
        assert_eq!(
            (write.stamp_ms, write.epoch, write.key, write.value),
            (5_002, 7, &b"key"[..], &b"value"[..])
        );
        assert_eq!((puts[0].group, puts[0].asked.call, puts[0].asked.plan.applied), (4, 1, 20));
        assert_eq!(puts[0].operation, operation(1, b"s", &[(7, 900)]), "as it came");
        assert_eq!(lanes.frames, BTreeMap::from([(1, 1)]));
    }

    #[test]
    fn request_id_decides_whether_the_result_is_certain() {
        let with = |request_id: &[u8]| {
            let mut more = Vec::new();
            put_bytes(&mut more, 23, request_id);
            let plain = operation(1, b"s", &[]);
            let mut frame = Vec::new();
            put_bytes(&mut frame, 1, &[&plain[2..], &more].concat());
            frame
        };
        let mut lanes = lanes();
        let Sorted { rest, puts, .. } = lanes.sort(3, with(b"flotta:5001:x").into(), 4_000);
        assert_eq!((rest.len(), puts.len()), (0, 1));
        let write = Write::of(&puts[0].payload).unwrap();
        assert_eq!(
            (write.stamp_ms, write.request_id, write.value),
            (5_003, &b"flotta:5001:x"[..], &b"value"[..])
        );
        assert_eq!((puts[0].asked.plan.group_ms, puts[0].asked.plan.time_ms), (4_990, 4_998));
        drop(puts);
        // None: Python gets it. Otherwise whether the host may find that its result is certain.
        let certain = |lanes: &mut Lanes, id: &[u8]| {
            lanes.sort(3, with(id).into(), 4_000).puts.first().map(|put| put.is_certain)
        };
        lanes.open(b"s", Lane { ids_until_ms: 5_002, promoted_ms: 5_002, ..lane() });
        assert_eq!(certain(&mut lanes, b"flotta:5001:y"), None, "the source of a mirror may have done it");
        assert_eq!(certain(&mut lanes, b"flotta:5002:y"), Some(false), "a merge may have brought it");
        assert_eq!(certain(&mut lanes, b"flotta:5003:y"), Some(true));
        assert_eq!(certain(&mut lanes, b"of no time"), Some(true));
        let long = [&b"flotta:5003:"[..], &[b'y'; 245]].concat();
        for other in [&b"flotta:5003:\xff"[..], &long] {
            assert_eq!(certain(&mut lanes, other), None);
        }
    }

    #[test]
    fn requests_in_flight_are_bounded() {
        let frame =
            Bytes::from([operation(1, b"s", &[]), operation(2, b"s", &[]), operation(3, b"s", &[])].concat());
        let mut lanes = lanes();
        let Sorted { rest, puts, .. } = lanes.sort(3, frame.clone(), 2_000);
        assert_eq!((rest, puts.len()), (operation(3, b"s", &[]).into(), 2));
        assert_eq!(lanes.in_work.now(), (2, puts.iter().map(|put| put.payload.len() as u64).sum()));
        assert_eq!(lanes.sort(3, frame.clone(), 2_000).puts.len(), 0);
        drop(puts);
        assert_eq!((lanes.in_work.now(), lanes.sort(3, frame, 2_000).puts.len()), ((0, 0), 2));
    }

    #[test]
    fn without_a_lane_everything_passes() {
        let frame = Bytes::from(operation(1, b"s", &[]));
        let is_taken =
            |lanes: &mut Lanes, link, now_us| !lanes.sort(link, frame.clone(), now_us).puts.is_empty();
        assert!(is_taken(&mut lanes(), 3, 1_000_999) && !is_taken(&mut lanes(), 3, 1_001_000));
        assert!(!is_taken(&mut lanes(), 4, 2_000), "a link that checks nothing");
        let mut other = lanes();
        other.by_shard.get_mut(&b"s"[..]).unwrap().epoch = 8;
        assert!(!is_taken(&mut other, 3, 2_000));
        let mut short = lanes();
        short.by_shard.get_mut(&b"s"[..]).unwrap().value_bytes_max = 4;
        assert!(!is_taken(&mut short, 3, 2_000));
        let mut closed = lanes();
        closed.close();
        assert!(!is_taken(&mut closed, 3, 2_000));
        let broken = Bytes::from([operation(1, b"s", &[]), b"\x0a".to_vec()].concat());
        assert_eq!(lanes().sort(3, broken.clone(), 2_000).rest, broken);
    }

    #[test]
    fn ttl_becomes_part_of_the_entry() {
        let Sorted { puts, .. } = lanes().sort(3, operation(1, b"s", &[(20, 900)]).into(), 3_000);
        assert_eq!(Write::of(&puts[0].payload).unwrap().ttl_ms, 900);
        let too_long = operation(1, b"s", &[(20, 1 << 43)]);
        assert_eq!(lanes().sort(3, too_long.clone().into(), 3_000).rest, too_long);
    }

    #[test]
    fn traced_requests_pass_through_when_tracing_is_on() {
        let plain = operation(1, b"s", &[]);
        let trace = b"\x42\x01t\x4a\x01s";
        let traced = Bytes::from([&b"\x0a"[..], &[plain[1] + 6], &plain[2..], trace].concat());
        assert_eq!(lanes().sort(3, traced.clone(), 3_000).puts.len(), 1);
        let mut lanes = Lanes { has_spans: true, ..lanes() };
        assert_eq!(lanes.sort(3, traced.clone(), 3_000).rest, traced);
        assert_eq!(lanes.sort(3, plain.into(), 3_000).puts.len(), 1);
    }

    #[test]
    fn leader_gets_wait_for_their_read_index() {
        let get = |call: u64, shard_id: &[u8]| {
            let mut operation = Vec::new();
            put_number(&mut operation, 1, call);
            put_number(&mut operation, 2, 1);
            put_bytes(&mut operation, 3, shard_id);
            put_bytes(&mut operation, 5, b"key");
            let mut frame = Vec::new();
            put_bytes(&mut frame, 1, &operation);
            frame
        };
        let frame = Bytes::from([get(1, b"s"), get(2, b"t"), operation(3, b"s", &[]), get(4, b"s")].concat());
        let mut lanes = Lanes::new(3, 1_000, false);
        lanes.links.insert(3);
        lanes.open_gets(b"s", 4, 1_000);
        let sorted = lanes.sort(3, frame.clone(), 2_000);
        assert_eq!(
            (sorted.rest, sorted.puts.len()),
            ([get(2, b"t"), operation(3, b"s", &[])].concat().into(), 0)
        );
        let [gets] = &sorted.gets[..] else { panic!("one shard") };
        assert_eq!((&gets.groups, gets.link), (&vec![4], 3));
        assert_eq!(gets.operations, [get(1, b"s"), get(4, b"s")].concat());
        assert_eq!(
            lanes.sort(3, frame.clone(), 2_000).gets[0].operations,
            get(1, b"s"),
            "three are in flight"
        );
        drop(sorted.gets);
        assert_eq!(lanes.in_work.now(), (0, 0));
        assert!(lanes.sort(3, frame.clone(), 1_001_000).gets.is_empty(), "that was a second ago");
        lanes.close();
        assert!(lanes.sort(3, frame, 2_000).gets.is_empty());
    }
}
