//! A client's value, under an index of each type. Its position must split into the parts and the key again, and must
//! not depend on the space around the value.

use flotta_native::kv::index::{CurrentEncoder, Encoder, INVALID, MISFIT, NULL};
use flotta_native::kv::stored::Head;
use flotta_native::limits::{INDEXED_BYTES_MAX, LIST_ITEMS_MAX, POSITIONS_BYTES_MAX};

const KEY: &[u8] = b"{#}k#";

pub fn check(input: &[u8]) {
    let create_ms = input.iter().take(input.len() % 9).fold(0, |time, byte| (time << 8) | u64::from(*byte));
    let head = Head { version: 1, create_ms, update_ms: 0, expire_ms: 0 };
    let rows = [head.row(input), head.row(&[&b" "[..], input, &b"\n"[..]].concat())];
    for kind in 1..=10 {
        check_second_extraction(kind, None, &rows);
        check_second_extraction(kind, Some(input.len() % 2), &rows);
    }
    for kind in 1..=7 {
        let fields = ["a", "b.c", "$tag", "$created"].map(|path| (path.to_string(), kind, Vec::new()));
        let encoder = Encoder::new(fields.to_vec(), true).unwrap();
        let mut position = Vec::new();
        let mut padded = Vec::new();
        encoder.put_position(&mut position, KEY, &rows[0]);
        encoder.put_position(&mut padded, KEY, &rows[1]);
        assert_eq!(position, padded);
        let parts = position.strip_suffix(KEY).unwrap();
        if parts != [INVALID] {
            assert!(parts.len() <= INDEXED_BYTES_MAX && parts.ends_with(b"#"));
            assert_eq!(parts.iter().filter(|byte| **byte <= b'#').count(), 4);
            assert!(parts.starts_with(NULL) || parts.starts_with(&[b"?sifbdtu"[kind], b':']));
        }
    }
}

fn check_second_extraction(kind: usize, list_at: Option<usize>, [row, padded]: &[Vec<u8>; 2]) {
    let fields = ["a", "b.c", "$tag"].map(|path| (path.to_string(), kind, Vec::new())).to_vec();
    let positions = CurrentEncoder::new(fields.clone(), true, list_at, true).unwrap().positions(KEY, row);
    assert_eq!(
        positions,
        CurrentEncoder::new(fields.clone(), true, list_at, true).unwrap().positions(KEY, padded)
    );
    assert!((1..=LIST_ITEMS_MAX + 1).contains(&positions.len()));
    assert!(positions.iter().map(Vec::len).sum::<usize>() <= POSITIONS_BYTES_MAX);
    let is_invalid = positions[0][0] == INVALID;
    let with_parts = if is_invalid { &positions[1..] } else { &positions[..] };
    for position in with_parts {
        let parts = position.strip_suffix(KEY).unwrap();
        assert_eq!(parts.iter().filter(|byte| **byte == b'#').count(), 3);
        assert!(is_invalid || !parts.ends_with(MISFIT));
    }
    // Whatever the first extraction accepts keeps its position.
    if let Some(first) = Encoder::new(fields, true).filter(|_| list_at.is_none()) {
        let mut position = Vec::new();
        first.put_position(&mut position, KEY, row);
        assert!(position[0] == INVALID || positions == [position]);
    }
}
