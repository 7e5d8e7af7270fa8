//! Open ReadIndex requests of a replica. Reads that the application asks for together share one.
//!
//! The context of a request has the replica, the incarnation of its host and a counter, so each is unique. A leader
//! would answer a repeated context with an old index. The Raft core loses reads silently, so the host reports them as
//! dropped when the leader changes, and after a timeout.

use std::collections::BTreeMap;

const CONTEXT_BYTES: usize = 24;

/// The reads that share a ReadIndex request.
struct ReadRequest {
    reads: Vec<u64>,
    since_tick: u64,
}

#[derive(Default)]
pub struct Reads {
    counter: u64,
    waiting: BTreeMap<u64, ReadRequest>,
}

impl Reads {
    /// Begin a request for reads. Returns its context.
    pub fn ask(&mut self, replica: u64, incarnation: u64, tick: u64, reads: Vec<u64>) -> Vec<u8> {
        self.counter += 1;
        self.waiting.insert(self.counter, ReadRequest { reads, since_tick: tick });
        [replica, incarnation, self.counter].iter().flat_map(|part| part.to_le_bytes()).collect()
    }

    /// The reads of the request with this context; none if it is unknown.
    pub fn answered(&mut self, replica: u64, incarnation: u64, context: &[u8]) -> Vec<u64> {
        let part =
            |at: usize| context.get(at..at + 8).and_then(|part| part.try_into().ok()).map(u64::from_le_bytes);
        if context.len() != CONTEXT_BYTES || part(0) != Some(replica) || part(8) != Some(incarnation) {
            return Vec::new();
        }
        part(16).and_then(|counter| self.waiting.remove(&counter)).map_or_else(Vec::new, |asked| asked.reads)
    }

    /// Drop all reads, since the leader has changed or the replica goes.
    pub fn drop_all(&mut self) -> Vec<u64> {
        self.drop_older(u64::MAX)
    }

    /// Drop the requests that began before `tick`.
    pub fn drop_older(&mut self, tick: u64) -> Vec<u64> {
        let mut dropped = Vec::new();
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().since_tick < tick) {
            dropped.extend(first.remove().reads);
        }
        dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_answers_once_and_only_its_own_incarnation() {
        let mut reads = Reads::default();
        let context = reads.ask(7, 1, 0, vec![11, 12]);
        assert!(reads.answered(7, 2, &context).is_empty());
        assert!(reads.answered(8, 1, &context).is_empty());
        assert_eq!(reads.answered(7, 1, &context), vec![11, 12]);
        assert!(reads.answered(7, 1, &context).is_empty());
        assert_ne!(reads.ask(7, 1, 0, vec![13]), context);
    }

    #[test]
    fn dropped_reads_are_reported() {
        let mut reads = Reads::default();
        reads.ask(7, 1, 5, vec![1]);
        reads.ask(7, 1, 9, vec![2]);
        assert_eq!(reads.drop_older(9), vec![1]);
        assert_eq!(reads.drop_all(), vec![2]);
    }
}
