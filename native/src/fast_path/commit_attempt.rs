//! One attempt at a two-phase commit, without I/O. The router drives the first attempt of a simple request, and
//! `cross_shard/attempt_driver.py` all others.
//!
//! A transaction has one part for each shard. The shard of the first part is its *home*. The other shards prepare their
//! parts, and vote. One log entry of the home then commits the whole transaction, and the client gets its answer.
//! Afterwards the other shards finish their parts. `kv::apply` is the shards' side.
//!
//! ```text
//! Preparing --all have voted--> Deciding --no answer--> Querying or Declining
//!     |                            | verdict or refusal     | verdict
//!     +---------otherwise-----> Finishing <-----------------+
//! ```
//!
//! Invariants:
//! - Only the home says "committed" or "conflict" of a request with an id. A failed prepare may have met the rows of
//!   this very request, committed in an earlier attempt.
//! - Parts are aborted only if no copy of the decide can reach the home's log, or after a verdict of that log. So a
//!   driver that has sent a request twice reports its refusal as unknown.

use super::commit_parts::{fingerprint, ShardPart};
use super::delivery::Delivery;
use super::request::Kind;
use crate::limits::FINGERPRINT_BYTES;
use crate::messages::{
    AttemptBuf, DecideBuilder, Decision, DecisionBuf, FinishBuilder, PrepareBuilder, Verdict, VoteBuf,
};
use crate::proto::{bytes_in, put_bytes, put_number};
use crate::schema::{cross_request, decide, prepare, verdict_kind};

pub enum Stage {
    /// Each other shard checks its compares, locks its keys, and votes.
    Preparing,
    /// The home gets its own part and the votes, and commits or reports a conflict.
    Deciding,
    /// The decide may have committed. A query is a decide without the home's part, so it cannot commit. It gets the
    /// verdict recorded under the request id. Only if there is none does it raise the fence, which makes all running
    /// attempts of that home stale.
    Querying,
    /// A query without the request id, for which a recorded refusal is no answer. It also reports the fence.
    Declining,
    /// Each shard that may hold locks gets a finish, which releases them. Without a decision, it aborts.
    Finishing(Option<DecisionBuf>),
}

/// `flotta_native.pyi` has the numbers.
#[derive(Clone, Copy)]
pub enum Outcome {
    Committed,
    Conflict,
    /// This attempt cannot commit, but another one may.
    Aborted,
    /// Only the home knows.
    Unknown,
}

pub struct Attempt {
    pub stage: Stage,
    /// Identifies this attempt and its home to the shards.
    pub identity: AttemptBuf,
    pub home: ShardPart,
    /// The parts that are yet to be prepared, or may hold locks.
    pub others: Vec<ShardPart>,
    /// The request must not commit, as when a compare has failed at one of the other shards.
    pub has_conflict: bool,
    votes: Vec<VoteBuf>,
    outcome: Option<Outcome>,
    /// Empty: the request writes nothing, so a commit and an abort are the same.
    request_id: String,
    fingerprint: [u8; FINGERPRINT_BYTES],
    is_keyed: bool,
    answer: Vec<u8>,
}

impl Attempt {
    /// `request` and `parts` are those of `divide`. There is at least one part.
    pub fn new(identity: AttemptBuf, request: &[u8], request_id: &str, mut parts: Vec<ShardPart>) -> Self {
        Attempt {
            stage: if parts.len() > 1 { Stage::Preparing } else { Stage::Deciding },
            identity,
            home: parts.remove(0),
            others: parts,
            has_conflict: false,
            votes: Vec::new(),
            outcome: None,
            request_id: request_id.into(),
            fingerprint: fingerprint(request),
            is_keyed: !bytes_in(request, cross_request::IDEMPOTENCY_KEY).is_empty(),
            answer: bytes_in(request, cross_request::ANSWER).into(),
        }
    }

