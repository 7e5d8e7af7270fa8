//! Open ReadIndex requests of a replica. Reads that the application asks for together share one. Plain gets of
//! gateways have requests of their own, of which only one is open at a time.
//!
//! The context of a request has the replica, the incarnation of its host and a counter, so each is unique. A leader
//! would answer a repeated context with an old index. The Raft core loses reads silently, so the host reports them as
//! dropped when the leader changes, and after a timeout.

use crate::fast_path::answers::Answer;
use crate::fast_path::gets::PlainGets;
use std::collections::BTreeMap;

const CONTEXT_BYTES: usize = 24;

/// The reads, or the plain gets, that share a ReadIndex request. Dropped requests are joined into one.
#[derive(Default)]
pub struct ReadRequest {
    pub reads: Vec<u64>,
    pub gets: Vec<PlainGets>,
    since_tick: u64,
}

#[derive(Default)]
pub struct Reads {
    counter: u64,
    waiting: BTreeMap<u64, ReadRequest>,
    /// Gets that are in no request yet.
    gets: Vec<PlainGets>,
    /// The counter of the newest request for gets.
    gets_asked: u64,
    /// Answered gets, with the index up to which entries must be delivered first.
    held: Vec<(u64, PlainGets)>,
}

impl Reads {
    /// Begin a request for reads. Returns its context.
    pub fn ask(&mut self, replica: u64, incarnation: u64, tick: u64, reads: Vec<u64>) -> Vec<u8> {
        self.remember(replica, incarnation, ReadRequest { reads, gets: Vec::new(), since_tick: tick })
    }

    pub fn add_gets(&mut self, gets: PlainGets) {
        self.gets.push(gets);
    }

    /// Begin a request for the waiting gets, unless one is open. Returns its context.
    pub fn ask_for_gets(&mut self, replica: u64, incarnation: u64, tick: u64) -> Option<Vec<u8>> {
        if self.gets.is_empty() || self.waiting.contains_key(&self.gets_asked) {
            return None;
        }
        let gets = std::mem::take(&mut self.gets);
        self.gets_asked = self.counter + 1;
        Some(self.remember(replica, incarnation, ReadRequest { reads: Vec::new(), gets, since_tick: tick }))
    }

    fn remember(&mut self, replica: u64, incarnation: u64, asked: ReadRequest) -> Vec<u8> {
        self.counter += 1;
        self.waiting.insert(self.counter, asked);
        [replica, incarnation, self.counter].iter().flat_map(|part| part.to_le_bytes()).collect()
    }

    /// The request with this context; an empty one if it is unknown.
    pub fn answered(&mut self, replica: u64, incarnation: u64, context: &[u8]) -> ReadRequest {
        let part =
            |at: usize| context.get(at..at + 8).and_then(|part| part.try_into().ok()).map(u64::from_le_bytes);
        if context.len() != CONTEXT_BYTES || part(0) != Some(replica) || part(8) != Some(incarnation) {
            return ReadRequest::default();
        }
        part(16).and_then(|counter| self.waiting.remove(&counter)).unwrap_or_default()
    }

    /// Keep gets until the entries up to `index` are delivered.
    pub fn hold(&mut self, index: u64, gets: Vec<PlainGets>) {
        self.held.extend(gets.into_iter().map(|gets| (index, gets)));
    }

    /// The gets that the application can answer after the entries up to `delivered`.
    pub fn take_held(&mut self, delivered: u64) -> Vec<Answer> {
        let (ready, held) =
            std::mem::take(&mut self.held).into_iter().partition(|(index, _)| *index <= delivered);
        self.held = held;
        let ready: Vec<(u64, PlainGets)> = ready;
        ready.into_iter().map(|(index, gets)| gets.behind(index)).collect()
    }

    /// Drop all reads and gets, since the leader has changed or the replica goes. This includes the gets that are in no
    /// request yet, and those that are held.
    pub fn drop_all(&mut self) -> ReadRequest {
        let mut dropped = ReadRequest { gets: std::mem::take(&mut self.gets), ..ReadRequest::default() };
        dropped.gets.extend(std::mem::take(&mut self.held).into_iter().map(|(_, gets)| gets));
        std::mem::take(&mut self.waiting).into_values().for_each(|asked| dropped.absorb(asked));
        dropped
    }

    /// Drop the requests that began before `tick`.
    pub fn drop_older(&mut self, tick: u64) -> ReadRequest {
        let mut dropped = ReadRequest::default();
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().since_tick < tick) {
            dropped.absorb(first.remove());
        }
        dropped
    }
}

impl ReadRequest {
    fn absorb(&mut self, mut other: ReadRequest) {
        self.reads.append(&mut other.reads);
        self.gets.append(&mut other.gets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fast_path::gets::tests::gets;

    #[test]
    fn a_context_answers_once_and_only_its_own_incarnation() {
        let mut reads = Reads::default();
        let context = reads.ask(7, 1, 0, vec![11, 12]);
        assert!(reads.answered(7, 2, &context).reads.is_empty());
        assert!(reads.answered(8, 1, &context).reads.is_empty());
        assert_eq!(reads.answered(7, 1, &context).reads, vec![11, 12]);
        assert!(reads.answered(7, 1, &context).reads.is_empty());
        assert_ne!(reads.ask(7, 1, 0, vec![13]), context);
    }

    #[test]
    fn forgotten_reads_are_dropped_aloud() {
        let mut reads = Reads::default();
        reads.ask(7, 1, 5, vec![1]);
        reads.ask(7, 1, 9, vec![2]);
        assert_eq!(reads.drop_older(9).reads, vec![1]);
        assert_eq!(reads.drop_all().reads, vec![2]);
    }

    #[test]
    fn gets_that_come_while_others_are_on_their_way_go_together_after_these() {
        let mut reads = Reads::default();
        assert!(reads.ask_for_gets(7, 1, 0).is_none());
        reads.add_gets(gets(1));
        let context = reads.ask_for_gets(7, 1, 0).unwrap();
        reads.add_gets(gets(2));
        reads.add_gets(gets(3));
        reads.ask(7, 1, 0, vec![11]);
        assert!(reads.ask_for_gets(7, 1, 0).is_none());
        assert_eq!(reads.answered(7, 1, &context).gets.len(), 1);
        let context = reads.ask_for_gets(7, 1, 0).unwrap();
        reads.add_gets(gets(4));
        let found = reads.answered(7, 1, &context).gets;
        assert_eq!(found.iter().map(|gets| gets.link).collect::<Vec<_>>(), vec![2, 3]);
        reads.hold(9, found);
        assert!(reads.take_held(8).is_empty());
        assert_eq!(reads.take_held(9).len(), 2);
        assert!(reads.take_held(9).is_empty());
        let dropped = reads.drop_all();
        assert_eq!((dropped.reads, dropped.gets.len()), (vec![11], 1));
    }
}
