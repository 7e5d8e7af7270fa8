//! The path of a call through a gateway, in the order of the functions: `offer`, `take_frames`, `replied`,
//! `take_done`. The router uses no clock, no socket and no thread.
//!
//! A call has one request, or several in a batch. The router answers a call when each request was done or found no such
//! key. A call with any other reply, a lost link, a late reply or too long a response goes to Python with the attempts so
//! far. Late replies follow it there (`overdue`).
//!
//! Invariants: each call is answered or given to Python once, unless its client or its deadline ends it first. Attempts
//! of the router have odd numbers and those of Python even ones, so the number in a reply identifies which of them
//! waits for it. The open calls and their bytes are bounded.

use super::counts::{Counts, Times};
use super::delivery::Delivery;
use super::job::{CallAttempts, Job, Owner, Part, Work};
pub use super::links::Frame;
use super::links::{Link, Links};
use super::overdue::Overdue;
use super::permissions::Permissions;
use super::quota::{usage_of, Meter, Usage};
use super::rates::Rates;
use super::reply::Reply;
pub use super::request::DEFAULT_TABLE;
use super::request::{read, Kind, Layout, Limits, Method, Request};
use super::routed_page::Pages;
use super::routes::Table;
use crate::proto::{number_in, Fields, Value, PREFIX_BYTES};
use crate::schema::{reply, reply_frame, scan_response};
use bytes::Bytes;
use commits::Home;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// A gateway gives up this long before the deadline of a client, which then gets the reason instead of its own timeout.
pub fn early_us(left_us: u64) -> u64 {
    (left_us / 20).min(20_000)
}

/// An attempt has about 1 s more for each MiB. An early retry of a large value would only congest a slow link.
pub fn transfer_ms(bytes: usize) -> u64 {
    (bytes as u64 >> 16) * 64
}

#[derive(Debug, Clone)]
pub struct Bounds {
    pub calls_max: usize,
    pub bytes_max: usize,
    pub link_calls_max: usize,
    pub link_bytes_max: usize,
    pub requests: Limits,
    /// Time limit of an attempt at a request that may be repeated.
    pub attempt_us: u64,
    /// Time limit of a request without a deadline, and the longest one with a deadline.
    pub default_us: u64,
    pub longest_us: u64,
    /// Upper bounds of the slots in the histogram of call times.
    pub slots_us: Vec<u64>,
    /// Requests a second of each tenant and of each principal. 0: no limit.
    pub tenant_rate: u64,
    pub principal_rate: u64,
}

impl Bounds {
    fn link_has_capacity(&self, link: &Link, requests: usize, bytes: usize) -> bool {
        link.calls + requests <= self.link_calls_max
            && (link.bytes == 0 || link.bytes + bytes <= self.link_bytes_max)
    }
}

pub struct Arrival<'a> {
    pub call: u64,
    /// The position of its method in `serve`.
    pub method: usize,
    pub message: &'a Bytes,
    /// The `authorization` of the client.
    pub authorization: Option<&'a str>,
    pub remaining_us: Option<u64>,
}

/// The fate of a call. `T` was kept with the call.
#[derive(Debug, PartialEq, Eq)]
pub enum Done<T> {
    /// The response, with the prefix of a gRPC message.
    Answer(u64, Bytes),
    /// Python has to answer the call.
    Back(u64, T, CallAttempts),
    /// More attempts of a call that Python has are over, or one that was given up has a reply.
    More(u64, CallAttempts),
}

