//! `kv.decide`: the home of a transaction across shards commits or aborts it. `parts.rs` describes the versions.
//!
//! A decide that commits is the moment of the whole transaction: all that it has read is either compared in this entry,
//! or has been locked since its compare.
//!
//! Invariants:
//! - Every verdict is final for its attempt, because the gateway aborts the other parts after it. COMMITTED and CONFLICT
//!   are recorded under the request id. After STALE, the epoch or the fence has passed that of the attempt.
//! - LOCKED is not a verdict: nothing is recorded, and a duplicate of the decide may still commit.
//! - A decision stays until all its parts are finished. It does not expire, and does not move to the child of a split.

use super::draft::Change;
use super::locks::Footprint;
use super::parts::{verdict_with, Checked};
use super::request_ids::RequestId;
use super::steps::REFUSED_ELSEWHERE;
use super::txn::{Txn, DONE, LOCKED, REFUSED};
use super::{Answer, Outcome, Result, Run};
use crate::limits::{FINGERPRINT_BYTES, READ_AT_ONCE};
use crate::messages::{Decide, Decision, DecisionBuilder};
use crate::proto::{bytes_in, bytes_of, number_in, put_bytes, put_number, Value};
use crate::schema::{commit_response, decide, verdict, verdict_kind};

/// As in `core/keys.py`.
const DECISIONS: &[u8] = b"n\x10flotta.decisions";
/// An idempotency key is recorded like a write to that key, under this request id and fingerprint. The id is not UTF-8,
/// so no client can send it.
const KEYED_ID: &[u8] = b"\xfftransact";
const ANY_REQUEST: &[u8] = &[0; FINGERPRINT_BYTES];

