//! `CommitAttempt`: one attempt at a two-phase commit. `flotta_native.pyi` documents its methods.

use crate::fast_path::commit_attempt::{Attempt, Stage};
use crate::fast_path::commit_parts::ShardPart;
use crate::fast_path::delivery::Delivery;
use crate::fast_path::routes::Route;
use crate::messages::{AttemptBuf, IndexCompareBuf};
use pyo3::prelude::*;

/// The beginning of each request to the shard, its Raft group, and the part's key, transaction and queries.
type PyPart = (Vec<u8>, u64, Vec<u8>, Vec<u8>, Vec<Vec<u8>>);

#[pyclass(module = "flotta_native")]
pub struct CommitAttempt(Attempt);

#[pymethods]
impl CommitAttempt {
    #[new]
    fn new(
        identity: Vec<u8>,
        request: &[u8],
        request_id: &str,
        parts: Vec<PyPart>,
        has_conflict: bool,
    ) -> Self {
        let parts = parts.into_iter().map(|(head, group, key, txn, queries)| {
            let queries = queries.into_iter().map(IndexCompareBuf).collect();
            ShardPart {
                route: Route { head, group, ..Route::default() }.into(),
                key,
                txn,
                queries,
                ..Default::default()
            }
        });
        let mut attempt = Attempt::new(AttemptBuf(identity), request, request_id, parts.collect());
        attempt.has_conflict = has_conflict;
        CommitAttempt(attempt)
    }

    fn requests(&self) -> Vec<(&[u8], u64, &str, Vec<u8>)> {
        let id = self.0.request_id();
        self.0.requests().map(|(part, kind, value)| (part.route.shard_id(), kind as u64, id, value)).collect()
    }

    fn replied(&mut self, replies: Vec<Option<Vec<u8>>>, may_decide: bool) {
        let fate = |reply: Option<Vec<u8>>| {
            reply.map_or(Delivery::NotSent("".into()), |reply| Delivery::Replied(reply.into()))
        };
        self.0.replied(&replies.into_iter().map(fate).collect::<Vec<_>>(), may_decide);
    }

    fn result(&self) -> Option<u8> {
        self.0.result().map(|outcome| outcome as u8)
    }

    fn may_hold_locks(&self) -> bool {
        !self.0.others.is_empty()
    }

    fn ask_home(&mut self, names_request: bool) {
        self.0.stage = if names_request { Stage::Querying } else { Stage::Declining };
    }
}
