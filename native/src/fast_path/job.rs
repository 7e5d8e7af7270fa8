//! A call that the router has taken: its requests, the outcome of each, and the response.

use super::commit_attempt::Commit;
use super::delivery::Delivery;
use super::page::Page;
use super::reply::Reply;
use super::request::Kind;
use super::routes::Route;
use crate::proto::{put_head, varint_len, PREFIX_BYTES};
use crate::schema::batch_response;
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

pub struct Job<T> {
    /// `None`: Python has the call, and waits for the open attempts. Or the call of a `commit` has ended.
    pub held: Option<T>,
    pub method: usize,
    pub is_batch: bool,
    /// Its requests may be sent again.
    pub is_retryable: bool,
    /// Set for a scan.
    pub page: Option<Box<Page>>,
    /// Set for a transaction across shards. `parts` are the requests of its present stage.
    pub commit: Option<Box<Commit>>,
    pub began_us: u64,
    /// The open attempts end at this time. The client may wait longer, and Python may try again.
    pub until_us: u64,
    pub parts: Vec<Part>,
    /// How many attempts have not ended.
    pub left: usize,
    /// Python has to answer the call.
    pub is_back: bool,
    /// The positions in `parts` of ended attempts that Python does not know yet.
    pub news: Vec<usize>,
    /// The latest end of an attempt.
    pub settled_us: u64,
}

impl<T> Job<T> {
    pub fn new(method: usize, now_us: u64) -> Self {
        Job {
            held: None,
            method,
            is_batch: false,
            is_retryable: true,
            page: None,
            commit: None,
            began_us: now_us,
            until_us: now_us,
            parts: Vec::new(),
            left: 0,
            is_back: false,
            news: Vec::new(),
            settled_us: now_us,
        }
    }

    /// The attempts that have ended since `tried` was called before.
    pub fn tried(&mut self) -> CallAttempts {
        let attempts = std::mem::take(&mut self.news).into_iter().filter_map(|place| {
            let (part, delivery) = (&self.parts[place], self.parts[place].delivery.clone()?);
            let (address, shard_count) = (part.address.clone(), part.route.shard_count);
            Some(Attempt { place, address, shard_count, delivery })
        });
        CallAttempts { age_us: self.settled_us.saturating_sub(self.began_us), attempts: attempts.collect() }
    }

    /// The response to the client, and whether each request was done; `false`: there was no such key. `None`: Python
    /// has to answer.
    pub fn response(&self) -> Option<(Bytes, Vec<bool>)> {
        let mut replies = Vec::with_capacity(self.parts.len());
        let mut bytes_max = PREFIX_BYTES;
        for part in &self.parts {
            let Some(Delivery::Replied(reply)) = &part.delivery else { return None };
            let reply = Reply::read(reply)?;
            bytes_max += reply.response_bytes_max(&part.key);
            replies.push(reply);
        }
        if self.is_batch && bytes_max > RESPONSE_BYTES_MAX {
            return None;
        }
        let mut out = Vec::with_capacity(bytes_max);
        out.extend_from_slice(&[0; PREFIX_BYTES]);
        let mut item = Vec::new();
        if let Some(page) = &self.page {
            page.put_response(&mut out, &replies)?;
        }
        for (part, reply) in self.parts.iter().zip(&replies).filter(|_| self.page.is_none()) {
            if self.is_batch {
                item.clear();
                reply.put_into(&mut item, part.kind, &part.key, part.route.shard_count);
                let head_bytes = varint_len((part.kind as u64) << 3) + varint_len(item.len() as u64);
                put_head(&mut out, batch_response::RESULTS, head_bytes + item.len());
                put_head(&mut out, part.kind as u64, item.len());
                out.extend_from_slice(&item);
            } else {
                reply.put_into(&mut out, part.kind, &part.key, part.route.shard_count);
            }
        }
        let length = u32::try_from(out.len() - PREFIX_BYTES).ok()?;
        out[1..PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
        Some((out.into(), replies.iter().map(Reply::is_done).collect()))
    }
}