pub struct Router<T> {
    bounds: Bounds,
    methods: Vec<(Box<str>, Option<Method>)>,
    times: Vec<Times>,
    pub permissions: Permissions,
    pub rates: Rates,
    pub pages: Pages,
    pub tables: HashMap<Box<str>, Table>,
    /// No table has routes of a later map.
    pub map_version: u64,
    /// By Raft group.
    homes: HashMap<u64, Home>,
    /// The Raft groups that may be down. Neither the router nor Python locks keys for their transactions.
    suspects: HashSet<u64>,
    /// The ids of the shards that have failed a read, which now waits for them. The scanner takes the pages that need them.
    pub stalled_shards: HashSet<Box<[u8]>>,
    pub links: Links,
    jobs: HashMap<u64, Job<T>>,
    /// The call of each open attempt, and its position there, by the number of the attempt.
    attempts: HashMap<u64, (u64, usize)>,
    overdue: Overdue,
    /// Late replies. They follow the other news of a turn, which may give their calls to Python.
    late: Vec<Done<T>>,
    /// Odd, because Python uses the even numbers on the same links.
    next_number: u64,
    /// The bytes of the open attempts, without those of calls that Python has.
    pub bytes: usize,
    done: Vec<Done<T>>,
    /// Calls with news for Python. The news of a turn is delivered together, because a batch may lose all its requests
    /// at once.
    changed: Vec<u64>,
    /// Calls that Python has, with attempts that are still open here.
    given: usize,
    /// No open attempt times out before this time.
    due_us: u64,
    /// A commit has new frames, or a new `due_us`. The driver resets this.
    pub needs_turn: bool,
    counts: Counts,
}

impl<T> Router<T> {
    /// Take a call, and keep `held` with it. Err: Python has to answer the call.
    pub fn offer(&mut self, arrival: &Arrival<'_>, held: T, now_us: u64) -> Result<(), T> {
        let Some(job) = self.begin(arrival, now_us) else { return Err(held) };
        self.due_us = self.due_us.min(job.until_us);
        self.jobs.insert(arrival.call, Job { owner: Owner::Router(held), ..job });
        Ok(())
    }

    /// Put the requests of a call into the next frames of their links. `None`: Python has to send one of them, so none
    /// is sent here.
    fn begin(&mut self, arrival: &Arrival<'_>, now_us: u64) -> Option<Job<T>> {
        let method = self.methods.get(arrival.method)?.1?;
        if method.is_cross_shard() {
            return self.begin_commit(arrival, now_us);
        }
        if method.is_scan() {
            return self.begin_scan(method, arrival, now_us);
        }
        let mut requests = read(method, arrival.message, self.bounds.requests)?;
        let allowed_us = self.allowed_us(arrival, requests.iter().map(Request::bytes).sum())?;
        let mut parts = Vec::with_capacity(requests.len());
        let mut bytes = 0;
        let mut charges = Charges::default();
        for request in &mut requests {
            let table = self.tables.get(request.table)?;
            if table.is_mirror && request.kind != Kind::Get {
                return None;
            }
            let route = table.route(request.key)?.clone();
            request.read = request.read.for_shards(route.shard_count);
            let number = self.links.choose(request, &route)?;
            let link = self.links.get(number)?;
            bytes += request.bytes();
            if !self.bounds.link_has_capacity(link, parts.len() + 1, bytes) {
                return None;
            }
            let permit = self.permissions.find(arrival.authorization, request.table, request.kind, now_us)?;
            charges.add(permit.meter, request);
            parts.push(Part {
                kind: request.kind,
                key: match request.kind {
                    Kind::Get => arrival.message.slice_ref(request.key),
                    _ => Bytes::new(),
                },
                bytes: request.bytes(),
                link: number,
                address: link.address.clone(),
                route,
                number: 0,
                delivery: None,
            });
        }
        let transfer_us = transfer_ms(bytes) * 1_000;
        let is_retryable = requests.first()?.is_retryable();
        let attempt_us = if is_retryable { self.bounds.attempt_us + transfer_us } else { u64::MAX };
        if !are_admitted(&mut self.rates, &charges, &requests, now_us) {
            return None;
        }
        for run in requests.chunk_by(|one, next| one.table == next.table) {
            if let Some(table) = self.tables.get_mut(run[0].table) {
                table.requests += run.len() as u64;
            }
        }
        let time_us = allowed_us.min(attempt_us);
        for (place, (part, request)) in parts.iter_mut().zip(&requests).enumerate() {
            part.number = self.next_number;
            self.next_number += 2;
            self.attempts.insert(part.number, (arrival.call, place));
            self.links.put(part.link, request, &part.route, part.number, time_us.div_ceil(1_000));
            self.counts.callers.add(request.caller);
        }
        self.bytes += bytes;
        let work = match method.layout {
            Layout::Keys => Work::BatchGet,
            _ if method.is_batch() => Work::Batch,
            _ => Work::Single,
        };
        Some(Job {
            is_retryable,
            until_us: now_us + time_us,
            left: parts.len(),
            parts,
            ..Job::new(work, arrival.method, now_us)
        })
    }

