//! Turns a storage node's reply into the response, if the request was done or found no such key.

use super::request::Kind;
use crate::kv::scan::put_key_value;
use crate::kv::stored::Head;
use crate::proto::{put_bytes, put_message, put_number, Fields, Value};
use crate::schema::{
    batch_get_outcome, batch_get_result, code, commit_response, get_response, key_response, reply, status,
    write_response,
};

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
    /// `None`: the dispatcher has to decide what follows from the reply.
    pub fn read(message: &'a [u8]) -> Option<Reply<'a>> {
        let (reply, has_hints) = Reply::parse(message)?;
        (!has_hints && matches!(reply.code, code::OK | code::NOT_FOUND)).then_some(reply)
    }

    /// Also returns whether the reply has fields for the dispatcher. `None`: it is malformed.
    pub fn parse(message: &'a [u8]) -> Option<(Reply<'a>, bool)> {
        let mut reply = Reply::default();
        let mut has_hints = false;
        for field in Fields(message) {
            let (number, value) = field?;
            match number {
                reply::CODE => reply.code = value.number()?,
                reply::MESSAGE => reply.message = value.bytes()?,
                reply::VALUE => reply.value = value.bytes()?,
                reply::VERSION => reply.version = value.number()?,
                reply::CREATE_TIME_MS => reply.times_ms[0] = value.number()?,
                reply::UPDATE_TIME_MS => reply.times_ms[1] = value.number()?,
                reply::EXPIRE_TIME_MS => reply.times_ms[2] = value.number()?,
                reply::SHARD_ID => reply.shard_id = value.bytes()?,
                reply::REVISION => reply.revision = value.number()?,
                reply::GUARANTEE => reply.guarantee = value.number()?,
                reply::TIME_MS => reply.time_ms = value.number()?,
                reply::CALL | reply::DUPLICATE => {}
                _ => has_hints = true,
            }
        }
        Some((reply, has_hints))
    }

    pub fn is_done(&self) -> bool {
        self.code == code::OK
    }

    /// Whether `put_into` can write the response to a request of this kind.
    pub fn answers(&self, kind: Kind) -> bool {
        self.is_done() || !is_commit(kind)
    }

    pub fn response_bytes_max(&self, key: &[u8]) -> usize {
        key.len() + self.value.len() + self.message.len() + self.shard_id.len() + 150
    }

    /// Write the response to a request of this kind. `shard_count`: the number of shards of the table.
    pub fn put_into(&self, out: &mut Vec<u8>, kind: Kind, key: &[u8], shard_count: u64) {
        self.put_status(out, key_response::STATUS);
        if is_commit(kind) {
            put_number(out, commit_response::SHARD_COUNT, shard_count);
            put_number(out, commit_response::TIME_MS, self.time_ms);
            out.extend_from_slice(self.value); // the other fields of the `CommitResponse`
            return;
        }
        if !self.is_done() {
            put_number(out, key_response::REVISION, self.revision);
            put_number(out, key_response::SHARD_COUNT, shard_count);
            return;
        }
        put_number(out, key_response::SHARD_COUNT, shard_count);
        if kind == Kind::Get {
            self.put_row(out, get_response::KV, key);
            put_number(out, get_response::APPLIED_VERSION, self.revision);
            put_number(out, key_response::REVISION, self.revision);
            put_number(out, get_response::GUARANTEE, self.guarantee);
        } else {
            put_number(out, write_response::VERSION, self.version);
            put_number(out, key_response::REVISION, self.revision);
            put_number(out, write_response::TIME_MS, self.time_ms);
        }
    }

    /// Write the reply to a get as the fields of a `kvdb.gateway.BatchGetResult`.
    pub fn put_batch_get_result(&self, out: &mut Vec<u8>, key: &[u8]) {
        put_bytes(out, batch_get_result::KEY, key);
        self.put_status(out, batch_get_result::STATUS);
        if self.is_done() {
            self.put_row(out, batch_get_result::KV, key);
            put_number(out, batch_get_result::APPLIED_VERSION, self.revision);
        }
        put_number(out, batch_get_result::OUTCOME, batch_get_outcome::COMPLETED);
    }

    fn put_status(&self, out: &mut Vec<u8>, field: u64) {
        let message = if self.is_done() { &b""[..] } else { self.message };
        let status = [
            (status::CODE, Value::Number(self.code)),
            (status::MESSAGE, Value::Bytes(message)),
            (status::SHARD_ID, Value::Bytes(self.shard_id)),
        ];
        put_message(out, field, status);
    }

    fn put_row(&self, out: &mut Vec<u8>, field: u64, key: &[u8]) {
        let [create_ms, update_ms, expire_ms] = self.times_ms;
        let head = Head { version: self.version, create_ms, update_ms, expire_ms };
        put_key_value(out, field, key, self.value, &head, None);
    }
}

fn is_commit(kind: Kind) -> bool {
    matches!(kind, Kind::Txn | Kind::ReadTxn)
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
    fn successful_write_returns_its_revision() {
        let reply = b"\x08\x05\x10\x01\x28\x07\x52\x01s\x68\x07\xb8\x06\x09";
        let expected = b"\x0a\x05\x08\x01\x22\x01s\xb0\x06\x08\x10\x07\xa0\x06\x07\xb8\x06\x09";
        assert_eq!(response(reply, Kind::Put), expected);
    }

    #[test]
    fn get_returns_the_whole_row() {
        let reply = b"\x10\x01\x22\x05value\x28\x07\x30\x01\x38\x02\x52\x01s\x68\x09\x78\x01";
        let expected =
            b"\x0a\x05\x08\x01\x22\x01s\xb0\x06\x08\x12\x12\x0a\x03key\x12\x05value\x18\x07\x20\x01\x28\x02\x18\x09\xa0\x06\x09\xa8\x06\x01";
        assert_eq!(response(reply, Kind::Get), expected);
    }

    #[test]
    fn errors_other_than_not_found_fall_back() {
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
