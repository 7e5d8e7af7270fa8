//! A gateway's first attempt at a two-phase commit. `commit.py` defines the protocol, and makes all further attempts.
//!
//! A transaction has one part for each shard. The shard of the first part is its *home*. The other shards prepare their
//! parts, and vote. One log entry of the home then commits the whole transaction, and the client gets its answer.
//! Afterwards the other shards finish their parts. `kv::apply` is the shards' side.
//!
//! ```text
//! Preparing --all have voted--> Deciding --no answer--> Querying
//!     |                            | verdict or refusal     | verdict
//!     +---------otherwise-----> Finishing <-----------------+
//! ```
//!
//! Invariants:
//! - Only the home says "committed" or "conflict".
//! - The decide is sent at most once, so a refusal proves that this attempt cannot commit.
//! - If the outcome of the decide is unknown, no part is finished until the home has answered a query.

use super::commit_part::ShardPart;
use super::commit_request::CommitRequest;
use super::context::Caller;
use super::delivery::Delivery;
use super::request::Kind;
use crate::kv::ids::attempt_ms;
use crate::limits::FINGERPRINT_BYTES;
use crate::messages::{
    AttemptBuf, AttemptBuilder, CrossShardResponseBuf, CrossShardResponseBuilder, CrossShardResponseTableBuf,
    DecideBuf, DecideBuilder, Decision, DecisionBuf, FinishBuf, FinishBuilder, IndexCompareBuf, PrepareBuf,
    PrepareBuilder, ReplyBuf, ReplyBuilder, StatusBuilder, Verdict, VoteBuf,
};
use crate::schema::{code, verdict_kind};

/// An attempt that the router is running.
pub struct Commit {
    pub attempt: Attempt,
    /// The deadline of the call, and then that of the finishes.
    pub deadline_us: u64,
    pub bytes: usize,
    /// It began right after another commit of its home had ended, so probably a further one follows it.
    pub is_in_series: bool,
}

/// A shard that has answered a decide of Python, so all its replicas can log `kv.fence`.
pub struct Home {
    /// The home commits only attempts that name its current fence. It raises the fence to abort undecided ones.
    pub fence: u64,
    /// The second half of the last attempt id. It counts up from a random number.
    pub nonce: u64,
    /// When the router last answered a commit that this shard had decided.
    pub answered_us: Option<u64>,
}

enum Stage {
    /// Each other shard checks its compares, locks its keys, and votes.
    Preparing,
    /// The home gets its own part and the votes, and commits or reports a conflict.
    Deciding(Votes),
    /// The decide may have committed. A query is the same decide without the home's part: it cannot commit, but ends
    /// the attempt, and returns the decision if there is one.
    Querying(Votes),
    /// Each shard that may hold locks gets a finish, which releases them.
    Finishing(Ending),
}

#[derive(Default)]
struct Votes {
    prepared: Vec<VoteBuf>,
    /// A compare has failed at one of the other shards.
    has_conflict: bool,
}

enum Ending {
    Commit(DecisionBuf),
    Abort,
    /// An abort after a request got no answer. A prepare may still wait for its node's Python. The finish must queue
    /// behind it there, or the prepare would take its locks afterwards.
    AbortInOrder,
}

/// What the router has to do before it sends `requests` again.
pub enum Progress {
    /// Nothing: the next stage has begun.
    Next,
    /// End the client's call. This happens once.
    EndCall(Outcome),
    /// Back off: the stage is the same, and only its failed requests remain. If none do, see `is_over`.
    Retry,
}

pub enum Outcome {
    /// The home has committed the request, or found a conflict.
    Decided(CrossShardResponseBuf),
    /// Python may make another attempt.
    NotCommitted,
    /// Python has to ask the home. The reply names the home, and its value is the attempt. The router asks the home
    /// too, but only to finish the parts.
    Unknown(ReplyBuf),
}

pub struct Attempt {
    stage: Stage,
    /// Identifies this attempt and its home to the shards.
    identity: AttemptBuf,
    home: ShardPart,
    /// The parts that are yet to be prepared, or may hold locks.
    others: Vec<ShardPart>,
    request_id: String,
    fingerprint: [u8; FINGERPRINT_BYTES],
    ticket: u64,
    tenant: String,
    principal: String,
    layouts: Vec<CrossShardResponseTableBuf>,
}

