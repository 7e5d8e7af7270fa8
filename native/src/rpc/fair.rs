//! A fair queue: its flows are served round-robin.
//!
//! The first item of a flow waits for at most one quantum of each other flow, unless the caller holds up the flow.
//!
//! The items of a flow keep their order, except while the oldest is late. Then the newest goes first (adaptive LIFO):
//! under lasting overload, each would otherwise start just before its deadline, and none would end in time.

use std::collections::{HashMap, VecDeque};
use std::time::Instant;

const QUANTUM_ITEMS: usize = 8;
/// The item that passes this limit still goes.
const QUANTUM_BYTES: usize = 64 << 10;

struct Waiting<T> {
    item: T,
    bytes: usize,
    late_at: Option<Instant>,
}

pub struct FairQueue<T> {
    flows: HashMap<u64, VecDeque<Waiting<T>>>,
    /// The flows that are not empty. The first one is served next.
    order: VecDeque<u64>,
    len: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { flows: HashMap::new(), order: VecDeque::new(), len: 0 }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn push(&mut self, flow: u64, item: T, bytes: usize, late_at: Option<Instant>) {
        let waiting = self.flows.entry(flow).or_default();
        if waiting.is_empty() {
            self.order.push_back(flow);
        }
        waiting.push_back(Waiting { item, bytes, late_at });
        self.len += 1;
    }

    /// Whether `take` would return an item. `may` gets the first item of a flow and the length of the flow.
    pub fn is_ready(&self, may: impl Fn(&T, usize) -> bool) -> bool {
        self.order.iter().any(|flow| {
            let waiting = &self.flows[flow];
            waiting.front().is_some_and(|first| may(&first.item, waiting.len()))
        })
    }

    /// Take up to `items_max` items. The quantum that reaches `bytes_max` bytes is the last one.
    pub fn take(
        &mut self,
        now: Instant,
        items_max: usize,
        bytes_max: usize,
        may: impl Fn(&T, usize) -> bool,
    ) -> Vec<T> {
        let mut taken = Vec::with_capacity(items_max.min(self.len));
        let mut taken_bytes = 0;
        let mut held_up = 0;
        while held_up < self.order.len() && taken.len() < items_max && taken_bytes < bytes_max {
            let Some(flow) = self.order.pop_front() else { break };
            let waiting = self.flows.get_mut(&flow).expect("a flow of the order is not empty");
            let before = taken.len();
            let mut quantum_bytes = 0;
            let items_end = items_max.min(before + QUANTUM_ITEMS);
            while taken.len() < items_end
                && quantum_bytes < QUANTUM_BYTES
                && waiting.front().is_some_and(|first| may(&first.item, waiting.len()))
            {
                let is_late = waiting[0].late_at.is_some_and(|late_at| late_at < now);
                let next = if is_late { waiting.pop_back() } else { waiting.pop_front() };
                let Some(Waiting { item, bytes, .. }) = next else { break };
                quantum_bytes += bytes;
                taken.push(item);
            }
            held_up = if taken.len() == before { held_up + 1 } else { 0 };
            taken_bytes += quantum_bytes;
            if waiting.is_empty() {
                self.flows.remove(&flow);
            } else {
                self.order.push_back(flow);
            }
        }
        self.len -= taken.len();
        taken
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        self.flows.retain(|_, waiting| {
            waiting.retain(|one| keep(&one.item));
            !waiting.is_empty()
        });
        self.order.retain(|flow| self.flows.contains_key(flow));
        self.len = self.flows.values().map(VecDeque::len).sum();
    }

    /// The first item of the longest flow.
    pub fn longest(&self) -> Option<&T> {
        let waiting = self.flows.values().max_by_key(|waiting| waiting.len())?;
        waiting.front().map(|first| &first.item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(flows: &[(u64, usize)]) -> FairQueue<(u64, usize)> {
        let mut fair = FairQueue::default();
        for (flow, count) in flows {
            (0..*count).for_each(|n| fair.push(*flow, (*flow, n), 100, None));
        }
        fair
    }

    fn all(fair: &mut FairQueue<(u64, usize)>, items_max: usize) -> Vec<(u64, usize)> {
        fair.take(Instant::now(), items_max, usize::MAX, |_, _| true)
    }

    #[test]
    fn long_flow_delays_no_other_and_keeps_its_order() {
        let mut fair = filled(&[(1, 10_000), (2, 1), (3, 20)]);
        let taken = all(&mut fair, 64);
        assert_eq!(taken.len(), 64);
        assert_eq!(taken[8], (2, 0));
        assert_eq!(taken.iter().filter(|one| one.0 == 3).count(), 20);
        for flow in 1..=3 {
            let of_flow: Vec<usize> = taken.iter().filter(|one| one.0 == flow).map(|one| one.1).collect();
            assert!(of_flow.iter().copied().eq(0..of_flow.len()));
        }
        assert_eq!(fair.len(), 10_021 - 64);
        // A new item waits for one quantum of the other flows.
        fair.push(4, (4, 0), 100, None);
        assert!(all(&mut fair, 16).contains(&(4, 0)));
        assert_eq!(all(&mut fair, usize::MAX).len(), 10_022 - 80);
        assert!(fair.is_empty() && fair.flows.is_empty() && fair.order.is_empty());
    }

    #[test]
    fn bytes_end_a_quantum_and_a_poll() {
        let mut fair = FairQueue::default();
        for n in 0..4 {
            fair.push(1, (1, n), 1 << 20, None);
            fair.push(2, (2, n), 10, None);
        }
        let taken = fair.take(Instant::now(), 100, 2 << 20, |_, _| true);
        assert_eq!(taken, [(1, 0), (2, 0), (2, 1), (2, 2), (2, 3), (1, 1)]);
        assert_eq!(fair.take(Instant::now(), 100, 1, |_, _| true), [(1, 2)]);
    }

    #[test]
    fn blocked_flow_is_left_unchanged() {
        let mut fair = filled(&[(1, 5), (2, 30)]);
        // No more of flow 2 than leave twenty waiting; nothing of flow 1.
        let may = |item: &(u64, usize), waiting: usize| item.0 == 2 && waiting > 20;
        assert!(fair.is_ready(may));
        assert_eq!(fair.take(Instant::now(), 100, usize::MAX, may).len(), 10);
        assert!(!fair.is_ready(may));
        assert_eq!(fair.take(Instant::now(), 100, usize::MAX, may), []);
        assert_eq!(fair.longest(), Some(&(2, 10)));
        assert_eq!(all(&mut fair, 100).len(), 25);
    }

    #[test]
    fn newest_goes_first_only_while_the_oldest_is_late() {
        let began = Instant::now();
        let second = std::time::Duration::from_secs(1);
        let mut fair = FairQueue::default();
        (1..=6).for_each(|n| fair.push(1, n, 100, Some(began + n * second)));
        assert_eq!(fair.take(began, 1, usize::MAX, |_, _| true), [1]);
        let now = began + 5 * second / 2;
        assert_eq!(fair.take(now, 2, usize::MAX, |_, _| true), [6, 5]);
        fair.retain(|n| *n != 2); // its deadline has passed
        assert_eq!(fair.take(now, 2, usize::MAX, |_, _| true), [3, 4]);
    }

    #[test]
    fn cancelled_items_leave_all_flows() {
        let mut fair = filled(&[(1, 5), (2, 1), (3, 2)]);
        fair.retain(|item| item.1 > 0);
        assert_eq!(fair.len(), 5);
        assert_eq!(all(&mut fair, 100).len(), 5);
    }
}
