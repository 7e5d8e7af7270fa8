//! A call that the router has taken: its requests, the outcome of each, and the response.

use super::commit_attempt;
use super::delivery::Delivery;
use super::quota::Meter;
use super::reply::Reply;
use super::request::Kind;
use super::routed_page::RoutedPage;
use super::routes::Route;
use crate::limits::BATCH_GET_BYTES_MAX;
use crate::messages::CrossShardResponseTableBuf;
use crate::proto::{put_bytes, put_head, put_message, varint_len, Value, PREFIX_BYTES};
use crate::schema::{batch_get_response, batch_response, code, status};
use bytes::Bytes;
use std::sync::Arc;

/// Python makes larger responses to batches, and leaves out the values that do not fit.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// An ended attempt at one request of a call that Python has to answer.
#[derive(Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The position of the request in its call.
    pub place: usize,
    pub address: Arc<str>,
    pub shard_count: u64,
    pub delivery: Delivery,
}

#[derive(Debug, PartialEq, Eq)]
pub struct CallAttempts {
    /// From the start of the call to the latest end of an attempt.
    pub age_us: u64,
    /// The attempts that have ended since the last time.
    pub attempts: Vec<Attempt>,
}

/// An attempt that the router is running.
pub struct Commit {
    pub attempt: commit_attempt::Attempt,
    /// The deadline of the call, and then that of the finishes.
    pub deadline_us: u64,
    pub bytes: usize,
    /// It began right after another commit of its home had ended, so probably a further one follows it.
    pub is_in_series: bool,
    /// The reservation that its prepares and its decide end; 0: none.
    pub ticket: u64,
    pub tenant: String,
    pub principal: String,
    pub layouts: Vec<CrossShardResponseTableBuf>,
}

pub struct Part {
    pub kind: Kind,
    pub key: Bytes,
    pub bytes: usize,
    pub link: u64,
    pub address: Arc<str>,
    pub route: Arc<Route>,
    /// The number of the attempt.
    pub number: u64,
    pub delivery: Option<Delivery>,
}

impl Part {
    /// `None` while the attempt is open. `place`: the position of this part in its call.
    pub fn attempt(&self, place: usize) -> Option<Attempt> {
        let delivery = self.delivery.clone()?;
        Some(Attempt { place, address: self.address.clone(), shard_count: self.route.shard_count, delivery })
    }
}

/// What a call asks for.
pub enum Work {
    Single,
    Batch,
    /// KvDB's `BatchGet`.
    BatchGet,
    Scan(Box<RoutedPage>),
    /// A transaction across shards. The job's `parts` are the requests of its present stage.
    Commit(Box<Commit>),
}

/// Who answers a call. `T` is kept with the call while the router has it.
pub enum Owner<T> {
    Router(T),
    /// The router cannot answer. The next `take_done` gives the call to Python.
    Leaving(T),
    /// Python has the call, and waits for the open attempts.
    Python,
    /// The job is still being set up, or it is a commit that has outlived its call.
    Nobody,
}

impl<T> Owner<T> {
    /// Whether the router still has the call, and counts its bytes.
    pub fn is_here(&self) -> bool {
        matches!(self, Owner::Router(_) | Owner::Leaving(_))
    }

    /// Returns what was kept with the call, if the router had it.
    pub fn pass_to(&mut self, next: Owner<T>) -> Option<T> {
        match std::mem::replace(self, next) {
            Owner::Router(held) | Owner::Leaving(held) => Some(held),
            Owner::Python | Owner::Nobody => None,
        }
    }

    pub fn begin_leaving(&mut self) {
        *self = match std::mem::replace(self, Owner::Nobody) {
            Owner::Router(held) => Owner::Leaving(held),
            other => other,
        };
    }
}

pub struct Job<T> {
    pub owner: Owner<T>,
    pub work: Work,
    pub method: usize,
    /// Its requests may be sent again.
    pub is_retryable: bool,
    pub began_us: u64,
    /// The open attempts end at this time. The client may wait longer, and Python may try again.
    pub until_us: u64,
    pub parts: Vec<Part>,
    /// How many attempts have not ended.
    pub left: usize,
    /// The positions in `parts` of ended attempts that Python does not know yet.
    pub news: Vec<usize>,
    /// The latest end of an attempt.
    pub settled_us: u64,
    /// Set if the rows of a page count against a limit.
    pub meter: Option<Meter>,
}