impl Run<'_> {
    pub(super) fn decide(&mut self, message: &[u8], version: u8) -> Result<Answer> {
        let asked = Decide(message);
        let flag = |field| number_in(message, field) != 0;
        let txn = Txn::read(bytes_in(message, decide::TXN))?;
        let id = self.request_id(asked.key(), asked.request_id(), asked.fingerprint())?;
        let keyed_id = if version > 1 && flag(decide::IS_KEYED) { KEYED_ID } else { b"" };
        let keyed = self.request_id(asked.key(), keyed_id, ANY_REQUEST)?;
        let decision_key = [DECISIONS, asked.attempt().id()].concat();
        let mut keys = self.stored_keys(txn.keys());
        keys.push(decision_key.clone());
        self.prefetch(keys, id.iter().chain(&keyed), READ_AT_ONCE)?;

        // First, because a split may have changed the epoch and taken the request id away since the attempt committed.
        if let Some(known) = self.rows.get(&decision_key)? {
            return Ok(self.committed(Decision(&known)));
        }
        if self.shard.sealed || self.shard.epoch > asked.epoch() {
            return Ok(self.stale());
        }
        if let Some(earlier) = self.earlier_outcome(id.as_ref())? {
            return Ok(self.verdict_of(earlier));
        }
        let is_current = self.shard.epoch == asked.epoch() && self.ledger.fence() == asked.attempt().fence();
        if flag(decide::IS_DECLINED) || !is_current || !self.owns_part(&txn, version)? {
            self.ledger.fence_out(asked.attempt().fence());
            return Ok(self.stale());
        }
        let refusal = if version >= 5 { bytes_in(message, decide::REFUSAL) } else { b"" };
        // The home checks its queries and writes its rows in one entry, so the queries need no lock.
        let checked = if let Some(earlier) = self.earlier_outcome(keyed.as_ref())? {
            Checked::Refused(earlier)
        } else if flag(decide::HAS_CONFLICT) && refusal.is_empty() {
            Checked::Conflict
        } else if self.is_blocked(|| Footprint::of(&txn), self.now_ms)? {
            Checked::Locked
        } else {
            self.check_part(&txn, &bytes_of(message, decide::QUERIES).collect::<Vec<_>>(), version)?
        };
        let outcome = match checked {
            // A refusal counts only if all reads hold: the add may have been computed from a stale one.
            Checked::Holds(..) if !refusal.is_empty() => {
                self.outcome(REFUSED, [&[REFUSED_ELSEWHERE], refusal].concat())
            }
            Checked::Holds(changes, _) => return self.commit(asked, changes, id, keyed),
            Checked::Locked if version > 1 => return Ok(Answer::Outcome(self.outcome(LOCKED, Vec::new()))),
            Checked::Locked | Checked::Conflict => self.outcome(DONE, Vec::new()),
            Checked::Refused(outcome) => outcome,
        };
        self.store(Vec::new(), b"", id.as_ref().map(|id| id.indexed_key.as_slice()).as_slice());
        self.record(id.as_ref(), &outcome)?;
        Ok(self.verdict_of(outcome))
    }

    /// Write the home's own rows, the decision for shards that ask, and the outcome for retries.
    fn commit(
        &mut self,
        asked: Decide<'_>,
        changes: Vec<Change>,
        id: Option<RequestId<'_>>,
        keyed: Option<RequestId<'_>>,
    ) -> Result<Answer> {
        let answer = bytes_in(asked.0, decide::ANSWER);
        if !answer.is_empty() {
            let mut response = Vec::new();
            put_bytes(&mut response, commit_response::ANSWER, answer);
            self.record(keyed.as_ref(), &self.outcome(DONE, response))?;
        }
        let attempt = asked.attempt();
        let home = self.vote(attempt.home_group(), &changes);
        let votes: Vec<_> = asked.votes().collect();
        let decision = DecisionBuilder {
            attempt: Some(attempt),
            home: Some(home.view()),
            votes: &votes,
            time_ms: self.now_ms,
        }
        .build();
        let id_keys: Vec<_> = id.iter().chain(&keyed).map(|id| id.indexed_key.as_slice()).collect();
        self.store(changes, if votes.is_empty() { b"" } else { &decision.0 }, &id_keys);
        // For a part without rows, a commit and an abort are the same.
        let is_needed = votes.iter().any(|vote| vote.has_rows());
        if is_needed {
            self.rows.put([DECISIONS, attempt.id()].concat(), decision.0.clone());
        }
        if !votes.is_empty() {
            self.ledger.note_commit(is_needed, self.revision());
        }
        let mut response = Vec::new();
        put_number(&mut response, commit_response::SUCCEEDED, 1);
        put_number(&mut response, commit_response::VERSION, version_at_home(decision.view()));
        self.record(id.as_ref(), &self.outcome(DONE, response))?;
        Ok(self.committed(decision.view()))
    }

    fn stale(&self) -> Answer {
        verdict_with(verdict_kind::STALE, &[(verdict::FENCE, Value::Number(self.ledger.fence()))])
    }

    fn committed(&self, decision: Decision<'_>) -> Answer {
        let fields = [
            (verdict::DECISION, Value::Bytes(decision.0)),
            (verdict::VERSION, Value::Number(version_at_home(decision))),
            (verdict::FENCE, Value::Number(self.ledger.fence())),
        ];
        verdict_with(verdict_kind::COMMITTED, &fields)
    }

    /// The answer from the record of a request id. It has no decision, so the parts of this attempt abort.
    fn verdict_of(&self, outcome: Outcome) -> Answer {
        if outcome.kind != DONE {
            return Answer::Outcome(outcome);
        }
        let response = &outcome.encoded;
        let fields = [
            (verdict::VERSION, Value::Number(number_in(response, commit_response::VERSION))),
            (verdict::FENCE, Value::Number(self.ledger.fence())),
            (verdict::ANSWER, Value::Bytes(bytes_in(response, commit_response::ANSWER))),
        ];
        match number_in(response, commit_response::SUCCEEDED) {
            0 => verdict_with(verdict_kind::CONFLICT, &fields),
            _ => verdict_with(verdict_kind::COMMITTED, &fields),
        }
    }
}

/// Of the rows that the home has written; 0: it has written none.
fn version_at_home(decision: Decision<'_>) -> u64 {
    match decision.home().has_rows() {
        true => decision.home().revision(),
        false => 0,
    }
}
