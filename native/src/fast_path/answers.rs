//! Answers that the host itself sends to clients, as soon as their writes are committed and before they are applied.
//!
//! The result of a plain write is certain if it has no request id or a new one, and no entry between the state that its
//! proposer saw and the write can have changed the shard (`log_tail`). Then the host can prepare the answer when the
//! write gets its index, and send it after the commit. The answer holds even if the leader has changed by then, since
//! the log before a committed entry never changes.

use super::put_txns::PutTxn;
use super::ticket::Ticket;
use super::untimed_ids::StoredIds;
use crate::proto::{bytes_in, number_in, put_bytes, put_number};
use crate::schema::{code, reply, reply_frame};
use std::sync::Arc;

/// The common part of several proposals of a group. See `AnswerPlan` in `flotta_consensus/api.py`.
#[derive(Debug, PartialEq)]
pub struct Plan {
    pub link: u64,
    /// The last entry in the state that the proposer saw. The application has looked up the request ids of its own
    /// proposals there, and none was known. `LogTail::admit` checks those of other puts.
    pub applied: u64,
    /// No entry up to this one, which is at most `applied`, still holds a lock on a key.
    pub unlocked: u64,
    /// Group time in that state.
    pub group_ms: u64,
    /// The revision of an entry is its index plus this.
    pub revision_base: u64,
    /// The cluster's time, for answers to writes with request ids.
    pub time_ms: u64,
    pub shard_id: Vec<u8>,
    /// Only `LogTail::admit` needs this.
    pub stored_ids: StoredIds,
}

/// The call of a client to which a proposal belongs: its number on the link.
#[derive(Debug, Clone, PartialEq)]
pub struct ClientCall {
    pub plan: Arc<Plan>,
    pub call: u64,
}

/// A frame for a link.
#[derive(Debug, Default)]
pub struct Answer {
    pub link: u64,
    /// A serialised `flotta.storage.v1.ReplyFrame` with one reply, unless `is_request`. Several of them in a row are
    /// also a valid frame.
    pub frame: Vec<u8>,
    /// The revision in the reply; 0: none.
    pub revision: u64,
    /// The frame is an `OperationFrame` that came by the link and that the application must handle.
    pub is_request: bool,
    /// The frame names the index that a state must have to answer its gets. It is joined only with frames that name one
    /// too.
    pub has_barrier: bool,
    /// For a put that the application did not propose.
    pub ticket: Option<Ticket>,
    /// An `OperationFrame` with the write, if its result is not certain. The application answers it after the commit,
    /// and `frame` only serves to make refusals.
    pub undecided: Option<Vec<u8>>,
}

impl Answer {
    pub fn request(link: u64, frame: Vec<u8>) -> Answer {
        Answer { link, frame, is_request: true, ..Answer::default() }
    }

    /// The answer if another entry was committed at the index of the write.
    pub fn lost(&self) -> Answer {
        self.ticket.iter().for_each(Ticket::note_lost);
        self.refusal(code::UNAVAILABLE, "the storage node refused the request: lost")
    }

    /// The answer if the outcome stays unknown: a snapshot has replaced the index, the replica is removed, or it
    /// continues alone after an unsafe recovery. A change of leaders alone decides nothing.
    pub fn unknown(&self) -> Answer {
        self.ticket.iter().for_each(Ticket::note_unknown);
        self.refusal(code::TIMEOUT, "the deadline passed; the write may have happened")
    }

    fn refusal(&self, code: u64, text: &str) -> Answer {
        let reply = bytes_in(&self.frame, reply_frame::REPLIES);
        let mut refused = Vec::with_capacity(100);
        put_number(&mut refused, reply::CALL, number_in(reply, reply::CALL));
        put_bytes(&mut refused, reply::SHARD_ID, bytes_in(reply, reply::SHARD_ID));
        put_number(&mut refused, reply::CODE, code);
        put_bytes(&mut refused, reply::MESSAGE, text.as_bytes());
        Answer { link: self.link, frame: framed(&refused), ..Answer::default() }
    }
}

/// The answer to a put at this index, or to `txn`.
pub fn answer(asked: &ClientCall, index: u64, has_request_id: bool, txn: Option<PutTxn>) -> Answer {
    let plan = &asked.plan;
    let revision = plan.revision_base + index;
    let mut reply = Vec::with_capacity(50 + plan.shard_id.len());
    put_number(&mut reply, reply::CALL, asked.call);
    put_number(&mut reply, reply::CODE, code::OK);
    match txn {
        Some(txn) => put_bytes(&mut reply, reply::VALUE, &txn.response(revision)),
        None => put_number(&mut reply, reply::VERSION, revision),
    }
    put_bytes(&mut reply, reply::SHARD_ID, &plan.shard_id);
    put_number(&mut reply, reply::REVISION, revision);
    put_number(&mut reply, reply::TIME_MS, if has_request_id { plan.time_ms } else { 0 });
    Answer { link: plan.link, frame: framed(&reply), revision, ..Answer::default() }
}

/// A `ReplyFrame` with one reply.
fn framed(reply: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(reply.len() + 3);
    put_bytes(&mut frame, reply_frame::REPLIES, reply);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_put_is_refused_with_its_call_number() {
        let link = 3;
        let applied = 7;
        let group_ms = 50;
        let revision_base = 1000;
        let time_ms = 200;
        let plan = Plan {
            link,
            applied,
            unlocked: applied,
            group_ms,
            revision_base,
            time_ms,
            shard_id: b"s".to_vec(),
            stored_ids: StoredIds::default(),
        };
        let answer = answer(&ClientCall { plan: Arc::new(plan), call: 300 }, 8, false, None);
        let lost = answer.lost();
        assert_eq!((lost.link, lost.is_request), (3, false));
        assert_eq!(lost.frame[2..11], *b"\x08\xac\x02\x52\x01s\x10\x09\x1a");
        assert!(lost.frame.ends_with(b"the storage node refused the request: lost"));
        assert!(answer.unknown().frame.ends_with(b"may have happened"));
    }
}