    /// The time limit of a call with this many bytes. `None`: it is too short, or the router is full.
    fn allowed_us(&self, arrival: &Arrival<'_>, bytes: usize) -> Option<u64> {
        let is_full = self.calls() >= self.bounds.calls_max
            || (self.bytes > 0 && self.bytes + bytes > self.bounds.bytes_max);
        let allowed_us = match arrival.remaining_us {
            None => self.bounds.default_us,
            Some(left_us) => (left_us - early_us(left_us)).min(self.bounds.longest_us),
        };
        (!is_full && allowed_us >= 1_000).then_some(allowed_us)
    }

    pub fn take_frames(&mut self) -> Vec<Frame> {
        let frames = self.links.take_frames();
        if !frames.is_empty() {
            let requests = frames.iter().map(|frame| frame.numbers.len()).sum();
            *self.counts.passes.entry(requests).or_default() += 1;
        }
        frames
    }

    /// Take the replies to attempts of this router out of a `ReplyFrame`, and return the rest.
    pub fn replied(&mut self, link: u64, body: Bytes, now_us: u64) -> Bytes {
        let Some(known) = self.links.get_mut(link) else { return body };
        let mut ours = Vec::new();
        let mut rest = Vec::new();
        let mut fields = Fields(&body);
        loop {
            let before = fields.0;
            match fields.next() {
                None => break,
                Some(None) => return body, // Python reports the error
                Some(Some((reply_frame::REPLIES, Value::Bytes(reply)))) if number_of(reply) % 2 == 1 => {
                    ours.push((number_of(reply), body.slice_ref(reply)));
                }
                Some(Some(_)) => rest.extend_from_slice(&before[..before.len() - fields.0.len()]),
            }
        }
        if ours.is_empty() {
            return body;
        }
        known.has_answered = true;
        for (number, reply) in ours {
            if self.attempts.contains_key(&number) {
                self.settle(number, Delivery::Replied(reply), now_us);
            } else if let Some((call, attempt)) = self.overdue.replied(number, reply) {
                self.late.push(Done::More(call, CallAttempts { age_us: 0, attempts: vec![attempt] }));
            }
        }
        rest.into()
    }

    /// Record the end of an attempt. An attempt of a forgotten call is unknown.
    fn settle(&mut self, number: u64, delivery: Delivery, now_us: u64) {
        let Some((call, place)) = self.attempts.remove(&number) else { return };
        let Some(job) = self.jobs.get_mut(&call) else { return };
        let part = &mut job.parts[place];
        let bytes = part.bytes;
        let delivery = &*part.delivery.insert(delivery);
        job.left -= 1;
        self.links.settle(part.link, bytes);
        if let Work::Commit(_) = job.work {
            let group = part.route.group;
            let is_unknown = delivery.is_unknown();
            let shows_health = is_unknown || delivery.success().is_some();
            if job.left == 0 {
                self.advance_commit(call, now_us);
            }
            if shows_health {
                self.set_suspect(group, is_unknown);
            }
            return;
        }
        let is_accepted = matches!(delivery, Delivery::Replied(reply) if Reply::read(reply).is_some());
        if !is_accepted && !matches!(job.work, Work::Scan(_)) {
            self.overdue.note(call, place, part);
        }
        job.news.push(place);
        job.settled_us = now_us;
        if job.owner.is_here() {
            self.bytes -= bytes;
        }
        match job.owner {
            // The call goes to Python at once: the other requests may take long, and Python may be able to repeat
            // this one.
            Owner::Router(_) if !is_accepted => {
                job.owner.begin_leaving();
                self.changed.push(call);
            }
            Owner::Router(_) if job.left == 0 => self.answer(call),
            // With earlier news, the call is in `changed` already.
            Owner::Python if job.news.len() == 1 => self.changed.push(call),
            _ => {}
        }
    }

