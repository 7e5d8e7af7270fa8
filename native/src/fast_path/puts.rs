//! Reads the puts, deletes, simple transactions and steps of two-phase commits in the frames of gateways.

use super::context::check_request_id;
use super::lane::{fits_indexes, Lane};
use super::options::WriteOptions;
use super::put_txns::PutTxn;
use super::request::check_key;
use super::step_checks::{plain_part, read_finish};
use super::txn_checks::{check_txn, simple_part, CheckedTxn};
use crate::kv::entry::{Write, FORMAT};
use crate::kv::ids::attempt_ms;
use crate::kv::index::CurrentEncoder;
use crate::kv::txn::default_ttl::resolve_within;
use crate::kv::txn::{txn_entry, version_of_txn};
use crate::proto::{bytes_in, bytes_of, put_bytes, put_number, Fields, Value};
use crate::schema::{kind, operation, operation_frame, part_request};
use std::sync::Arc;

fn writes_in(frame: &[u8]) -> impl Iterator<Item = Put<'_>> {
    bytes_of(frame, operation_frame::OPERATIONS).filter_map(Put::read)
}

/// How many writes of an `OperationFrame` a lane could take.
pub fn puts_in(frame: &[u8]) -> usize {
    writes_in(frame).count()
}

/// An `OperationFrame` with only those fields of the writes in `frame` that their replies need.
pub fn without_values(frame: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    for put in writes_in(frame) {
        let mut operation =
            Vec::with_capacity(20 + put.shard_id.len() + put.key.len() + put.request_id.len());
        put_number(&mut operation, operation::CALL, put.call);
        put_number(&mut operation, operation::KIND, put.kind);
        for (field, text) in [
            (operation::SHARD_ID, put.shard_id),
            (operation::KEY, put.key),
            (operation::REQUEST_ID, put.request_id),
        ] {
            put_bytes(&mut operation, field, text);
        }
        put_bytes(&mut out, operation_frame::OPERATIONS, &operation);
    }
    out
}

/// The fields of a write. The value of a transaction is a `flotta.txn.v1.Txn`.
#[derive(Default)]
pub struct Put<'a> {
    pub call: u64,
    kind: u64,
    pub shard_id: &'a [u8],
    pub epoch: u64,
    pub key: &'a [u8],
    pub value: &'a [u8],
    request_id: &'a [u8],
    options: WriteOptions,
    ticket: u64,
}

