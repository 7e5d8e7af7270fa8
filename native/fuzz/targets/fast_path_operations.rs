//! The input is a `flotta.storage.v1.OperationFrame` that a storage node receives from a gateway.

use super::input::split_fields;
use bytes::Bytes;
use flotta_native::fast_path::get_run::GetRun;
use flotta_native::fast_path::host::FastPathWrite;
use flotta_native::fast_path::lane::Lane;
use flotta_native::fast_path::lanes::Lanes;
use flotta_native::fast_path::node_scan::NodeScan;
use flotta_native::fast_path::puts::{puts_in, without_values};
use flotta_native::kv::effects::{is_commit_step, keeps_shard_state};
use flotta_native::kv::entry::{stamp_ms, Write};
use flotta_native::kv::stored::data_key;
use flotta_native::proto::{bytes_in, bytes_of, number_in};

const LINK: u64 = 1;
const REQUESTS_MAX: u64 = 4;
const LANE: Lane = Lane {
    group: 9,
    epoch: 7,
    shard_index: 0,
    shard_count: 1,
    has_tags: false,
    applied: 1,
    unlocked: 1,
    revision_base: 0,
    group_ms: 1_000,
    ids_until_ms: 500,
    no_untimed_ids_at: None,
    promoted_ms: 100,
    txn_version_max: 3,
    default_ttl_ms: 0,
    takes_parts: true,
    has_unique_index: false,
    strict_indexes: Vec::new(),
    reserved_keys: std::collections::BTreeSet::new(),
    time_ms: 1_000,
    stamp_ms: 1_000,
    value_bytes_max: 16,
    opened_us: 0,
};

/// Every operation goes to either the Raft host or Python, exactly once and unchanged.
pub fn check(input: &[u8]) {
    check_gets(input);
    let mut lanes = Lanes::new(REQUESTS_MAX, 1 << 10, true);
    lanes.links.insert(LINK);
    lanes.open(b"s", LANE);
    lanes.open_gets(b"s", LANE.group, 0);
    let sorted = lanes.sort(LINK, Bytes::copy_from_slice(input), 0);
    let Some(mut received) = split_fields(input) else {
        return assert!(sorted.rest == input && sorted.puts.is_empty() && sorted.gets.is_empty());
    };
    let mut routed: Vec<&[u8]> = sorted.puts.iter().map(|put| &put.operation[..]).collect();
    routed.extend(sorted.gets.iter().flat_map(|gets| split_fields(&gets.operations).unwrap()));
    assert_eq!(lanes.in_work.now().0, routed.len() as u64);
    assert!(routed.len() as u64 <= REQUESTS_MAX);
    routed.extend(split_fields(&sorted.rest).unwrap());
    routed.sort_unstable();
    received.sort_unstable();
    assert_eq!(routed, received);
    sorted.puts.iter().for_each(check_write);
    for gets in sorted.gets {
        check_gets(&gets.with_barrier(&[5]).frame);
    }
}

/// The log entry says what the operation said.
fn check_write(put: &FastPathWrite) {
    let operation = bytes_in(&put.operation, 1);
    let [key, value, request_id] = [5, 6, 23].map(|field| bytes_in(operation, field));
    assert_eq!((put.asked.call, LANE.epoch), (number_in(operation, 1), number_in(operation, 4)));
    assert!(stamp_ms(&put.payload) == LANE.stamp_ms && put.payload.ends_with(value));
    if let Some(write) = Write::of(&put.payload) {
        assert_eq!((write.key, write.value, write.request_id), (key, value, request_id));
        assert_eq!(
            [write.expire_at_ms, write.if_version_equals],
            [25, 21].map(|field| number_in(operation, field))
        );
        assert_eq!(write.ttl_ms, if write.is_extended() { 0 } else { number_in(operation, 20) });
        assert!(value.len() <= LANE.value_bytes_max);
        let may_be_refused = write.delete || write.if_not_exists || write.if_version_equals != 0;
        assert!(!(put.is_certain && may_be_refused));
    }
    assert!(keeps_shard_state(&put.payload, |_, _| ()));
    assert_eq!(is_commit_step(&put.payload), (19..=21).contains(&number_in(operation, 2)));
    assert_eq!(puts_in(&put.operation), 1);
    let stripped = without_values(&put.operation);
    assert_eq!([5, 6, 23].map(|field| bytes_in(bytes_in(&stripped, 1), field)), [key, b"", request_id]);
}

/// No get is lost, and each one reads its own key in its own shard and is answered under its own number.
fn check_gets(frame: &[u8]) {
    let Some(run) = GetRun::of(frame, false) else { return };
    let barriers: Vec<_> = bytes_of(frame, 2).map(|sent| (number_in(sent, 1), number_in(sent, 2))).collect();
    assert_eq!(run.barriers, barriers);
    for operation in run.scans.iter().map(|scan| scan.operation) {
        let Ok(scan) = NodeScan::read(operation) else { continue };
        assert_eq!(
            (scan.shards[0].0.as_bytes(), scan.call),
            (bytes_in(operation, 3), number_in(operation, 1))
        );
        assert_eq!(scan.rows_max as u64, number_in(&scan.range, 6));
    }
    let mut count = run.scans.len() + run.others.len();
    for (place, part) in run.parts.iter().enumerate() {
        let replies = part.replies(&vec![None; part.keys.len()], 1, 0, None).unwrap().remove(0);
        let gets = run.frame_of(&[place], &[]);
        let mut written = vec![0; replies.bytes()];
        replies.write_to(&mut written);
        let gets = bytes_of(&gets, 1).skip(run.others.len());
        for ((get, reply), key) in gets.zip(bytes_of(&written, 1)).zip(&part.keys) {
            assert_eq!((part.shard_id.as_bytes(), part.epoch), (bytes_in(get, 3), number_in(get, 4)));
            assert_eq!((key, number_in(reply, 1)), (&data_key(bytes_in(get, 5)), number_in(get, 1)));
            count += 1;
        }
    }
    assert_eq!(count, bytes_of(frame, 1).count());
}
