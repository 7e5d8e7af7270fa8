//! Plain gets that `lanes` takes at a storage node. The Raft host asks for their ReadIndex. When they can be answered,
//! Python reads the rows, and `get_run` makes the replies. If the host cannot ask, or gets no answer, Python asks.
//!
//! STRONG scans get their ReadIndex in the same way.
//!
//! Invariant: a plain get asks for the newest value of a key, or for its head only.

use super::answers::Answer;
use super::ticket::Ticket;
use crate::proto::{put_message, Fields, Value};
use crate::schema::{consistency, kind, operation, operation_frame, read_barrier};

const OTHER_SCANS: [u64; 4] =
    [kind::SCAN_INDEX, kind::SCAN_EXTENDED, kind::SCAN_SHARDS, kind::SCAN_SHARDS_EXTENDED];

/// The gets of one frame for one shard, or a request that reads several shards.
#[derive(Default)]
pub struct FastPathGets {
    pub groups: Vec<u64>,
    pub link: u64,
    /// The gets as received, in a frame.
    pub operations: Vec<u8>,
    pub tickets: Vec<Ticket>,
}

impl FastPathGets {
    pub fn new(groups: Vec<u64>, link: u64) -> FastPathGets {
        FastPathGets { groups, link, operations: Vec::new(), tickets: Vec::new() }
    }

    /// Give the gets to the application, which asks for a ReadIndex itself.
    pub fn without_barrier(self) -> Answer {
        Answer::request(self.link, self.operations)
    }

    /// Give the gets to the application with a barrier for each group: states that have applied `indexes` can answer them.
    pub fn with_barrier(mut self, indexes: &[u64]) -> Answer {
        for (group, index) in self.groups.iter().zip(indexes) {
            put_barrier(&mut self.operations, *group, *index);
        }
        Answer { has_barrier: true, ..self.without_barrier() }
    }
}

pub fn put_barrier(frame: &mut Vec<u8>, group: u64, index: u64) {
    let fields =
        [(read_barrier::GROUP_ID, Value::Number(group)), (read_barrier::INDEX, Value::Number(index))];
    put_message(frame, operation_frame::BARRIERS, fields);
}

/// The first shard of an operation, if that is a plain get or a STRONG scan.
pub fn shard_of(operation: &[u8]) -> Option<&[u8]> {
    let mut kind = 0;
    let mut shard_id = None;
    let mut expected = kind::GET;
    for field in Fields(operation) {
        match field? {
            (operation::KIND, Value::Number(number)) if OTHER_SCANS.contains(&number) => kind = kind::SCAN,
            (operation::KIND, Value::Number(number)) => kind = number,
            (operation::SHARD_ID, Value::Bytes(found)) => shard_id = Some(found),
            (operation::CONSISTENCY, Value::Number(consistency)) if consistency <= consistency::STRONG => {}
            (operation::MORE_SHARD_IDS, Value::Bytes(_)) | (operation::MORE_EPOCHS, _) => {}
            (operation::SCAN, Value::Bytes(_)) => expected = kind::SCAN,
            (
                operation::CALL | operation::EPOCH | operation::DEADLINE_MS | operation::HEAD_ONLY,
                Value::Number(_),
            )
            | (operation::KEY | operation::TRACEPARENT | operation::TRACESTATE, Value::Bytes(_)) => {}
            _ => return None,
        }
    }
    if kind != expected {
        return None;
    }
    shard_id
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::proto::{put_bytes, put_number};

    pub fn gets(link: u64) -> FastPathGets {
        FastPathGets { operations: b"\x0a\x01x".to_vec(), ..FastPathGets::new(vec![4], link) }
    }

    #[test]
    fn ready_gets_carry_their_read_barrier() {
        assert_eq!(gets(3).with_barrier(&[300]).frame, b"\x0a\x01x\x12\x05\x08\x04\x10\xac\x02");
        let without_barrier = gets(3).without_barrier();
        assert_eq!(
            (without_barrier.link, &without_barrier.frame[..], without_barrier.is_request),
            (3, &b"\x0a\x01x"[..], true)
        );
    }

    #[test]
    fn gets_with_other_options_fall_back_to_python() {
        let get = |more: &[(u64, u64)]| {
            let mut operation = Vec::new();
            put_bytes(&mut operation, 3, b"s");
            put_bytes(&mut operation, 5, b"key");
            for (field, number) in [(2, kind::GET)].iter().chain(more) {
                put_number(&mut operation, *field, *number);
            }
            operation
        };
        assert_eq!(
            shard_of(&get(&[(1, 7), (4, 2), (7, 900), (10, consistency::STRONG), (13, 1)])),
            Some(&b"s"[..])
        );
        assert_eq!(shard_of(&[get(&[(2, kind::SCAN)]), b"\xf2\x01\x00".to_vec()].concat()), Some(&b"s"[..]));
        for other in [(2, 2), (2, kind::SCAN), (10, 2), (11, 1), (12, 5), (14, 9), (99, 1)] {
            assert_eq!(shard_of(&get(&[other])), None, "{other:?}");
        }
        assert_eq!(shard_of(b"\x10\x01"), None, "no shard");
        assert_eq!(shard_of(b"\x10"), None);
    }
}
