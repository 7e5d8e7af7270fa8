//! The input is a key or a row from the storage engine, or a row that a storage node has serialised.

use flotta_native::fast_path::get_run::GetRun;
use flotta_native::kv::armada::{self, Chunk};
use flotta_native::kv::scan::{Capacity, Form, Taken};
use flotta_native::kv::stored::{id_by_time_key, split_id_by_time_key, Head, ROW_HEAD};
use flotta_native::proto::{bytes_in, bytes_of, number_in};

const NOW_MS: u64 = 1_000;
/// An `OperationFrame` with a get of `k` and a read barrier.
const GET: &[u8] = b"\x0a\x0a\x10\x01\x1a\x01s\x20\x07\x2a\x01k\x12\x00";
/// A `Txn` that only compares whether `k` exists.
const K_EXISTS: &[u8] = b"\x0a\x03\x0a\x01k";

/// Stored formats round-trip. Gets, scans and transactions agree on whether a row is valid, and the first and
/// the last on whether it has expired.
pub fn check(row: &[u8]) {
    assert!(split_id_by_time_key(row).is_none_or(|(time_ms, tail)| id_by_time_key(time_ms, tail) == row));
    if let Some(value) = armada_value(row) {
        assert!(value.is_empty() || bytes_of(row, 2).any(|sent| sent == value));
    }
    let head = Head::of(row);
    assert!(head.is_none_or(|head| head.row(&row[ROW_HEAD..]) == row));
    let is_live = head.map(|head| !(1..=NOW_MS).contains(&head.expire_ms));
    let expected = is_live.map(|is_live| is_live.then(|| row.to_vec()));
    assert_eq!(read_by_get(row), expected);
    assert_eq!(read_by_scan(row), head.map(|_| row.to_vec()));
    assert_eq!(super::applier::holds(K_EXISTS, b"dk", row, NOW_MS), is_live);
}

/// The row as a client sees it. `None`: it is invalid. `Some(None)`: it has expired.
fn read_by_get(row: &[u8]) -> Option<Option<Vec<u8>>> {
    let run = GetRun::of(GET, false).unwrap();
    let replies = run.parts[0].replies(&[Some(row)], 5, NOW_MS, Some(NOW_MS))?.remove(0);
    let mut frame = vec![0; replies.bytes()];
    replies.write_to(&mut frame);
    Some((replies.absent == 0).then(|| rebuild_row(bytes_in(&frame, 1), 4)))
}

/// The row as a scan shows it. `None`: it is invalid.
fn read_by_scan(row: &[u8]) -> Option<Vec<u8>> {
    let mut room = Capacity { rows: 1, bytes: None, is_empty: true };
    let mut taken = Taken::default();
    assert!(taken.add(&mut room, Form::Rows, b"k", b"k", row)?);
    let entry = bytes_in(&taken.block, 3);
    assert_eq!(armada_value(entry).as_deref(), Some(&row[ROW_HEAD..]));
    Some(rebuild_row(entry, 2))
}

/// In both a `Reply` and a `KeyValue`, the version and the three times follow the value.
fn rebuild_row(message: &[u8], value_field: u64) -> Vec<u8> {
    let [version, create_ms, update_ms, expire_ms] =
        [1, 2, 3, 4].map(|at| number_in(message, value_field + at));
    Head { version, create_ms, update_ms, expire_ms }.row(bytes_in(message, value_field))
}

/// The value that an Armada client gets for a `KeyValue`.
fn armada_value(entry: &[u8]) -> Option<Vec<u8>> {
    let empty = Chunk { rows: 0, bytes: 0, limit: 0, bytes_max: 0 };
    let (count, response, chunk) = armada::pack([entry].into_iter(), false, empty)?;
    assert_eq!((count, chunk.bytes), (1, response.len()));
    Some(bytes_in(bytes_in(&response, 3), 4).to_vec())
}
