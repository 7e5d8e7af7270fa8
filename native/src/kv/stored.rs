//! The formats of some of a shard's stored rows: users' rows, the expiry index, the answers to request
//! ids, and their index by time. `core/rows.py`, `core/keys.py`, `core/dedup.py` and `flotta_replica/dedup.py` have the
//! same formats.

use super::entry::number;
use crate::limits::REQUEST_ID_BYTES_MAX;

pub const DATA: &[u8] = b"d";
const EXPIRY: &[u8] = b"t";
const IDS: &[u8] = b"qr";
const TIMED_IDS: &[u8] = b"qt";
const IDS_BY_TIME: &[u8] = b"qx";
const TAIL_AT: usize = IDS_BY_TIME.len() + 8;

const ROW_FORMAT: u8 = 1;
pub const ROW_HEAD: usize = 33;

/// The bytes in front of the value in a user's row. `expire_ms` 0: the row never expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    pub version: u64,
    pub create_ms: u64,
    pub update_ms: u64,
    pub expire_ms: u64,
}

impl Head {
    pub fn of(row: &[u8]) -> Option<Self> {
        (row.len() >= ROW_HEAD && row[0] == ROW_FORMAT).then(|| Head {
            version: number(row, 1),
            create_ms: number(row, 9),
            update_ms: number(row, 17),
            expire_ms: number(row, 25),
        })
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expire_ms != 0 && self.expire_ms <= now_ms
    }

    pub fn row(&self, value: &[u8]) -> Vec<u8> {
        let mut row = Vec::with_capacity(ROW_HEAD + value.len());
        row.push(ROW_FORMAT);
        for field in [self.version, self.create_ms, self.update_ms, self.expire_ms] {
            row.extend_from_slice(&field.to_be_bytes());
        }
        row.extend_from_slice(value);
        row
    }
}

pub fn data_key(key: &[u8]) -> Vec<u8> {
    [DATA, key].concat()
}

/// The user's key in a stored key.
pub fn user_key(data_key: &[u8]) -> Option<&[u8]> {
    data_key.strip_prefix(DATA)
}

pub fn expiry_key(expire_ms: u64, key: &[u8]) -> Vec<u8> {
    [EXPIRY, &expire_ms.to_be_bytes(), key].concat()
}

/// `None`: the name of the table, the key or the request id is too long.
pub fn id_key(table: &[u8], key: &[u8], request_id: &[u8]) -> Option<Vec<u8>> {
    let table_bytes = u8::try_from(table.len()).ok()?;
    let key_bytes = u16::try_from(key.len()).ok()?;
    (request_id.len() <= REQUEST_ID_BYTES_MAX)
        .then(|| [IDS, &[table_bytes], table, &key_bytes.to_be_bytes(), key, request_id].concat())
}

/// The common part of the two stored keys of a request id: the table, the written key, and the request id.
pub fn id_tail(id_key: &[u8]) -> &[u8] {
    &id_key[IDS.len()..]
}

pub fn id_of_tail(tail: &[u8]) -> Vec<u8> {
    [IDS, tail].concat()
}

pub fn timed_id_key(attempt_ms: u64, tail: &[u8]) -> Vec<u8> {
    [TIMED_IDS, &attempt_ms.to_be_bytes(), tail].concat()
}

pub fn id_by_time_key(recorded_ms: u64, tail: &[u8]) -> Vec<u8> {
    [IDS_BY_TIME, &recorded_ms.to_be_bytes(), tail].concat()
}

/// Split a key of the index by time into time and tail.
pub fn split_id_by_time_key(key: &[u8]) -> Option<(u64, &[u8])> {
    (key.len() >= TAIL_AT && key.starts_with(IDS_BY_TIME))
        .then(|| (number(key, IDS_BY_TIME.len()), &key[TAIL_AT..]))
}
