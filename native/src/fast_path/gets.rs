//! Plain reads at a storage node. `lanes` takes the STRONG ones, and the Raft host asks for their ReadIndex. If the host
//! cannot ask, or gets no answer, Python asks.
//!
//! Invariant: a plain read is a get or a scan that has only the fields which `PlainRead::of` knows.

use super::answers::Answer;
use super::demand::{Demand, DemandFields};
use super::ticket::Ticket;
use crate::proto::{put_message, Fields, Value};
use crate::schema::{kind, operation, operation_frame, read_barrier};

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

pub struct PlainRead<'a> {
    pub call: u64,
    /// A scan may have more shards.
    pub shard_id: &'a [u8],
    pub epoch: u64,
    pub demand: Demand,
    pub is_scan: bool,
    pub is_traced: bool,
    pub key: &'a [u8],
    pub head_only: bool,
}

impl<'a> PlainRead<'a> {
    /// `None`: the operation is something else.
    pub fn of(operation: &'a [u8]) -> Option<PlainRead<'a>> {
        let mut read = PlainRead {
            call: 0,
            shard_id: b"",
            epoch: 0,
            demand: Demand::STRONG,
            is_scan: false,
            is_traced: false,
            key: b"",
            head_only: false,
        };
        let mut kind = 0;
        let mut asked = DemandFields::default();
        for field in Fields(operation) {
            match field? {
                (operation::CALL, Value::Number(call)) => read.call = call,
                (operation::KIND, Value::Number(number)) if OTHER_SCANS.contains(&number) => {
                    kind = kind::SCAN
                }
                (operation::KIND, Value::Number(number)) => kind = number,
                (operation::SHARD_ID, Value::Bytes(shard_id)) => read.shard_id = shard_id,
                (operation::EPOCH, Value::Number(epoch)) => read.epoch = epoch,
                (operation::KEY, Value::Bytes(key)) => read.key = key,
                (operation::HEAD_ONLY, Value::Number(flag)) => read.head_only = flag != 0,
                (operation::CONSISTENCY, Value::Number(number)) => asked.consistency = number,
                (operation::READ_MODE, Value::Number(number)) => asked.mode = number,
                (operation::MAX_STALENESS_MS, Value::Number(ms)) => {
                    asked.staleness_ms_max = u32::try_from(ms).ok()?.into()
                }
                (operation::SESSION_REVISION, Value::Number(number)) => asked.session_revision = number,
                (operation::SCAN, Value::Bytes(_)) => read.is_scan = true,
                (operation::TRACEPARENT, Value::Bytes(_)) => read.is_traced = true,
                (operation::MORE_SHARD_IDS | operation::TRACESTATE, Value::Bytes(_))
                | (operation::DEADLINE_MS, Value::Number(_))
                | (operation::MORE_EPOCHS, _) => {}
                _ => return None,
            }
        }
        asked.check().ok()?;
        read.demand = Demand::of(&asked);
        let expected = if read.is_scan { kind::SCAN } else { kind::GET };
        (kind == expected && !read.shard_id.is_empty()).then_some(read)
    }
}

/// The first shard of an operation, if that is a plain STRONG read.
pub fn shard_of(operation: &[u8]) -> Option<&[u8]> {
    PlainRead::of(operation).filter(|read| read.demand.is_strong()).map(|read| read.shard_id)
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::proto::{put_bytes, put_number};
    use crate::schema::consistency;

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
    fn only_plain_strong_reads_get_a_barrier() {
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
        for other in [(2, 2), (2, kind::SCAN), (10, 2), (10, 3), (11, 3), (12, 1 << 32), (99, 1)] {
            assert_eq!(shard_of(&get(&[other])), None, "{other:?}");
        }
        assert_eq!(shard_of(b"\x10\x01"), None, "no shard");
        assert_eq!(shard_of(b"\x10"), None);
    }
}
