//! Output that did not fit into one poll, in a queue for each group, so that a busy group delays only itself.
//!
//! The groups rotate. Those with a short queue go ahead of the others, in a portion of their own, which is applied
//! quickly.
//!
//! Invariants:
//! - The items of a group leave in order.
//! - The other items of a group leave with or after the entries before them, since they describe a state with these
//!   entries. Only `created` comes before the group's first entry.
//! - At most `OVERTAKES_MAX` portions in a row go ahead, so no group starves.

use super::out::{Applied, Out};
use std::collections::{BTreeMap, VecDeque};

const SHORT_QUEUE_BYTES: u64 = 8 << 10;
const OVERTAKES_MAX: u32 = 3;

enum Item<A> {
    Entry(Applied),
    /// Has no entries, messages or answers.
    Others(Box<Out<A>>),
}

impl<A: Default> Item<A> {
    fn bytes(&self) -> u64 {
        match self {
            Item::Entry(applied) => applied.bytes(),
            Item::Others(others) => others.bytes(),
        }
    }
}

#[derive(Default)]
struct GroupQueue<A> {
    items: VecDeque<Item<A>>,
    bytes: u64,
}

#[derive(Default)]
pub struct Backlog<A> {
    /// No queue is empty.
    queues: BTreeMap<u64, GroupQueue<A>>,
    /// The groups of `queues`. The first one is served next.
    order: VecDeque<u64>,
    bytes: u64,
    entries: usize,
    /// The portions of short queues since the round robin last advanced.
    overtakes: u32,
}

impl<A: Default> Backlog<A> {
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn entries(&self) -> usize {
        self.entries
    }

    /// Take everything out of `out`, which has no messages or answers.
    pub fn add(&mut self, out: &mut Out<A>) {
        let mut created = Out::default();
        created.events = out.take_created();
        self.add_others(&mut created);
        for applied in out.take_applies() {
            self.entries += 1;
            self.push(applied.group, Item::Entry(applied));
        }
        self.add_others(out);
    }

    fn add_others(&mut self, out: &mut Out<A>) {
        for (group, others) in out.take_others_by_group() {
            self.push(group, Item::Others(Box::new(others)));
        }
    }

    fn push(&mut self, group: u64, item: Item<A>) {
        let queue = self.queues.entry(group).or_default();
        if queue.items.is_empty() {
            self.order.push_back(group);
        }
        queue.bytes += item.bytes();
        self.bytes += item.bytes();
        queue.items.push_back(item);
    }

    /// The next portion: up to `bytes_max` bytes of entries, or one longer entry.
    pub fn take(&mut self, bytes_max: u64) -> Out<A> {
        let mut portion = Out::default();
        if self.overtakes < OVERTAKES_MAX {
            self.take_short_queues(&mut portion, bytes_max);
        }
        if portion.is_empty() {
            self.take_round_robin(&mut portion, bytes_max);
            self.overtakes = 0;
        } else {
            self.overtakes += 1;
        }
        portion
    }

    fn take_short_queues(&mut self, portion: &mut Out<A>, bytes_max: u64) {
        for group in std::mem::take(&mut self.order) {
            let room_bytes = bytes_max.saturating_sub(portion.applied_bytes());
            if self.queues[&group].bytes <= room_bytes.min(SHORT_QUEUE_BYTES) {
                self.take_from(group, portion, bytes_max);
            } else {
                self.order.push_back(group);
            }
        }
    }

    fn take_round_robin(&mut self, portion: &mut Out<A>, bytes_max: u64) {
        while let Some(group) = self.order.pop_front() {
            let is_first = portion.applies.is_empty();
            self.take_from(group, portion, bytes_max);
            if !self.queues.contains_key(&group) {
                continue;
            }
            if is_first {
                self.order.push_back(group);
            } else {
                self.order.push_front(group); // it only got what others had left, so it stays first
            }
            return;
        }
    }

    /// Move the items of a group into the portion while they fit. Its queue is removed once it is empty.
    fn take_from(&mut self, group: u64, portion: &mut Out<A>, bytes_max: u64) {
        let Some(queue) = self.queues.get_mut(&group) else { return };
        while let Some(item) = queue.items.pop_front() {
            let bytes = item.bytes();
            let fits = portion.applies.is_empty() || portion.applied_bytes() + bytes <= bytes_max;
            match item {
                Item::Entry(applied) if fits => {
                    self.entries -= 1;
                    portion.apply(applied);
                }
                Item::Entry(_) => {
                    queue.items.push_front(item);
                    return;
                }
                Item::Others(mut others) => portion.absorb_others(&mut others),
            }
            queue.bytes -= bytes;
            self.bytes -= bytes;
        }
        self.queues.remove(&group);
    }
}