    /// Answer a call whose requests all have a reply.
    fn answer(&mut self, call: u64) {
        let Some(job) = self.jobs.get_mut(&call) else { return };
        let Some((response, found)) = job.response() else {
            job.owner.begin_leaving(); // for example, the response is too large, or the page is incomplete
            self.changed.push(call);
            return;
        };
        for (part, is_done) in job.parts.iter().zip(found) {
            self.counts.add_answer(part.kind, is_done);
        }
        if let Work::Scan(page) = &job.work {
            self.counts.callers.add(page.caller()); // only now, because Python counts the scans that it gets
        }
        if let Some(meter) = &job.meter {
            meter
                .charge([[0, 0, number_in(&response[PREFIX_BYTES..], scan_response::COUNT)]], job.settled_us);
        }
        let method = job.method;
        let took_us = job.settled_us.saturating_sub(job.began_us);
        self.jobs.remove(&call);
        self.note_time(method, took_us);
        self.done.push(Done::Answer(call, response));
    }

    pub fn take_done(&mut self) -> Vec<Done<T>> {
        let mut done = std::mem::take(&mut self.done);
        for call in std::mem::take(&mut self.changed) {
            let Some(job) = self.jobs.get_mut(&call) else { continue };
            if let Work::Scan(page) = &job.work {
                // The scanner asks each shard again, and needs no further replies.
                self.rates.give_back(page.caller());
                for part in job.parts.iter().filter(|part| part.delivery.is_none()) {
                    self.attempts.remove(&part.number);
                    self.links.settle(part.link, part.bytes);
                    self.bytes -= part.bytes;
                }
                job.left = 0;
            }
            let tried = job.tried();
            let is_over = job.left == 0;
            let held = job.owner.pass_to(Owner::Python);
            if held.is_some() && !is_over {
                // From here on Python counts the call.
                self.given += 1;
                let open = job.parts.iter().filter(|part| part.delivery.is_none());
                self.bytes -= open.map(|part| part.bytes).sum::<usize>();
            } else if held.is_none() && is_over {
                self.given -= 1;
            }
            if is_over {
                self.jobs.remove(&call);
            }
            done.push(match held {
                Some(held) => Done::Back(call, held, tried),
                None => Done::More(call, tried),
            });
        }
        done.append(&mut self.late);
        done
    }

    /// A frame was not sent, because its link is full or down.
    pub fn not_taken(&mut self, frame: &Frame, now_us: u64) {
        let address = self.links.get(frame.link).map_or_else(|| "".into(), |link| link.address.clone());
        let why: Arc<str> =
            format!("the connection to storage node {address} accepts no more requests").into();
        for number in &frame.numbers {
            self.settle(*number, Delivery::NotSent(why.clone()), now_us);
        }
    }

    /// End the attempts on a link that is down.
    pub fn lose_link(&mut self, link: u64, reason: &str, now_us: u64) {
        self.links.leave(link);
        let Some(lost) = self.links.get_mut(link) else { return };
        let unsent: HashSet<u64> = lost.drop_frame().into_iter().collect();
        let why: Arc<str> = format!("storage node {}: {reason}", lost.address).into();
        for (number, _) in self.open_parts(|_, part| part.link == link) {
            let why = why.clone();
            let delivery =
                if unsent.contains(&number) { Delivery::NotSent(why) } else { Delivery::Lost(why) };
            self.settle(number, delivery, now_us);
        }
    }

    /// Stop using a silent link, and end the attempts on it that may be retried. The others can only wait.
    pub fn suspect_link(&mut self, link: u64, now_us: u64) {
        self.links.leave(link);
        for (number, address) in self.open_parts(|job, part| job.is_retryable && part.link == link) {
            self.settle(number, Delivery::Lost(format!("storage node {address} is silent").into()), now_us);
        }
    }

    /// End the attempts that have taken too long, and release the frames that have waited long enough.
    pub fn expire(&mut self, now_us: u64) {
        self.links.release_due(now_us);
        if now_us < self.due_us {
            return;
        }
        for (number, address) in self.open_parts(|job, _| job.until_us <= now_us) {
            let why = format!("storage node {address} did not answer in time").into();
            self.settle(number, Delivery::Lost(why), now_us);
        }
        let rested = self.jobs.iter().filter(|(_, job)| job.is_commit() && job.until_us <= now_us);
        for call in rested.map(|(call, _)| *call).collect::<BTreeSet<_>>() {
            self.advance_commit(call, now_us);
        }
        let open = self.jobs.values().filter(|job| job.left > 0 || job.is_commit());
        self.due_us = open.map(|job| job.until_us).min().unwrap_or(u64::MAX);
    }

