//! The formats of some of a shard's stored rows: users' rows, the expiry index, the answers to request
//! ids, and their index by time. `core/rows.py`, `core/keys.py`, `core/dedup.py` and `flotta_replica/dedup.py` have the
//! same formats.
//!
//! A row of a format that is unknown here is `None`. Python knows more, such as that of answers to transactions.

use super::entry::number;
use crate::limits::{FINGERPRINT_BYTES, REQUEST_ID_BYTES_MAX};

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

/// The kind of a write's outcome. The numbers are those of `WriteKind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    Ok = 1,
    NotFound = 2,
    AlreadyExists = 3,
    VersionMismatch = 4,
    DedupConflict = 6,
    DedupUntimely = 7,
}

/// `revision`: that of the write that decided. `version`: the same after a put or delete that was done. Otherwise that
/// of the row that stood in the way; 0: there is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub kind: Kind,
    pub revision: u64,
    pub version: u64,
}

/// The row of a request id: when it was recorded, the fingerprint of the payload, and the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Answer {
    pub recorded_ms: u64,
    pub fingerprint: [u8; FINGERPRINT_BYTES],
    pub outcome: Outcome,
}

impl Answer {
    pub fn of(row: &[u8]) -> Option<Self> {
        let (head, outcome) = row.split_at_checked(8 + FINGERPRINT_BYTES)?;
        let kind = match (outcome.len(), outcome.first()?) {
            (17, 1) => Kind::Ok,
            (17, 2) => Kind::NotFound,
            (17, 3) => Kind::AlreadyExists,
            (17, 4) => Kind::VersionMismatch,
            _ => return None,
        };
        let outcome = Outcome { kind, revision: number(outcome, 1), version: number(outcome, 9) };
        Some(Answer { recorded_ms: number(head, 0), fingerprint: head[8..].try_into().ok()?, outcome })
    }

    pub fn row(&self) -> Vec<u8> {
        let Outcome { kind, revision, version } = self.outcome;
        let recorded = self.recorded_ms.to_be_bytes();
        [&recorded[..], &self.fingerprint, &[kind as u8], &revision.to_be_bytes(), &version.to_be_bytes()]
            .concat()
    }
}

/// The changes for the engine. Each key occurs once.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    pub deletes: Vec<Vec<u8>>,
}

impl Changes {
    /// `None`: the row is deleted.
    pub fn write(&mut self, key: Vec<u8>, row: Option<Vec<u8>>) {
        match row {
            Some(row) => self.puts.push((key, row)),
            None => self.deletes.push(key),
        }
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
pub fn id_tail(id_key: &[u8]) -> Option<&[u8]> {
    id_key.strip_prefix(IDS)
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
