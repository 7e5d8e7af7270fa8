//! Open ReadIndex requests of a replica. Reads that the application asks for together share one. Direct reads
//! have requests of their own, of which only one is open at a time.
//!
//! The context of a request has the replica, the incarnation of its host and a counter, so each is unique. A leader
//! would answer a repeated context with an old index. The Raft core loses reads silently, so the host reports them as
//! dropped when the leader changes, and after a timeout.

use std::collections::BTreeMap;

const CONTEXT_BYTES: usize = 24;

/// The reads, or the direct reads, that share a ReadIndex request. Dropped requests are joined into one.
#[derive(Default)]
pub struct ReadRequest<D> {
    pub reads: Vec<u64>,
    pub direct: Vec<D>,
    since_tick: u64,
}

#[derive(Default)]
pub struct Reads<D> {
    counter: u64,
    waiting: BTreeMap<u64, ReadRequest<D>>,
    /// Direct reads that are in no request yet.
    direct: Vec<D>,
    /// The counter of the newest request for direct reads.
    direct_asked: u64,
    /// Answered direct reads, with the index up to which entries must be delivered first.
    held: Vec<(u64, D)>,
}

impl<D: Default> Reads<D> {
    /// Begin a request for reads. Returns its context.
    pub fn ask(&mut self, replica: u64, incarnation: u64, tick: u64, reads: Vec<u64>) -> Vec<u8> {
        self.remember(replica, incarnation, ReadRequest { reads, direct: Vec::new(), since_tick: tick })
    }

    pub fn add_direct(&mut self, direct: D) {
        self.direct.push(direct);
    }

    /// Begin a request for the waiting direct reads, unless one is open. Returns its context.
    pub fn ask_for_direct(&mut self, replica: u64, incarnation: u64, tick: u64) -> Option<Vec<u8>> {
        if self.direct.is_empty() || self.waiting.contains_key(&self.direct_asked) {
            return None;
        }
        let direct = std::mem::take(&mut self.direct);
        self.direct_asked = self.counter + 1;
        Some(self.remember(replica, incarnation, ReadRequest { reads: Vec::new(), direct, since_tick: tick }))
    }

    fn remember(&mut self, replica: u64, incarnation: u64, asked: ReadRequest<D>) -> Vec<u8> {
        self.counter += 1;
        self.waiting.insert(self.counter, asked);
        [replica, incarnation, self.counter].iter().flat_map(|part| part.to_le_bytes()).collect()
    }

    /// The request with this context; an empty one if it is unknown.
    pub fn answered(&mut self, replica: u64, incarnation: u64, context: &[u8]) -> ReadRequest<D> {
        let part =
            |at: usize| context.get(at..at + 8).and_then(|part| part.try_into().ok()).map(u64::from_le_bytes);
        if context.len() != CONTEXT_BYTES || part(0) != Some(replica) || part(8) != Some(incarnation) {
            return ReadRequest::default();
        }
        part(16).and_then(|counter| self.waiting.remove(&counter)).unwrap_or_default()
    }

    /// Keep direct reads until the entries up to `index` are delivered.
    pub fn hold(&mut self, index: u64, direct: Vec<D>) {
        self.held.extend(direct.into_iter().map(|direct| (index, direct)));
    }

    /// The direct reads that the application can answer after the entries up to `delivered`.
    pub fn take_held(&mut self, delivered: u64) -> Vec<(u64, D)> {
        let (ready, held) =
            std::mem::take(&mut self.held).into_iter().partition(|(index, _)| *index <= delivered);
        self.held = held;
        ready
    }

    /// Drop all reads and direct reads, since the leader has changed or the replica goes. This includes the direct
    /// reads that are in no request yet, and those that are held.
    pub fn drop_all(&mut self) -> ReadRequest<D> {
        let mut dropped = ReadRequest { direct: std::mem::take(&mut self.direct), ..ReadRequest::default() };
        dropped.direct.extend(std::mem::take(&mut self.held).into_iter().map(|(_, direct)| direct));
        std::mem::take(&mut self.waiting).into_values().for_each(|asked| dropped.absorb(asked));
        dropped
    }

    /// Drop the requests that began before `tick`.
    pub fn drop_older(&mut self, tick: u64) -> ReadRequest<D> {
        let mut dropped = ReadRequest::default();
        while let Some(first) = self.waiting.first_entry().filter(|first| first.get().since_tick < tick) {
            dropped.absorb(first.remove());
        }
        dropped
    }
}

impl<D: Default> ReadRequest<D> {
    fn absorb(&mut self, mut other: ReadRequest<D>) {
        self.reads.append(&mut other.reads);
        self.direct.append(&mut other.direct);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_answers_once_and_only_its_own_incarnation() {
        let mut reads = Reads::<u64>::default();
        let context = reads.ask(7, 1, 0, vec![11, 12]);
        assert!(reads.answered(7, 2, &context).reads.is_empty());
        assert!(reads.answered(8, 1, &context).reads.is_empty());
        assert_eq!(reads.answered(7, 1, &context).reads, vec![11, 12]);
        assert!(reads.answered(7, 1, &context).reads.is_empty());
        assert_ne!(reads.ask(7, 1, 0, vec![13]), context);
    }

    #[test]
    fn dropped_reads_are_reported() {
        let mut reads = Reads::<u64>::default();
        reads.ask(7, 1, 5, vec![1]);
        reads.ask(7, 1, 9, vec![2]);
        assert_eq!(reads.drop_older(9).reads, vec![1]);
        assert_eq!(reads.drop_all().reads, vec![2]);
    }

    #[test]
    fn direct_reads_are_batched_behind_the_open_request() {
        let mut reads = Reads::<u64>::default();
        assert!(reads.ask_for_direct(7, 1, 0).is_none());
        reads.add_direct(1);
        let context = reads.ask_for_direct(7, 1, 0).unwrap();
        reads.add_direct(2);
        reads.add_direct(3);
        reads.ask(7, 1, 0, vec![11]);
        assert!(reads.ask_for_direct(7, 1, 0).is_none());
        assert_eq!(reads.answered(7, 1, &context).direct.len(), 1);
        let context = reads.ask_for_direct(7, 1, 0).unwrap();
        reads.add_direct(4);
        let found = reads.answered(7, 1, &context).direct;
        assert_eq!(found, vec![2, 3]);
        reads.hold(9, found);
        assert!(reads.take_held(8).is_empty());
        assert_eq!(reads.take_held(9).len(), 2);
        assert!(reads.take_held(9).is_empty());
        let dropped = reads.drop_all();
        assert_eq!((dropped.reads, dropped.direct.len()), (vec![11], 1));
    }
}
