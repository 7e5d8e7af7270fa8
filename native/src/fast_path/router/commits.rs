//! Sends the requests of two-phase commits (`commit_attempt`), one stage after the other.
//!
//! The job of a commit outlives its call, until its parts are finished or their shards ask the home by themselves.

use super::{Arrival, Done, Router};
use crate::fast_path::commit_attempt::{Attempt, Commit, Outcome, Progress};
use crate::fast_path::commit_part::ShardPart;
use crate::fast_path::commit_request::CommitRequest;
use crate::fast_path::delivery::Delivery;
use crate::fast_path::job::{self, CallAttempts, Job, Owner, Part, Work};
use crate::fast_path::request::{Kind, Request};
use crate::fast_path::routes::Route;
use crate::proto::Fields;
use bytes::Bytes;
use std::sync::Arc;

const FINISH_US: u64 = 1_000_000;
/// The backoff of a query or a finish, for example while its shard changes leaders.
const BACKOFF_US: u64 = 50_000;
/// In a series of commits, the finish of blind writes waits this long for the next request to its node. That is mostly
/// the next prepare, with which it then shares a round of consensus.
const FINISH_DELAY_US: u64 = 2_000;

/// A call whose client still waits.
struct WaitingCall<T> {
    call: u64,
    held: T,
    method: usize,
    began_us: u64,
}

impl<T> Router<T> {
    /// Start the first attempt of a commit. `None`: Python has to run it.
    pub(super) fn begin_commit(&mut self, arrival: &Arrival<'_>, now_us: u64) -> Option<Job<T>> {
        let request = CommitRequest::read(arrival.message, self.bounds.requests)?;
        let (parts, layouts) = request.divide(&self.tables)?;
        let bytes = arrival.message.len();
        let mut charges = Vec::new();
        for (name, txn) in &request.tables {
            if let Some(meter) = self.permissions.find(arrival.authorization, name, Kind::Txn, now_us)?.meter
            {
                let items = Fields(txn).count() + request.queries.len(); // as `_count` in `commit.py`
                charges.push((meter, [1, txn.len() as u64, items as u64]));
            }
        }
        if !charges.iter().all(|(meter, usage)| meter.allows([*usage], now_us)) {
            return None;
        }
        for part in &parts {
            let number = self.links.choose(&Request::default(), &part.route)?;
            let link = self.links.get(number)?;
            if !self.bounds.link_has_capacity(link, parts.len(), bytes) || self.is_suspect(part.route.group) {
                return None;
            }
        }
        let deadline_us = now_us + self.allowed_us(arrival, bytes)?;
        let home = self.homes.get_mut(&parts.first()?.route.group)?;
        let is_in_series = home.answered_us.is_some_and(|answered_us| now_us < answered_us + FINISH_DELAY_US);
        let attempt = Attempt::new(&request, parts, layouts, home, self.map_version)?;
        if !self.rates.admit_all(attempt.caller(), 1, now_us) {
            return None;
        }
        charges.into_iter().for_each(|(meter, usage)| meter.charge([usage], now_us));
        self.bytes += bytes;
        let commit = Box::new(Commit { attempt, deadline_us, bytes, is_in_series });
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
            let deliveries: Vec<Delivery> = job.parts.drain(..).filter_map(|part| part.delivery).collect();
            for delivery in &deliveries {
                if delivery.success().is_some() {
                    self.counts.add_answer(commit.attempt.request_kind(), true);
                }
            }
            let may_decide = job.owner.is_here() && now_us < commit.deadline_us;
            let progress = commit.attempt.advance(&deliveries, may_decide);
            let is_retry = matches!(progress, Progress::Retry);
            if let Progress::EndCall(outcome) = progress {
                commit.deadline_us = now_us + FINISH_US;
                if let Some(held) = job.owner.pass_to(Owner::Nobody) {
                    let waiting = WaitingCall { call, held, method: job.method, began_us: job.began_us };
                    self.end_call(waiting, &commit.attempt, outcome, now_us);
                }
            }
            if commit.attempt.is_over() || now_us >= commit.deadline_us {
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
        let mut sent = Vec::new();
        for (part, message) in commit.attempt.requests() {
            let request = Request {
                kind: commit.attempt.request_kind(),
                key: &part.key,
                value: &message,
                request_id: commit.attempt.request_id(),
                ticket: commit.attempt.ticket(),
                ..Request::default()
            };
            let route = self.newest_route(part);
            let link = self.links.choose(&request, &route);
            let number = self.next_number;
            let mut delivery = None;
            if let Some(link) = link {
                self.next_number += 2;
                self.attempts.insert(number, (call, sent.len()));
                let may_wait = commit.is_in_series && commit.attempt.commits_blind_writes(part);
                let delay =
                    if may_wait { self.links.possible_delay(link, now_us + FINISH_DELAY_US) } else { None };
                self.links.put(link, &request, &route, number, time_us.div_ceil(1_000));
                if let Some(until_us) = delay {
                    self.links.delay(link, until_us);
                }
            } else {
                delivery = Some(Delivery::NotSent("no link leads to the shard's leader".into()));
            }
            sent.push(Part {
                kind: request.kind,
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
        match self.tables.get(&part.table).and_then(|table| table.route(&part.key)) {
            Some(newest) if newest.group == part.route.group => newest.clone(),
            _ => part.route.clone(),
        }
    }

    /// Answer the call, or give it to Python.
    fn end_call(&mut self, waiting: WaitingCall<T>, attempt: &Attempt, outcome: Outcome, now_us: u64) {
        let WaitingCall { call, held, method, began_us } = waiting;
        let age_us = now_us.saturating_sub(began_us);
        let attempts = match outcome {
            Outcome::Decided(response) => {
                self.counts.callers.add(attempt.caller());
                self.note_time(method, age_us);
                if let Some(home) = self.homes.get_mut(&attempt.home_group()) {
                    home.answered_us = Some(now_us);
                }
                self.done.push(Done::Answer(call, with_grpc_prefix(&response.0)));
                return;
            }
            Outcome::NotCommitted => Vec::new(),
            Outcome::Unknown(reply) => {
                vec![job::Attempt {
                    place: 0,
                    address: "".into(),
                    shard_count: 0,
                    delivery: Delivery::Replied(reply.0.into()),
                }]
            }
        };
        self.rates.give_back(attempt.caller());
        self.done.push(Done::Back(call, held, CallAttempts { age_us, attempts }));
    }
}

fn with_grpc_prefix(message: &[u8]) -> Bytes {
    let uncompressed: &[u8] = &[0];
    let length = (message.len() as u32).to_be_bytes();
    [uncompressed, &length, message].concat().into()
}
