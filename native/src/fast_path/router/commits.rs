//! Sends the requests of first attempts at two-phase commits (`commit_attempt`), one stage after the other.
//!
//! The job of a commit outlives its call, until its parts are finished or their shards ask the home by themselves.

use super::{Arrival, Done, Router};
use crate::fast_path::commit_attempt::{Attempt, Outcome, Stage};
use crate::fast_path::commit_parts::{divide, ShardPart};
use crate::fast_path::commit_request::CommitRequest;
use crate::fast_path::context::Caller;
use crate::fast_path::delivery::Delivery;
use crate::fast_path::job::{self, CallAttempts, Commit, Job, Owner, Part, Work};
use crate::fast_path::quota::usage_of;
use crate::fast_path::request::{Kind, Request};
use crate::fast_path::routes::Route;
use crate::kv::ids::attempt_ms;
use crate::limits::TXN_SHARDS_MAX;
use crate::messages::{
    AttemptBuilder, CrossShardResponseBuilder, CrossShardResponseTableBuilder, ReplyBuilder, StatusBuilder,
};
use crate::schema::code;
use bytes::Bytes;
use std::sync::Arc;

const FINISH_US: u64 = 1_000_000;
/// The backoff of a query or a finish, for example while its shard changes leaders.
const BACKOFF_US: u64 = 50_000;
/// In a series of commits, the finish of blind writes waits this long for the next request to its node. That is mostly
/// the next prepare, with which it then shares a round of consensus. Transactions rarely contend for such keys.
const FINISH_DELAY_US: u64 = 2_000;

/// A shard that has answered a decide of Python, so all its replicas can log `kv.fence`.
pub struct Home {
    /// The home commits only attempts that name its current fence. It raises the fence to abort undecided ones.
    pub fence: u64,
    /// The second half of the last attempt id. It counts up from a random number.
    pub nonce: u64,
    /// When the router last answered a commit that this shard had decided.
    pub answered_us: Option<u64>,
}

impl<T> Router<T> {
    /// Start the first attempt of a commit. `None`: the request needs a policy of Python first.
    pub(super) fn begin_commit(&mut self, arrival: &Arrival<'_>, now_us: u64) -> Option<Job<T>> {
        let request = CommitRequest::read(arrival.message, self.bounds.requests)?;
        let bytes = arrival.message.len();
        let mut charges = Vec::new();
        let mut layouts = Vec::new();
        for asked in &request.tables {
            let name = std::str::from_utf8(asked.name()).ok()?;
            let table = self.tables.get(name)?;
            if table.routes.len() > TXN_SHARDS_MAX && asked.queries().any(|query| query.tag().is_empty()) {
                return None;
            }
            if let Some(meter) = self.permissions.find(arrival.authorization, name, Kind::Txn, now_us)?.meter
            {
                let usage = usage_of(false, asked.txn().len(), Some(asked.txn()), asked.queries().count());
                charges.push((meter, usage));
            }
            layouts.push((name, table.writable_id.as_ref()?.as_bytes()));
        }
        let parts = divide(arrival.message, &self.tables)?;
        let is_within_quotas = charges.iter().all(|(meter, usage)| meter.allows([*usage], now_us));
        if !is_within_quotas || !request.allows(&parts, |name| &self.tables[name]) {
            return None;
        }
        let layouts = layouts.into_iter().map(|(name, table_id)| {
            let shard_count = parts.iter().rfind(|part| *part.table == *name)?.route.shard_count;
            Some(CrossShardResponseTableBuilder { table_id, shard_count }.build())
        });
        let layouts = layouts.collect::<Option<_>>()?;
        for part in &parts {
            let number = self.links.choose(&Request::default(), &part.route)?;
            let link = self.links.get(number)?;
            if !self.bounds.link_has_capacity(link, parts.len(), bytes) || self.is_suspect(part.route.group) {
                return None;
            }
        }
        let deadline_us = now_us + self.allowed_us(arrival, bytes)?;
        let (request_id, caller) = (request.context.request_id, request.context.caller);
        let home_group = parts.first()?.route.group;
        let home = self.homes.get_mut(&home_group)?;
        home.nonce = home.nonce.wrapping_add(1);
        let id = [attempt_ms(request_id.as_bytes())?.to_be_bytes(), home.nonce.to_be_bytes()].concat();
        let identity =
            AttemptBuilder { id: &id, home_group, fence: home.fence, map_version: self.map_version };
        if !self.rates.admit_all(caller, 1, now_us) {
            return None;
        }
        charges.into_iter().for_each(|(meter, usage)| meter.charge([usage], now_us));
        self.bytes += bytes;
        let commit = Box::new(Commit {
            attempt: Attempt::new(identity.build(), arrival.message, request_id, parts),
            deadline_us,
            bytes,
            is_in_series: home.answered_us.is_some_and(|answered_us| now_us < answered_us + FINISH_DELAY_US),
            ticket: request.ticket,
            tenant: caller.tenant.into(),
            principal: caller.principal.into(),
            layouts,
        });
        let (prepares, until_us) = self.send_stage(arrival.call, &commit, now_us);
        let mut job = Job::new(Work::Commit(commit), arrival.method, now_us);
        job.wait_for(prepares, until_us);
        Some(job)
    }

