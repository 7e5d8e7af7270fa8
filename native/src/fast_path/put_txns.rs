//! Transactions of a few plain puts, such as an enqueue. No stored row affects their result, so the host may answer
//! them at their commit, under the same conditions as a put (`log_tail`).
//!
//! Invariant: under those conditions, the applier gives a `PutTxn` exactly its `response`.

use super::lane::{fits_indexes, Lane};
use crate::hash::shard_index;
use crate::limits::{MESSAGE_BYTES_MAX, READ_BYTES_MAX};
use crate::proto::{bytes_in, put_message, put_number, Fields, Value};
use crate::schema::{commit_response, put_step, step, txn, txn_item};

/// The rows that a transaction replaces count towards its read limit. This many stay below it, whatever their size.
const PUTS_MAX: usize = READ_BYTES_MAX / MESSAGE_BYTES_MAX;

#[derive(Clone, Copy)]
pub struct PutTxn {
    puts: usize,
}

impl PutTxn {
    /// `message`: a transaction that fits the lane. `None`: it does more, has a key of another shard, or an
    /// invalid row.
    pub fn read(message: &[u8], lane: &Lane) -> Option<PutTxn> {
        let mut puts = 0;
        for field in Fields(message) {
            let (txn::SUCCESS, Value::Bytes(step)) = field? else { return None };
            let put = bytes_in(step, step::PUT);
            let key = bytes_in(put, txn_item::KEY);
            let is_put = !key.is_empty();
            let is_owned = shard_index(key, lane.has_tags, lane.shard_count) == Some(lane.shard_index);
            if !is_put || !is_owned || puts == PUTS_MAX {
                return None;
            }
            if !fits_indexes(&lane.strict_indexes, key, bytes_in(put, put_step::VALUE)) {
                return None;
            }
            puts += 1;
        }
        Some(PutTxn { puts })
    }

    /// The shard's part of the `flotta.txn.v1.CommitResponse`.
    pub fn response(self, revision: u64) -> Vec<u8> {
        let mut response = Vec::with_capacity(20);
        put_number(&mut response, commit_response::SUCCEEDED, 1);
        for _ in 0..self.puts {
            put_message(&mut response, commit_response::RESULTS, []);
        }
        put_number(&mut response, commit_response::VERSION, revision);
        response
    }
}
