//! The attempts that the router has given up, although their nodes may only be slow. Python retries their requests, and
//! gets their late replies too. Otherwise a node could serve every attempt at a request, and the call would still fail.
//!
//! Invariant: an attempt is kept no longer than its call is open.

use super::delivery::Delivery;
use super::job::{Attempt, Part};
use bytes::Bytes;
use std::collections::HashMap;

#[derive(Default)]
pub struct Overdue {
    /// Each attempt and its call, by the number of the attempt.
    attempts: HashMap<u64, (u64, Attempt)>,
    /// The numbers of these attempts, by call.
    numbers: HashMap<u64, Vec<u64>>,
}

impl Overdue {
    /// Keep the attempt of a part if it was sent and has no reply. `place`: the position of the part in its call.
    pub fn note(&mut self, call: u64, place: usize, part: &Part) {
        if let (Some(Delivery::Lost(_)), Some(attempt)) = (&part.delivery, part.attempt(place)) {
            self.attempts.insert(part.number, (call, attempt));
            self.numbers.entry(call).or_default().push(part.number);
        }
    }

    /// The call and the attempt that a reply belongs to.
    pub fn replied(&mut self, number: u64, reply: Bytes) -> Option<(u64, Attempt)> {
        let (call, attempt) = self.attempts.remove(&number)?;
        Some((call, Attempt { delivery: Delivery::Replied(reply), ..attempt }))
    }

    pub fn forget(&mut self, call: u64) {
        for number in self.numbers.remove(&call).unwrap_or_default() {
            self.attempts.remove(&number);
        }
    }
}