    /// Continue a commit whose requests have all ended, or whose backoff is over.
    pub(super) fn advance_commit(&mut self, call: u64, now_us: u64) {
        let Some(mut job) = self.jobs.remove(&call) else { return };
        // A stage ends at once if none of its requests can be sent.
        while job.left == 0 {
            let Work::Commit(commit) = &mut job.work else { return };
            let mut deliveries = Vec::new();
            for Part { kind, delivery, .. } in job.parts.drain(..) {
                if delivery.as_ref().is_some_and(|delivery| delivery.success().is_some()) {
                    self.counts.add_answer(kind, true);
                }
                deliveries.extend(delivery);
            }
            let may_decide = job.owner.is_here() && now_us < commit.deadline_us;
            let had_result = commit.attempt.result().is_some();
            let is_retry = !deliveries.is_empty() && !commit.attempt.replied(&deliveries, may_decide);
            if let Some(outcome) = commit.attempt.result().filter(|_| !had_result) {
                commit.deadline_us = now_us + FINISH_US;
                if let Some(held) = job.owner.pass_to(Owner::Nobody) {
                    let age_us = now_us.saturating_sub(job.began_us);
                    let caller = Caller { tenant: &commit.tenant, principal: &commit.principal };
                    if let Outcome::Committed | Outcome::Conflict = outcome {
                        self.counts.callers.add(caller);
                        self.note_time(job.method, age_us);
                        let home = self.homes.get_mut(&commit.attempt.home.route.group);
                        home.into_iter().for_each(|home| home.answered_us = Some(now_us));
                        self.done.push(Done::Answer(call, commit.response(outcome, &deliveries[0])));
                    } else {
                        self.rates.give_back(caller);
                        let attempts = commit.reasons(outcome, deliveries);
                        self.done.push(Done::Back(call, held, CallAttempts { age_us, attempts }));
                    }
                }
            }
            if commit.attempt.recipients().is_empty() || now_us >= commit.deadline_us {
                self.bytes -= commit.bytes;
                return;
            }
            if is_retry {
                job.until_us = now_us + BACKOFF_US;
                break;
            }
            let (requests, until_us) = self.send_stage(call, commit, now_us);
            job.wait_for(requests, until_us);
        }
        self.needs_turn = true;
        self.due_us = self.due_us.min(job.until_us);
        self.jobs.insert(call, job);
    }

    /// Send the requests of the present stage. Returns them, and when they time out.
    fn send_stage(&mut self, call: u64, commit: &Commit, now_us: u64) -> (Vec<Part>, u64) {
        let time_us = (commit.deadline_us - now_us).min(self.bounds.attempt_us);
        let attempt = &commit.attempt;
        let ticket = if attempt.result().is_none() { commit.ticket } else { 0 };
        let may_wait = commit.is_in_series && matches!(attempt.stage, Stage::Finishing(Some(_)));
        let mut sent = Vec::new();
        for (part, kind, message) in attempt.requests() {
            let request_id = attempt.request_id();
            let request =
                Request { kind, key: &part.key, value: &message, request_id, ticket, ..Request::default() };
            let route = self.newest_route(part);
            let link = self.links.choose(&request, &route);
            let number = self.next_number;
            let mut delivery = None;
            if let Some(link) = link {
                self.next_number += 2;
                self.attempts.insert(number, (call, sent.len()));
                let is_blind = may_wait && !part.has_compares() && part.queries.is_empty();
                let delay =
                    if is_blind { self.links.possible_delay(link, now_us + FINISH_DELAY_US) } else { None };
                self.links.put(link, &request, &route, number, time_us.div_ceil(1_000));
                if let Some(until_us) = delay {
                    self.links.delay(link, until_us);
                }
            } else {
                delivery = Some(Delivery::NotSent("no link leads to the shard's leader".into()));
            }
            sent.push(Part {
                kind,
                key: Bytes::new(),
                bytes: request.bytes(),
                link: link.unwrap_or(0),
                address: route.leader.clone(),
                route,
                number,
                delivery,
            });
        }
        (sent, now_us + time_us)
    }

    /// Leads to the present leader of the part's group, and never to a shard that has taken its keys.
    fn newest_route(&self, part: &ShardPart) -> Arc<Route> {
        let routes = self.tables.get(&part.table).map_or(&[][..], |table| &table.routes);
        let by_key = self.tables.get(&part.table).and_then(|table| table.route(&part.key));
        let newest = by_key.into_iter().chain(routes).find(|route| route.group == part.route.group);
        newest.unwrap_or(&part.route).clone()
    }
}

impl Commit {
    /// The response after the home's verdict, with the prefix of a gRPC message.
    fn response(&self, outcome: Outcome, verdict: &Delivery) -> Bytes {
        let status = StatusBuilder { code: code::OK }.build();
        let tables: Vec<_> = self.layouts.iter().map(|layout| layout.view()).collect();
        let succeeded = matches!(outcome, Outcome::Committed);
        let time_ms = verdict.success().unwrap_or_default().time_ms();
        let message =
            CrossShardResponseBuilder { status: Some(status.view()), succeeded, tables: &tables, time_ms };
        let message = message.build().0;
        [&[0][..], &(message.len() as u32).to_be_bytes()[..], &message].concat().into()
    }

    /// Why the attempt has no verdict: the definite replies of its last stage. After an unknown outcome, it is a TIMEOUT
    /// that names the home, and whose value is the attempt.
    fn reasons(&self, outcome: Outcome, mut deliveries: Vec<Delivery>) -> Vec<job::Attempt> {
        deliveries.retain(|delivery| matches!(delivery, Delivery::Replied(_)) && !delivery.is_unknown());
        if let Outcome::Unknown = outcome {
            let (shard_id, value) = (self.attempt.home.route.shard_id(), &self.attempt.identity.0);
            let reply = ReplyBuilder { code: code::TIMEOUT, value, shard_id, ..Default::default() };
            deliveries.push(Delivery::Replied(reply.build().0.into()));
        }
        let attempt_of = |delivery| job::Attempt { place: 0, address: "".into(), shard_count: 0, delivery };
        deliveries.into_iter().map(attempt_of).collect()
    }
}