impl Attempt {
    /// `parts`: divided by a map that is not newer than `map_version`. `None`: the request needs no two-phase commit,
    /// or its id names no time.
    pub fn new(
        request: &CommitRequest<'_>,
        mut parts: Vec<ShardPart>,
        layouts: Vec<CrossShardResponseTableBuf>,
        known: &mut Home,
        map_version: u64,
    ) -> Option<Self> {
        if parts.len() < 2 && request.shared_shards.is_none() && request.queries.is_empty() {
            return None;
        }
        let context = request.context;
        let first_ms = attempt_ms(context.request_id.as_bytes())?;
        let home = parts.remove(0);
        known.nonce = known.nonce.wrapping_add(1);
        let id = [first_ms.to_be_bytes(), known.nonce.to_be_bytes()].concat();
        let identity =
            AttemptBuilder { id: &id, home_group: home.route.group, fence: known.fence, map_version };
        Some(Attempt {
            stage: if parts.is_empty() { Stage::Deciding(Votes::default()) } else { Stage::Preparing },
            identity: identity.build(),
            home,
            others: parts,
            request_id: context.request_id.into(),
            fingerprint: request.fingerprint(),
            ticket: request.ticket,
            tenant: context.caller.tenant.into(),
            principal: context.caller.principal.into(),
            layouts,
        })
    }

    /// Take the fate of each of `requests`; none after a backoff. `may_decide`: the client still waits, and there is
    /// time left.
    pub fn advance(&mut self, deliveries: &[Delivery], may_decide: bool) -> Progress {
        let Some(first) = deliveries.first() else { return Progress::Next };
        match &mut self.stage {
            Stage::Preparing => self.after_prepares(deliveries, may_decide),
            Stage::Deciding(votes) => {
                let votes = std::mem::take(votes);
                Progress::EndCall(self.after_decide(first, votes))
            }
            Stage::Querying(_) => self.after_query(first),
            Stage::Finishing(_) => {
                self.keep_parts(deliveries, |delivery| delivery.success().is_none());
                Progress::Retry
            }
        }
    }

    fn after_prepares(&mut self, deliveries: &[Delivery], may_decide: bool) -> Progress {
        self.keep_parts(deliveries, may_hold_locks);
        match collect_votes(deliveries) {
            Some(votes) if may_decide => {
                self.stage = Stage::Deciding(votes);
                Progress::Next
            }
            _ => {
                let is_unanswered = deliveries.iter().any(Delivery::is_unknown);
                let ending = if is_unanswered { Ending::AbortInOrder } else { Ending::Abort };
                self.stage = Stage::Finishing(ending);
                Progress::EndCall(Outcome::NotCommitted)
            }
        }
    }

    fn after_decide(&mut self, delivery: &Delivery, votes: Votes) -> Outcome {
        if delivery.is_unknown() {
            self.stage = Stage::Querying(votes);
            return Outcome::Unknown(self.timeout_reply());
        }
        let Some(reply) = delivery.success() else { return self.abort() };
        let verdict = Verdict(reply.value());
        let succeeded = match verdict.kind() {
            verdict_kind::COMMITTED => true,
            verdict_kind::CONFLICT => false,
            _ => return self.abort(),
        };
        // If another attempt has committed the request, it succeeds, but this attempt has no decision.
        let ending = decision_of(verdict).map_or(Ending::Abort, Ending::Commit);
        self.stage = Stage::Finishing(ending);
        Outcome::Decided(self.response(succeeded, reply.time_ms()))
    }

    fn after_query(&mut self, delivery: &Delivery) -> Progress {
        let Some(verdict) = verdict_of(delivery) else { return Progress::Retry };
        if verdict.kind() == verdict_kind::KIND_UNSPECIFIED {
            return Progress::Retry;
        }
        let ending = decision_of(verdict).map_or(Ending::AbortInOrder, Ending::Commit);
        self.stage = Stage::Finishing(ending);
        Progress::Next
    }

    fn abort(&mut self) -> Outcome {
        self.stage = Stage::Finishing(Ending::Abort);
        Outcome::NotCommitted
    }

    /// `deliveries`: one for each of `others`.
    fn keep_parts(&mut self, deliveries: &[Delivery], is_kept: fn(&Delivery) -> bool) {
        let mut deliveries = deliveries.iter();
        self.others.retain(|_| deliveries.next().is_some_and(is_kept));
    }

    pub fn is_over(&self) -> bool {
        self.recipients().is_empty()
    }