impl<T> Job<T> {
    pub fn new(work: Work, method: usize, now_us: u64) -> Self {
        Job {
            owner: Owner::Nobody,
            work,
            method,
            is_retryable: true,
            began_us: now_us,
            until_us: now_us,
            parts: Vec::new(),
            left: 0,
            news: Vec::new(),
            settled_us: now_us,
            meter: None,
        }
    }

    pub fn is_commit(&self) -> bool {
        matches!(self.work, Work::Commit(_))
    }

    /// Wait for these requests, instead of any earlier ones.
    pub fn wait_for(&mut self, parts: Vec<Part>, until_us: u64) {
        self.left = parts.iter().filter(|part| part.delivery.is_none()).count();
        self.parts = parts;
        self.until_us = until_us;
    }

    /// The attempts that have ended since `tried` was called before.
    pub fn tried(&mut self) -> CallAttempts {
        let places = std::mem::take(&mut self.news).into_iter();
        let attempts = places.filter_map(|place| self.parts[place].attempt(place));
        CallAttempts { age_us: self.settled_us.saturating_sub(self.began_us), attempts: attempts.collect() }
    }

    /// The response to the client, and whether each request was done; `false`: there was no such key. `None`: Python
    /// has to answer.
    pub fn response(&self) -> Option<(Bytes, Vec<bool>)> {
        let mut replies = Vec::with_capacity(self.parts.len());
        let mut bytes_max = PREFIX_BYTES;
        for part in &self.parts {
            let Some(Delivery::Replied(reply)) = &part.delivery else { return None };
            let reply = Reply::read(reply).filter(|reply| reply.answers(part.kind))?;
            bytes_max += reply.response_bytes_max(&part.key);
            replies.push(reply);
        }
        if matches!(self.work, Work::BatchGet) {
            bytes_max += self.parts.iter().map(|part| part.key.len()).sum::<usize>();
            // results repeat their keys
        }
        let is_too_large = match self.work {
            Work::Batch => bytes_max > RESPONSE_BYTES_MAX,
            Work::BatchGet => bytes_max > BATCH_GET_BYTES_MAX,
            _ => false,
        };
        if is_too_large {
            return None;
        }
        let mut out = Vec::with_capacity(bytes_max);
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        match &self.work {
            Work::Single => {
                let part = self.parts.first()?;
                replies.first()?.put_into(&mut out, part.kind, &part.key, part.route.shard_count);
            }
            Work::Batch => put_batch_results(&mut out, &self.parts, &replies),
            Work::BatchGet => put_batch_get_results(&mut out, &self.parts, &replies),
            Work::Scan(page) => page.put_response(&mut out, &replies)?,
            Work::Commit(_) => return None, // its attempt makes the response
        }
        let length = u32::try_from(out.len() - PREFIX_BYTES).ok()?;
        out[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Some((out.into(), replies.iter().map(Reply::is_done).collect()))
    }
}

fn put_batch_get_results(out: &mut Vec<u8>, parts: &[Part], replies: &[Reply<'_>]) {
    put_message(out, batch_get_response::STATUS, [(status::CODE, Value::Number(code::OK))]);
    let mut result = Vec::new();
    for (part, reply) in parts.iter().zip(replies) {
        result.clear();
        reply.put_batch_get_result(&mut result, &part.key);
        put_bytes(out, batch_get_response::RESULTS, &result);
    }
}

fn put_batch_results(out: &mut Vec<u8>, parts: &[Part], replies: &[Reply<'_>]) {
    let mut item = Vec::new();
    for (part, reply) in parts.iter().zip(replies) {
        item.clear();
        reply.put_into(&mut item, part.kind, &part.key, part.route.shard_count);
        let head_bytes = varint_len((part.kind as u64) << 3) + varint_len(item.len() as u64);
        put_head(out, batch_response::RESULTS, head_bytes + item.len());
        put_head(out, part.kind as u64, item.len());
        out.extend_from_slice(&item);
    }
}