impl<'a> Put<'a> {
    pub fn read(operation: &'a [u8]) -> Option<Put<'a>> {
        let mut put = Put::default();
        for field in Fields(operation) {
            match field? {
                (operation::CALL, Value::Number(call)) => put.call = call,
                (operation::KIND, Value::Number(kind)) => put.kind = kind,
                (operation::SHARD_ID, Value::Bytes(shard_id)) => put.shard_id = shard_id,
                (operation::EPOCH, Value::Number(epoch)) => put.epoch = epoch,
                (operation::KEY, Value::Bytes(key)) => put.key = key,
                (operation::VALUE, Value::Bytes(value)) => put.value = value,
                // The gateway watches the deadline, and a trace changes nothing.
                (operation::DEADLINE_MS, Value::Number(_))
                | (operation::TRACEPARENT | operation::TRACESTATE, Value::Bytes(_)) => {}
                (operation::TTL_MS, Value::Number(ttl_ms)) => put.options.ttl_ms = ttl_ms,
                (operation::IF_VERSION_EQUALS, Value::Number(version)) => {
                    put.options.if_version_equals = version
                }
                (operation::IF_NOT_EXISTS, Value::Number(flag)) => put.options.if_not_exists = flag != 0,
                (operation::DEFAULT_TTL, Value::Number(flag)) => put.options.default_ttl = flag != 0,
                (operation::EXPIRE_AT_MS, Value::Number(time_ms)) => put.options.expire_at_ms = time_ms,
                (operation::KEEP_EXPIRY, Value::Number(flag)) => put.options.keep_expiry = flag != 0,
                (operation::REQUEST_ID, Value::Bytes(request_id)) => put.request_id = request_id,
                (operation::TICKET, Value::Number(ticket)) => put.ticket = ticket,
                _ => return None,
            }
        }
        let is_step = matches!(put.kind, kind::PREPARE | kind::DECIDE | kind::DECIDE_QUERIED | kind::FINISH);
        let is_write = is_step || matches!(put.kind, kind::PUT | kind::DELETE | kind::TXN);
        let is_routed = put.epoch != 0 && (put.kind == kind::FINISH || check_key(put.key).is_ok());
        let id_fits = check_request_id(put.request_id).is_ok() && std::str::from_utf8(put.request_id).is_ok();
        (is_write && is_routed && id_fits).then_some(put)
    }

    /// Whether neither a stored row, the time, nor one of these indexes can refuse the write.
    pub fn is_certain_put(&self, strict_indexes: &[Arc<CurrentEncoder>]) -> bool {
        let is_unconditional = !self.options.if_not_exists && self.options.if_version_equals == 0;
        self.kind == kind::PUT
            && is_unconditional
            && !self.options.is_extended()
            && fits_indexes(strict_indexes, self.key, self.value)
    }

    /// The write must fit the lane.
    pub fn put_txn(&self, lane: &Lane) -> Option<PutTxn> {
        match self.kind {
            kind::TXN => PutTxn::read(self.value, lane),
            _ => None,
        }
    }

    /// Whether the lane takes writes of this kind, shape and size.
    pub fn fits(&self, lane: &Lane) -> bool {
        let is_free = |key: &&[u8]| !lane.reserved_keys.contains(*key);
        // Without reservations, a ticket has none to end.
        if !lane.reserved_keys.is_empty() && (self.ticket != 0 || !is_free(&self.key)) {
            return false;
        }
        let needs_retention = self.options.is_extended() || lane.default_ttl_ms != 0;
        if needs_retention && !lane.knows_retention() {
            return false;
        }
        let txn_fits = |txn: CheckedTxn<'_>| {
            let knows_steps = txn.version <= lane.txn_version_max;
            knows_steps && txn.is_simple() && txn.keys.iter().all(is_free)
        };
        let part_fits = |(group, txn)| {
            let is_for_lane = lane.takes_parts && group == lane.group;
            is_for_lane && simple_part(txn, lane.value_bytes_max).is_some_and(txn_fits)
        };
        match self.kind {
            kind::TXN => check_txn(self.value, lane.value_bytes_max).is_ok_and(txn_fits),
            kind::PREPARE | kind::DECIDE | kind::DECIDE_QUERIED => {
                plain_part(self.kind, self.value).is_some_and(part_fits)
            }
            kind::FINISH => lane.takes_parts && read_finish(self.value).is_some(),
            kind => self.options.check(kind == kind::DELETE, self.value.len(), lane.value_bytes_max).is_ok(),
        }
    }

    /// Whether the Raft host may find that the request id is new: there is none, it names a time after `after_ms`, or it
    /// is a put's and names no time.
    pub fn may_be_new(&self, after_ms: u64) -> bool {
        match attempt_ms(self.request_id) {
            Some(first_ms) => first_ms > after_ms,
            None => self.request_id.is_empty() || self.kind == kind::PUT,
        }
    }

    pub fn began_before(&self, time_ms: u64) -> bool {
        attempt_ms(self.request_id).is_some_and(|first_ms| first_ms < time_ms)
    }

    pub fn entry(&self, stamp_ms: u64, default_ttl_ms: u64) -> Vec<u8> {
        let Put { epoch, key, value, request_id, .. } = *self;
        let entry_of = |name: &[u8], args: &[u8]| {
            [&[FORMAT][..], &stamp_ms.to_be_bytes(), &[name.len() as u8], name, args].concat()
        };
        let step = |name: &[u8]| entry_of(name, &resolve_within(value, part_request::TXN, default_ttl_ms));
        let txn_version = || version_of_txn(bytes_in(value, part_request::TXN));
        match self.kind {
            kind::TXN => return txn_entry(stamp_ms, epoch, key, request_id, value, default_ttl_ms),
            kind::PREPARE if txn_version() == 3 => return step(b"kv.prepare@5"),
            kind::PREPARE if txn_version() == 2 => return step(b"kv.prepare@4"),
            kind::PREPARE => return step(b"kv.prepare@2"),
            kind::DECIDE | kind::DECIDE_QUERIED if txn_version() == 3 => return step(b"kv.decide@5"),
            kind::DECIDE | kind::DECIDE_QUERIED if txn_version() == 2 => return step(b"kv.decide@4"),
            kind::DECIDE_QUERIED => return step(b"kv.decide@3"),
            kind::DECIDE => return step(b"kv.decide@2"),
            kind::FINISH => return entry_of(b"kv.finish@1", value),
            _ => {}
        }
        let delete = self.kind == kind::DELETE;
        self.options.entry(
            Write { stamp_ms, epoch, delete, key, request_id, value, ..Write::default() },
            default_ttl_ms,
        )
    }
}