    /// What the client may be told. It is set once, and requests that release locks follow.
    pub fn result(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Take the fate of each of `requests`. `may_decide`: the client still waits, and there is time left. False: the
    /// stage is the same, and only its failed requests remain.
    pub fn replied(&mut self, deliveries: &[Delivery], may_decide: bool) -> bool {
        assert_eq!(deliveries.len(), self.recipients().len(), "each request has one fate");
        match self.stage {
            Stage::Preparing => self.after_prepares(deliveries, may_decide),
            Stage::Deciding => self.after_decide(&deliveries[0]),
            Stage::Querying | Stage::Declining => match verdict_of(&deliveries[0]) {
                Some(verdict) if verdict.kind() != verdict_kind::KIND_UNSPECIFIED => self.finish_by(verdict),
                _ => return false,
            },
            Stage::Finishing(_) => {
                self.keep_parts(deliveries, |delivery| delivery.success().is_none());
                return false;
            }
        }
        true
    }

    fn after_prepares(&mut self, deliveries: &[Delivery], may_decide: bool) {
        let mut have_voted = true;
        for delivery in deliveries {
            match verdict_of(delivery).map(|verdict| (verdict.kind(), verdict.vote())) {
                Some((verdict_kind::PREPARED, vote)) => self.votes.push(vote.to_buf()),
                Some((verdict_kind::CONFLICT, _)) => self.has_conflict = true,
                _ => have_voted = false,
            }
        }
        self.keep_parts(deliveries, may_hold_locks);
        self.stage = Stage::Finishing(None);
        if !have_voted || !may_decide {
            self.outcome = Some(Outcome::Aborted);
        } else if self.has_conflict && self.request_id.is_empty() {
            self.outcome = Some(Outcome::Conflict);
        } else {
            self.stage = Stage::Deciding;
        }
    }

    fn after_decide(&mut self, delivery: &Delivery) {
        if delivery.is_unknown() && !self.request_id.is_empty() {
            self.stage = Stage::Querying;
            self.outcome = Some(Outcome::Unknown);
            return;
        }
        let verdict = verdict_of(delivery).unwrap_or_default();
        self.finish_by(verdict);
        self.outcome = Some(match verdict.kind() {
            verdict_kind::COMMITTED => Outcome::Committed,
            verdict_kind::CONFLICT => Outcome::Conflict,
            _ => Outcome::Aborted,
        });
    }

    /// If another attempt has committed the request, it succeeds, but this attempt has no decision.
    fn finish_by(&mut self, verdict: Verdict<'_>) {
        let decision = verdict.decision();
        self.stage = Stage::Finishing((!decision.is_empty()).then(|| decision.to_buf()));
    }

    /// `deliveries`: one for each of `others`.
    fn keep_parts(&mut self, deliveries: &[Delivery], is_kept: fn(&Delivery) -> bool) {
        if let Stage::Preparing = self.stage {
            self.others
                .iter_mut()
                .zip(deliveries)
                .for_each(|(part, fate)| part.is_unanswered = fate.is_unknown());
        }
        let mut deliveries = deliveries.iter();
        self.others.retain(|_| deliveries.next().is_some_and(is_kept));
    }

    /// The parts whose shards get the requests of this stage. None: the attempt is over.
    pub fn recipients(&self) -> &[ShardPart] {
        match self.stage {
            Stage::Preparing | Stage::Finishing(_) => &self.others,
            _ => std::slice::from_ref(&self.home),
        }
    }

    /// The id of this stage's requests. Only the home records one.
    pub fn request_id(&self) -> &str {
        match self.stage {
            Stage::Deciding | Stage::Querying => &self.request_id,
            _ => "",
        }
    }

    /// The requests of this stage. A node refuses a kind that it does not know, but would drop a field.
    pub fn requests(&self) -> impl Iterator<Item = (&ShardPart, Kind, Vec<u8>)> {
        self.recipients().iter().map(|part| match &self.stage {
            Stage::Preparing if part.queries.is_empty() => (part, Kind::Prepare, self.prepare(part)),
            Stage::Preparing => (part, Kind::PrepareQueried, self.prepare(part)),
            Stage::Deciding if !part.queries.is_empty() => (part, Kind::DecideQueried, self.decide()),
            Stage::Deciding if self.is_keyed => (part, Kind::DecideKeyed, self.decide()),
            Stage::Deciding => (part, Kind::Decide, self.decide()),
            Stage::Querying => (part, Kind::Decide, self.query().build().0),
            Stage::Declining => (part, Kind::Decide, self.decline().build().0),
            Stage::Finishing(decision) => (part, Kind::Finish, self.finish(part, decision.as_ref())),
        })
    }

    fn prepare(&self, part: &ShardPart) -> Vec<u8> {
        let attempt = Some(self.identity.view());
        let mut message =
            PrepareBuilder { attempt, group: part.route.group, epoch: part.route.epoch(), txn: &part.txn }
                .build()
                .0;
        part.queries.iter().for_each(|query| put_bytes(&mut message, prepare::QUERIES, &query.0));
        message
    }

    fn decline(&self) -> DecideBuilder<'_> {
        DecideBuilder {
            attempt: Some(self.identity.view()),
            epoch: self.home.route.epoch(),
            ..Default::default()
        }
    }

    fn query(&self) -> DecideBuilder<'_> {
        let request_id = self.request_id.as_bytes();
        DecideBuilder { key: &self.home.key, request_id, fingerprint: &self.fingerprint, ..self.decline() }
    }

    fn decide(&self) -> Vec<u8> {
        let votes: Vec<_> = self.votes.iter().map(VoteBuf::view).collect();
        let has_conflict = self.has_conflict;
        let mut message =
            DecideBuilder { txn: &self.home.txn, votes: &votes, has_conflict, ..self.query() }.build().0;
        put_number(&mut message, decide::IS_KEYED, self.is_keyed.into());
        put_bytes(&mut message, decide::ANSWER, &self.answer);
        self.home.queries.iter().for_each(|query| put_bytes(&mut message, decide::QUERIES, &query.0));
        message
    }

    /// An unanswered prepare may still wait for its node's Python. Its abort must queue behind it there, or it would take
    /// its locks afterwards. No lane takes a finish with an empty decision, which commits nothing.
    fn finish(&self, part: &ShardPart, decision: Option<&DecisionBuf>) -> Vec<u8> {
        let decision = decision.map(DecisionBuf::view).or(part.is_unanswered.then(Decision::default));
        FinishBuilder { attempt_id: self.identity.view().id(), decision }.build().0
    }
}

fn may_hold_locks(prepare: &Delivery) -> bool {
    verdict_of(prepare).map_or(prepare.is_unknown(), |verdict| verdict.kind() == verdict_kind::PREPARED)
}

fn verdict_of(delivery: &Delivery) -> Option<Verdict<'_>> {
    Some(Verdict(delivery.success()?.value()))
}
