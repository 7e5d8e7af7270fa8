//! Turns the reply to a get, put or delete into the response to the client, as `flotta_cluster/replies.py` does. Python
//! handles refusals and unusual replies.

use super::request::Kind;
use crate::proto::{bytes_bytes, number_bytes, put_bytes, put_head, put_number, Fields};

const OK: u64 = 1;
const NOT_FOUND: u64 = 3;

/// A `flotta.storage.v1.Reply` to a request that was done, or found no such key.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Reply<'a> {
    pub code: u64,
    message: &'a [u8],
    pub value: &'a [u8],
    version: u64,
    /// Of a get: when the row was created, was updated, and expires.
    times_ms: [u64; 3],
    shard_id: &'a [u8],
    revision: u64,
    guarantee: u64,
    time_ms: u64,
}

impl<'a> Reply<'a> {
    /// `None`: Python has to handle the reply.
    pub fn read(message: &'a [u8]) -> Option<Reply<'a>> {
        let mut reply = Reply::default();
        for field in Fields(message) {
            let (number, value) = field?;
            match number {
                2 => reply.code = value.number()?,
                3 => reply.message = value.bytes()?,
                4 => reply.value = value.bytes()?,
                5 => reply.version = value.number()?,
                6..=8 => reply.times_ms[number as usize - 6] = value.number()?,
                10 => reply.shard_id = value.bytes()?,
                13 => reply.revision = value.number()?,
                15 => reply.guarantee = value.number()?,
                103 => reply.time_ms = value.number()?,
                // The call, and whether an earlier attempt was done.
                1 | 14 => {}
                _ => return None,
            }
        }
        matches!(reply.code, OK | NOT_FOUND).then_some(reply)
    }

    pub fn is_done(&self) -> bool {
        self.code == OK
    }

    pub fn response_bytes_max(&self, key: &[u8]) -> usize {
        key.len() + self.value.len() + self.message.len() + self.shard_id.len() + 150
    }

    /// Write the response to a request of this kind. `shard_count`: the number of shards of the table.
    pub fn put_into(&self, out: &mut Vec<u8>, kind: Kind, key: &[u8], shard_count: u64) {
        let message = if self.is_done() { &b""[..] } else { self.message };
        put_head(
            out,
            1,
            number_bytes(1, self.code) + bytes_bytes(2, message.len()) + bytes_bytes(4, self.shard_id.len()),
        );
        put_number(out, 1, self.code);
        put_bytes(out, 2, message);
        put_bytes(out, 4, self.shard_id);
        if kind == Kind::Txn {
            put_number(out, 5, shard_count);
            put_number(out, 6, self.time_ms);
            out.extend_from_slice(self.value); // the other fields of the `CommitResponse`
            return;
        }
        if !self.is_done() {
            put_number(out, 100, self.revision);
            put_number(out, 102, shard_count);
            return;
        }
        put_number(out, 102, shard_count);
        if kind == Kind::Get {
            self.put_row(out, key);
            put_number(out, 100, self.revision);
            put_number(out, 101, self.guarantee);
        } else {
            put_number(out, 2, self.version);
            put_number(out, 100, self.revision);
            put_number(out, 103, self.time_ms);
        }
    }

    fn put_row(&self, out: &mut Vec<u8>, key: &[u8]) {
        let [create_ms, update_ms, expire_ms] = self.times_ms;
        let numbers = [(3, self.version), (4, create_ms), (5, update_ms), (6, expire_ms)];
        let of_numbers: usize = numbers.iter().map(|(field, number)| number_bytes(*field, *number)).sum();
        put_head(out, 2, bytes_bytes(1, key.len()) + bytes_bytes(2, self.value.len()) + of_numbers);
        put_bytes(out, 1, key);
        put_bytes(out, 2, self.value);
        numbers.iter().for_each(|(field, number)| put_number(out, *field, *number));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(reply: &[u8], kind: Kind) -> Vec<u8> {
        let mut out = Vec::new();
        Reply::read(reply).unwrap().put_into(&mut out, kind, b"key", 8);
        out
    }

    #[test]
    fn a_write_that_was_done_has_its_revision() {
        let reply = b"\x08\x05\x10\x01\x28\x07\x52\x01s\x68\x07\xb8\x06\x09";
        let expected = b"\x0a\x05\x08\x01\x22\x01s\xb0\x06\x08\x10\x07\xa0\x06\x07\xb8\x06\x09";
        assert_eq!(response(reply, Kind::Put), expected);
    }

    #[test]
    fn a_row_comes_whole() {
        let reply = b"\x10\x01\x22\x05value\x28\x07\x30\x01\x38\x02\x52\x01s\x68\x09\x78\x01";
        let expected =
            b"\x0a\x05\x08\x01\x22\x01s\xb0\x06\x08\x12\x12\x0a\x03key\x12\x05value\x18\x07\x20\x01\x28\x02\xa0\x06\x09\xa8\x06\x01";
        assert_eq!(response(reply, Kind::Get), expected);
    }

    #[test]
    fn a_key_that_is_not_there_is_an_answer_and_everything_else_is_for_python() {
        let reply = b"\x10\x03\x1a\x02no\x52\x01s\x68\x09";
        assert_eq!(
            response(reply, Kind::Get),
            b"\x0a\x09\x08\x03\x12\x02no\x22\x01s\xa0\x06\x09\xb0\x06\x08"
        );
        for other in [&b"\x10\x0c"[..], b"", b"\x10\x03\x60\x05", b"\x10\x01\xc0\x06\x01", b"\x10\x01\x0a"] {
            assert_eq!(Reply::read(other), None, "{other:?}");
        }
    }
}