    pub fn due_us(&self) -> Option<u64> {
        let timeout_us = (self.due_us != u64::MAX).then_some(self.due_us);
        timeout_us.into_iter().chain(self.links.due_us()).min()
    }

    /// Forget a call that its client or its deadline has ended, or that Python has answered.
    pub fn forget(&mut self, call: u64, now_us: u64) {
        self.overdue.forget(call);
        let Some(job) = self.jobs.remove(&call) else { return };
        if job.owner.is_here() {
            self.note_time(job.method, now_us.saturating_sub(job.began_us));
            self.times[job.method].cancelled += 1;
        }
        if job.is_commit() {
            self.jobs.insert(call, Job { owner: Owner::Nobody, ..job }); // its locks must be released all the same
            return;
        }
        if let Owner::Python = job.owner {
            self.given -= 1;
        }
        for part in job.parts.iter().filter(|part| part.delivery.is_none()) {
            self.attempts.remove(&part.number);
            self.links.settle(part.link, part.bytes);
            if job.owner.is_here() {
                self.bytes -= part.bytes;
            }
        }
    }

    /// The open attempts with the addresses of their nodes, oldest first.
    fn open_parts(&self, is_wanted: impl Fn(&Job<T>, &Part) -> bool) -> Vec<(u64, Arc<str>)> {
        let parts = self.jobs.values().flat_map(|job| job.parts.iter().map(move |part| (job, part)));
        let open = parts.filter(|(job, part)| part.delivery.is_none() && is_wanted(job, part));
        let mut found: Vec<_> = open.map(|(_, part)| (part.number, part.address.clone())).collect();
        found.sort_unstable();
        found
    }

    fn note_time(&mut self, method: usize, took_us: u64) {
        let times = &mut self.times[method];
        times.slots[self.bounds.slots_us.partition_point(|bound_us| *bound_us < took_us)] += 1;
        times.total_us += took_us;
    }
}

/// What the requests of a call count against each quota of its credential. Several tables may share a quota.
#[derive(Default)]
struct Charges(Vec<(Meter, Vec<Usage>)>);

impl Charges {
    fn add(&mut self, meter: Option<Meter>, request: &Request<'_>) {
        let Some(meter) = meter else { return };
        let txn = matches!(request.kind, Kind::Txn | Kind::ReadTxn).then_some(request.value);
        let usage = usage_of(request.kind.rules().only_reads, request.bytes(), txn, 0);
        match self.0.iter_mut().find(|(known, _)| known.has_same_quota(&meter)) {
            Some((_, usages)) => usages.push(usage),
            None => self.0.push((meter, vec![usage])),
        }
    }
}

/// Count all these requests against the rates and the credential's limits, or else none. Python then looks at each
/// request, as it does in a batch with several callers.
fn are_admitted(rates: &mut Rates, charges: &Charges, asked: &[Request<'_>], now_us: u64) -> bool {
    let [first, others @ ..] = asked else { return false };
    if !charges.0.iter().all(|(meter, usages)| meter.allows(usages.iter().copied(), now_us)) {
        return false;
    }
    let is_within_rates = !rates.are_set()
        || (others.iter().all(|one| one.caller == first.caller)
            && rates.admit_all(first.caller, asked.len() as u64, now_us));
    if is_within_rates {
        charges.0.iter().for_each(|(meter, usages)| meter.charge(usages.iter().copied(), now_us));
    }
    is_within_rates
}

fn number_of(reply: &[u8]) -> u64 {
    let found = Fields(reply).find_map(|field| match field {
        Some((reply::CALL, Value::Number(number))) => Some(number),
        _ => None,
    });
    found.unwrap_or(0)
}

pub mod commits;
mod scans;
mod setup;
#[cfg(test)]
mod tests;