    pub fn caller(&self) -> Caller<'_> {
        Caller { tenant: &self.tenant, principal: &self.principal }
    }

    pub fn home_group(&self) -> u64 {
        self.home.route.group
    }

    /// Whether the request of this stage commits a part that has read nothing. Transactions rarely contend for its keys.
    pub fn commits_blind_writes(&self, part: &ShardPart) -> bool {
        matches!(self.stage, Stage::Finishing(Ending::Commit(_))) && !part.has_compares
    }

    pub fn request_kind(&self) -> Kind {
        match self.stage {
            Stage::Preparing => Kind::Prepare,
            Stage::Deciding(_) if !self.home.queries.is_empty() => Kind::DecideQueried,
            Stage::Deciding(_) | Stage::Querying(_) => Kind::Decide,
            Stage::Finishing(_) => Kind::Finish,
        }
    }

    /// The id of this stage's requests. Only the home records one.
    pub fn request_id(&self) -> &str {
        match self.stage {
            Stage::Deciding(_) | Stage::Querying(_) => &self.request_id,
            Stage::Preparing | Stage::Finishing(_) => "",
        }
    }

    /// The reservation that the requests of this stage end; 0: none.
    pub fn ticket(&self) -> u64 {
        match self.stage {
            Stage::Preparing | Stage::Deciding(_) => self.ticket,
            Stage::Querying(_) | Stage::Finishing(_) => 0,
        }
    }

    /// The encoded messages of this stage, each with the part whose shard gets it.
    pub fn requests(&self) -> impl Iterator<Item = (&ShardPart, Vec<u8>)> {
        self.recipients().iter().map(|part| {
            let message = match &self.stage {
                Stage::Preparing => self.prepare(part).0,
                Stage::Deciding(votes) => self.decide(votes, &part.txn, &part.queries).0,
                Stage::Querying(votes) => self.decide(votes, &[], &[]).0,
                Stage::Finishing(ending) => self.finish(ending).0,
            };
            (part, message)
        })
    }

    fn recipients(&self) -> &[ShardPart] {
        match self.stage {
            Stage::Deciding(_) | Stage::Querying(_) => std::slice::from_ref(&self.home),
            Stage::Preparing | Stage::Finishing(_) => &self.others,
        }
    }

    fn prepare(&self, part: &ShardPart) -> PrepareBuf {
        let attempt = Some(self.identity.view());
        PrepareBuilder { attempt, group: part.route.group, epoch: part.route.epoch(), txn: &part.txn }.build()
    }

    fn decide(&self, votes: &Votes, txn: &[u8], queries: &[IndexCompareBuf]) -> DecideBuf {
        let queries: Vec<_> = queries.iter().map(IndexCompareBuf::view).collect();
        let prepared: Vec<_> = votes.prepared.iter().map(VoteBuf::view).collect();
        DecideBuilder {
            attempt: Some(self.identity.view()),
            key: &self.home.key,
            epoch: self.home.route.epoch(),
            txn,
            request_id: self.request_id.as_bytes(),
            fingerprint: &self.fingerprint,
            votes: &prepared,
            has_conflict: votes.has_conflict,
            queries: &queries,
        }
        .build()
    }

    fn finish(&self, ending: &Ending) -> FinishBuf {
        let decision = match ending {
            Ending::Commit(decision) => Some(decision.view()),
            Ending::Abort => None,
            // A decision without votes commits nothing, and nodes leave it to Python: see `read_finish`.
            Ending::AbortInOrder => Some(Decision::default()),
        };
        FinishBuilder { attempt_id: self.identity.view().id(), decision }.build()
    }

    fn response(&self, succeeded: bool, time_ms: u64) -> CrossShardResponseBuf {
        let status = StatusBuilder { code: code::OK }.build();
        let tables: Vec<_> = self.layouts.iter().map(|layout| layout.view()).collect();
        CrossShardResponseBuilder { status: Some(status.view()), succeeded, tables: &tables, time_ms }.build()
    }

    fn timeout_reply(&self) -> ReplyBuf {
        let shard_id = self.home.route.shard_id();
        ReplyBuilder { code: code::TIMEOUT, value: &self.identity.0, shard_id, ..Default::default() }.build()
    }
}

/// `None`: a shard has neither prepared its part nor found a conflict.
fn collect_votes(prepares: &[Delivery]) -> Option<Votes> {
    let mut votes = Votes::default();
    for delivery in prepares {
        let verdict = verdict_of(delivery)?;
        match verdict.kind() {
            verdict_kind::PREPARED => {}
            verdict_kind::CONFLICT => votes.has_conflict = true,
            _ => return None,
        }
        let vote = verdict.vote();
        if !vote.is_empty() {
            votes.prepared.push(vote.to_buf());
        }
    }
    Some(votes)
}

fn may_hold_locks(prepare: &Delivery) -> bool {
    match verdict_of(prepare) {
        Some(verdict) => verdict.kind() == verdict_kind::PREPARED,
        None => prepare.is_unknown(),
    }
}

fn verdict_of(delivery: &Delivery) -> Option<Verdict<'_>> {
    let reply = delivery.success()?;
    Some(Verdict(reply.value()))
}

/// `None`: this attempt has not committed.
fn decision_of(verdict: Verdict<'_>) -> Option<DecisionBuf> {
    let decision = verdict.decision();
    if decision.is_empty() {
        return None;
    }
    Some(decision.to_buf())
}
