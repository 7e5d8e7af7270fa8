//! Selects the prepares, decides and finishes that need no Python. Any other is `None`.
//!
//! Invariant: a message is accepted only in protobuf's own encoding, because the log gets its bytes unchanged.

use super::ids::attempt_ms;
use super::index_compares::{self, QUERIES_MAX};
use crate::limits::{ATTEMPT_ID_BYTES, FINGERPRINT_BYTES, KEY_BYTES_MAX, REQUEST_ID_BYTES_MAX};
use crate::messages::{self, Attempt, Finish, IndexCompare, Prepare, Vote};

const FENCE_MAX: u64 = (1 << 63) - 1;

/// A `Prepare`, or the fields that a `Decide` has in common with it.
pub struct Part<'a> {
    pub attempt: Attempt<'a>,
    pub attempt_id: &'a [u8],
    /// The Raft group that has to log it.
    pub group: u64,
    pub epoch: u64,
    /// Not checked yet.
    pub txn: &'a [u8],
}

impl<'a> Part<'a> {
    pub fn of_prepare(message: &'a [u8]) -> Option<Self> {
        let prepare = Prepare::canonical(message)?;
        Part::new(prepare.attempt(), prepare.group(), prepare.epoch(), prepare.txn())
    }

    fn new(attempt: Attempt<'a>, group: u64, epoch: u64, txn: &'a [u8]) -> Option<Self> {
        let attempt_id = attempt.id();
        if attempt_id.len() != ATTEMPT_ID_BYTES || attempt.fence() > FENCE_MAX || txn.is_empty() {
            return None;
        }
        Some(Part { attempt, attempt_id, group, epoch, txn })
    }
}

/// A `Decide` that asks for a commit: it has no conflict, and is not declined.
pub struct Decide<'a> {
    pub part: Part<'a>,
    pub key: &'a [u8],
    pub request_id: &'a [u8],
    pub fingerprint: &'a [u8],
    pub votes: Vec<Vote<'a>>,
    pub queries: Vec<IndexCompare<'a>>,
}

impl<'a> Decide<'a> {
    pub fn read(message: &'a [u8]) -> Option<Self> {
        let decide = messages::Decide::canonical(message)?;
        let key = decide.key();
        let request_id = decide.request_id();
        let fingerprint = decide.fingerprint();
        let is_valid = key.len() <= KEY_BYTES_MAX
            && request_id.len() <= REQUEST_ID_BYTES_MAX
            && attempt_ms(request_id).is_some()
            && fingerprint.len() == FINGERPRINT_BYTES
            && decide.queries().count() <= QUERIES_MAX
            && decide.queries().all(index_compares::is_valid);
        if !is_valid || decide.has_conflict() {
            return None;
        }
        let attempt = decide.attempt();
        let part = Part::new(attempt, attempt.home_group(), decide.epoch(), decide.txn())?;
        let votes = decide.votes().collect();
        let queries = decide.queries().collect();
        Some(Decide { part, key, request_id, fingerprint, votes, queries })
    }
}

/// A finish whose decision is present but empty is `None`. Gateways rely on that to queue an abort behind a prepare
/// that waits for Python.
pub fn read_finish(message: &[u8]) -> Option<Finish<'_>> {
    let finish = Finish::canonical(message)?;
    if finish.decision().attempt().fence() > FENCE_MAX {
        return None;
    }
    Some(finish)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{Decision, FinishBuilder};

    #[test]
    fn abort_with_an_empty_decision_is_left_to_python() {
        let abort = |decision| FinishBuilder { attempt_id: b"id", decision }.build().0;
        assert!(read_finish(&abort(None)).is_some());
        let in_order = abort(Some(Decision::default()));
        assert_eq!(in_order, b"\x0a\x02id\x12\x00");
        assert!(read_finish(&in_order).is_none());
    }
}
