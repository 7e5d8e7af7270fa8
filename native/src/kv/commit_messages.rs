//! Reads the messages of `flotta.crossshard.v1`.
//!
//! Invariant: a message is accepted only if protobuf would serialise it to the same bytes. So its parts can be copied
//! into rows and compared as bytes, with the result that Python gets by parsing them.

use super::ids::attempt_ms;
use super::txn::SimpleTxn;
use crate::proto::{bytes_in, bytes_of, number_in, put_value, Fields, Value};
use crate::schema::{
    attempt, decide, finish, part_request, prepare, ATTEMPT_ID_BYTES, FINGERPRINT_BYTES, KEY_BYTES_MAX,
    REQUEST_ID_BYTES_MAX,
};

/// The type of a field. A message lists them in the order of their numbers, from 1 on.
enum Type {
    Bits(u32),
    Bytes,
    Text,
    One(&'static [Type]),
    Many(&'static [Type]),
}
use Type::{Bits, Bytes, Many, One, Text};

const ATTEMPT: &[Type] = &[Bytes, Bits(64), Bits(63), Bits(64)];
const VOTE: &[Type] = &[Text, Bits(64), Bits(32), Bits(32), Bits(64), Bits(1)];
const DECISION: &[Type] = &[One(ATTEMPT), One(VOTE), Many(VOTE), Bits(64)];

fn is_canonical(message: &[u8], types: &[Type]) -> bool {
    let (mut copy, mut last) = (Vec::with_capacity(message.len()), 0);
    for field in Fields(message) {
        let Some((number, value)) = field else { return false };
        let kind = types.get(number as usize - 1);
        let fits = match (kind, value) {
            (Some(Bits(bits)), Value::Number(value)) => 64 - value.leading_zeros() <= *bits,
            (Some(Bytes), Value::Bytes(_)) => true,
            (Some(Text), Value::Bytes(text)) => std::str::from_utf8(text).is_ok(),
            (Some(One(inner) | Many(inner)), Value::Bytes(bytes)) => is_canonical(bytes, inner),
            _ => false,
        };
        if !fits || number < last || (number == last && !matches!(kind, Some(Many(_)))) {
            return false;
        }
        last = number;
        put_value(&mut copy, number, value);
    }
    copy == message
}

/// A `Prepare`, or the fields that a `Decide` has in common with it.
pub struct Part<'a> {
    pub attempt: &'a [u8],
    pub attempt_id: &'a [u8],
    /// The Raft group that has to log it.
    pub group: u64,
    pub epoch: u64,
    pub txn: SimpleTxn<'a>,
}

impl<'a> Part<'a> {
    pub fn of_prepare(message: &'a [u8]) -> Option<Self> {
        is_canonical(message, &[One(ATTEMPT), Bits(64), Bits(64), Bytes]).then_some(())?;
        Part::read(message, number_in(message, prepare::GROUP))
    }

    fn read(message: &'a [u8], group: u64) -> Option<Self> {
        let (attempt, txn) = (
            bytes_in(message, part_request::ATTEMPT),
            SimpleTxn::read(bytes_in(message, part_request::TXN))?,
        );
        let attempt_id = Some(bytes_in(attempt, attempt::ID)).filter(|id| id.len() == ATTEMPT_ID_BYTES)?;
        Some(Part { attempt, attempt_id, group, epoch: number_in(message, part_request::EPOCH), txn })
    }
}

/// A `Decide` that asks for a commit: it has no conflict, and is not declined.
pub struct Decide<'a> {
    pub part: Part<'a>,
    pub fence: u64,
    pub key: &'a [u8],
    pub request_id: &'a [u8],
    pub fingerprint: &'a [u8],
    pub votes: Vec<&'a [u8]>,
}

impl<'a> Decide<'a> {
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let [attempt, key, request_id, fingerprint] =
            [decide::ATTEMPT, decide::KEY, decide::REQUEST_ID, decide::FINGERPRINT]
                .map(|field| bytes_in(message, field));
        let is_valid =
            is_canonical(message, &[One(ATTEMPT), Bytes, Bits(64), Bytes, Bytes, Bytes, Many(VOTE)])
                && key.len() <= KEY_BYTES_MAX
                && request_id.len() <= REQUEST_ID_BYTES_MAX
                && attempt_ms(request_id).is_some()
                && fingerprint.len() == FINGERPRINT_BYTES;
        let part = Part::read(message, number_in(attempt, attempt::HOME_GROUP)).filter(|_| is_valid)?;
        let votes = bytes_of(message, decide::VOTES).collect();
        Some(Decide { part, fence: number_in(attempt, attempt::FENCE), key, request_id, fingerprint, votes })
    }
}

/// The attempt id and the decision of a `Finish`.
pub fn read_finish(message: &[u8]) -> Option<(&[u8], &[u8])> {
    is_canonical(message, &[Bytes, One(DECISION)])
        .then(|| (bytes_in(message, finish::ATTEMPT_ID), bytes_in(message, finish::DECISION)))
}
