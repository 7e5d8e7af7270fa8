//! Proposals without an outcome, by the index and term of their entry.
//!
//! One entry is committed at each index. If it has the proposal's term, the proposal is committed. With any other term
//! the proposal is certainly lost. A change of leaders decides nothing, nor does another entry at that index in the
//! local log: another member may still commit the proposal. If a snapshot replaces the index, the outcome stays
//! unknown.

use std::collections::VecDeque;

/// The index of the entry, the request id, and the answer that the host sends after the commit.
type Waiting<A> = (u64, u64, Option<A>);

/// The proposals that a leader made in one term. Their indexes rise. Those of several terms may overlap.
struct Tenure<A> {
    term: u64,
    waiting: VecDeque<Waiting<A>>,
}

#[derive(Default)]
pub struct Pending<A> {
    tenures: Vec<Tenure<A>>,
}

impl<A: Default> Pending<A> {
    pub fn proposed(&mut self, index: u64, term: u64, request: u64, answer: Option<A>) {
        match self.tenures.last_mut().filter(|tenure| tenure.term == term) {
            Some(tenure) => tenure.waiting.push_back((index, request, answer)),
            None => self.tenures.push(Tenure { term, waiting: VecDeque::from([(index, request, answer)]) }),
        }
    }

    /// The entry (index, term) is committed. Returns the request id of its proposal, or 0, and the answer for its
    /// client. `lost` gets the proposals that are lost by this. A direct write has request id 0 and
    /// an answer.
    pub fn committed(
        &mut self,
        index: u64,
        term: u64,
        mut lost: impl FnMut(u64, Option<A>),
    ) -> (u64, Option<A>) {
        let mut answered = (0, None);
        for tenure in &mut self.tenures {
            while tenure.waiting.front().is_some_and(|(at, ..)| *at <= index) {
                let Some((at, request, answer)) = tenure.waiting.pop_front() else { break };
                if tenure.term == term && at == index {
                    answered = (request, answer);
                } else {
                    lost(request, answer);
                }
            }
        }
        self.tenures.retain(|tenure| !tenure.waiting.is_empty());
        answered
    }

    /// The entries up to `index` will not be seen here: a snapshot replaces them, or the group ends on this node.
    /// Returns the proposals whose outcome stays unknown.
    pub fn jumped_over(&mut self, index: u64) -> Vec<(u64, Option<A>)> {
        let mut unknown = Vec::new();
        for tenure in &mut self.tenures {
            while tenure.waiting.front().is_some_and(|(at, ..)| *at <= index) {
                unknown.extend(tenure.waiting.pop_front().map(|(_, request, answer)| (request, answer)));
            }
        }
        self.tenures.retain(|tenure| !tenure.waiting.is_empty());
        unknown
    }

    pub fn is_empty(&self) -> bool {
        self.tenures.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(pending: &mut Pending<()>, index: u64, term: u64) -> (u64, Vec<u64>) {
        let mut lost = Vec::new();
        let (answered, _) = pending.committed(index, term, |request, _| lost.push(request));
        (answered, lost)
    }

    #[test]
    fn an_answer_needs_index_and_term() {
        let mut pending = Pending::<()>::default();
        pending.proposed(5, 2, 51, None);
        pending.proposed(6, 2, 61, None);
        assert_eq!(outcome(&mut pending, 4, 2), (0, vec![]));
        assert_eq!(outcome(&mut pending, 5, 2), (51, vec![]));
        assert_eq!(outcome(&mut pending, 6, 3), (0, vec![61]));
        assert!(pending.is_empty());
    }

    #[test]
    fn two_leaderships_may_wait_for_the_same_index() {
        let mut pending = Pending::<()>::default();
        pending.proposed(5, 2, 51, None);
        pending.proposed(6, 2, 61, None);
        pending.proposed(6, 4, 62, None);
        assert_eq!(outcome(&mut pending, 5, 3), (0, vec![51]));
        assert_eq!(outcome(&mut pending, 6, 4), (62, vec![61]));
    }

    #[test]
    fn a_snapshot_leaves_outcomes_unknown_not_lost() {
        let mut pending = Pending::<()>::default();
        pending.proposed(5, 2, 51, None);
        pending.proposed(9, 2, 91, None);
        let unknown: Vec<u64> = pending.jumped_over(7).into_iter().map(|(request, _)| request).collect();
        assert_eq!(unknown, vec![51]);
        assert_eq!(outcome(&mut pending, 9, 2), (91, vec![]));
    }
}
