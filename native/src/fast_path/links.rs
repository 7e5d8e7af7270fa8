//! The links of a gateway to storage nodes: the router's open requests on each, and its next frame.

use super::request::Request;
use super::routes::Route;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A frame of this size gets no more requests. Nor does one with a large request, which growing would copy.
const FRAME_BYTES: usize = 512 << 10;

/// A frame to send: a `flotta.storage.v1.OperationFrame`, and the numbers of its attempts.
#[derive(Debug, PartialEq, Eq)]
pub struct Frame {
    pub link: u64,
    pub body: Vec<u8>,
    pub numbers: Vec<u64>,
}

#[derive(Default)]
pub struct Link {
    pub address: Arc<str>,
    pub has_answered: bool,
    frame: Vec<u8>,
    numbers: Vec<u64>,
    /// Requests whose replies are awaited, and their bytes.
    pub calls: usize,
    pub bytes: usize,
    /// How many frames and requests `take_frames` has given out.
    pub sent: (u64, u64),
}

#[derive(Default)]
pub struct Links {
    by_number: HashMap<u64, Link>,
    by_address: HashMap<Arc<str>, u64>,
    /// Links with a frame that is not sent yet.
    begun: Vec<u64>,
    /// Links whose next frame has only requests that may wait for another one, and until when.
    delayed_until_us: BTreeMap<u64, u64>,
    /// Full frames that are not sent yet.
    closed: Vec<Frame>,
    /// Spreads reads over the replicas of their shards.
    rotation: usize,
}

impl Links {
    /// Also undoes `leave`.
    pub fn add(&mut self, number: u64, address: &str) {
        let address: Arc<str> = address.into();
        self.by_address.insert(address.clone(), number);
        self.by_number.entry(number).or_insert(Link { address, ..Link::default() });
    }

    /// Choose this link for no further request. It keeps its next frame.
    pub fn leave(&mut self, number: u64) {
        let Some(left) = self.by_number.get(&number) else { return };
        if self.by_address.get(&left.address) == Some(&number) {
            self.by_address.remove(&left.address);
        }
    }

    /// Forget a link. Call `leave` first, or `choose` still returns its number.
    pub fn remove(&mut self, number: u64) -> Option<Link> {
        self.by_number.remove(&number)
    }

    pub fn get(&self, number: u64) -> Option<&Link> {
        self.by_number.get(&number)
    }

    pub fn get_mut(&mut self, number: u64) -> Option<&mut Link> {
        self.by_number.get_mut(&number)
    }

    /// The link for a request: to the leader, or for some reads to any replica. None: no link leads there.
    pub fn choose(&mut self, request: &Request<'_>, route: &Route) -> Option<u64> {
        if !request.read.any_replica() {
            return self.by_address.get(&route.leader).copied();
        }
        self.rotation = self.rotation.wrapping_add(1);
        let replicas = &route.replicas;
        let first = self.rotation % replicas.len().max(1);
        let mut reached = replicas[first..]
            .iter()
            .chain(&replicas[..first])
            .filter_map(|address| self.by_address.get(address).copied());
        if request.read.prefers_low_latency() {
            reached.min_by_key(|number| self.get(*number).map(|link| link.calls))
        } else {
            reached.next()
        }
    }

    /// Add a request to the next frame of a link. `number`: the number of the attempt. `deadline_ms`: the time left.
    pub fn put(&mut self, link: u64, request: &Request<'_>, route: &Route, number: u64, deadline_ms: u64) {
        let Some(chosen) = self.by_number.get_mut(&link) else { return };
        chosen.calls += 1;
        chosen.bytes += request.bytes();
        let was_delayed = self.delayed_until_us.remove(&link).is_some();
        if was_delayed || chosen.frame.is_empty() {
            self.begun.push(link);
        }
        request.put_into(&mut chosen.frame, &route.head, number, deadline_ms);
        chosen.numbers.push(number);
        if chosen.frame.len() >= FRAME_BYTES || request.bytes() >= crate::memory::LARGE_BYTES {
            self.closed.extend(chosen.take_frame(link));
        }
    }

    /// Until when the next frame of a link could wait, if it got a request that may wait until `until_us`. `None`: it
    /// has a request that must leave now.
    pub fn possible_delay(&self, link: u64, until_us: u64) -> Option<u64> {
        if self.get(link)?.frame.is_empty() {
            return Some(until_us);
        }
        self.delayed_until_us.get(&link).copied()
    }

    /// Keep the next frame of a link until this time, or until it gets another request.
    pub fn delay(&mut self, link: u64, until_us: u64) {
        self.begun.retain(|begun| *begun != link);
        self.delayed_until_us.insert(link, until_us);
    }

    /// When `release_due` must be called.
    pub fn due_us(&self) -> Option<u64> {
        self.delayed_until_us.values().copied().min()
    }

    pub fn release_due(&mut self, now_us: u64) {
        self.delayed_until_us.retain(|link, until_us| {
            if *until_us <= now_us {
                self.begun.push(*link);
            }
            now_us < *until_us
        });
    }

    pub fn settle(&mut self, link: u64, bytes: usize) {
        if let Some(link) = self.by_number.get_mut(&link) {
            link.calls -= 1;
            link.bytes -= bytes;
        }
    }

    pub fn take_frames(&mut self) -> Vec<Frame> {
        for number in std::mem::take(&mut self.begun) {
            let frame = self.by_number.get_mut(&number).and_then(|link| link.take_frame(number));
            self.closed.extend(frame);
        }
        std::mem::take(&mut self.closed)
    }
}

impl Link {
    fn take_frame(&mut self, number: u64) -> Option<Frame> {
        let body = std::mem::take(&mut self.frame);
        let numbers = std::mem::take(&mut self.numbers);
        if body.is_empty() {
            return None;
        }
        self.sent.0 += 1;
        self.sent.1 += numbers.len() as u64;
        Some(Frame { link: number, body, numbers })
    }

    /// Drop the next frame, and return the numbers of its attempts.
    pub fn drop_frame(&mut self) -> Vec<u64> {
        self.frame.clear();
        std::mem::take(&mut self.numbers)
    }
}
