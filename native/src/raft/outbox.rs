//! The output of a host that the application has not polled yet.
//!
//! A replica that was away gets all missed entries within moments, and applying them at once would block its process
//! for too long. So each poll has one portion of entries. Messages, and answers to clients, leave at once.
//!
//! Invariants:
//! - Portions leave in order.
//! - The other items of a group leave with or after the entries before them, since they describe a state with these
//!   entries. Only `created` comes before the group's first entry.

use super::clock::Clock;
use super::delayed_entries::DelayedEntries;
use super::out::{Applied, Out};
use super::wire::Outbound;
use std::collections::VecDeque;
use std::time::Instant;

pub struct Outbox<A> {
    messages: Outbound,
    answers: Vec<A>,
    portions: VecDeque<Out<A>>,
    delayed: DelayedEntries,
    portion_bytes: u64,
    frame_bytes_max: usize,
}

impl<A: Default> Outbox<A> {
    pub fn new(delayed: DelayedEntries, portion_bytes: u64, frame_bytes_max: usize) -> Outbox<A> {
        let (messages, answers, portions) = Default::default();
        Outbox { messages, answers, portions, delayed, portion_bytes, frame_bytes_max }
    }

    pub fn bytes(&self) -> u64 {
        self.messages.bytes() + self.delayed.bytes() + self.portions.iter().map(Out::bytes).sum::<u64>()
    }

    /// The number of entries that the next polls deliver; delayed ones do not count.
    pub fn entries(&self) -> usize {
        self.portions.iter().map(|portion| portion.applies.len()).sum()
    }

    /// When delayed entries must leave.
    pub fn due_at(&self) -> Option<Instant> {
        self.delayed.due_at()
    }

    /// Take everything out of `out`. False if all of it is delayed.
    pub fn put(&mut self, out: &mut Out<A>, clock: &Clock) -> bool {
        self.delayed.keep_back(out, clock);
        if out.is_empty() {
            return false;
        }
        self.add(out);
        true
    }

    /// Take all messages and the next portion. Delayed entries join the portions when they are due, or with `all`.
    pub fn take(&mut self, all: bool, clock: &Clock) -> Out<A> {
        if all || self.delayed.due_at().is_some_and(|at| clock.now() >= at) {
            let mut late = Out::default();
            if all {
                self.delayed.release(&mut late);
            } else {
                self.delayed.release_due(clock.now(), &mut late);
            }
            self.add(&mut late);
        }
        let mut out = self.portions.pop_front().unwrap_or_default();
        out.messages = std::mem::take(&mut self.messages);
        out.answers = std::mem::take(&mut self.answers);
        out.more = !self.portions.is_empty();
        out
    }

    /// Whether there is nothing but delayed entries.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.answers.is_empty() && self.portions.is_empty()
    }

    /// Take an entry that was proposed here, if there is nothing else.
    pub fn take_lone_entry(&mut self) -> Option<Applied> {
        if !self.messages.is_empty() || !self.answers.is_empty() || self.delayed.due_at().is_some() {
            return None;
        }
        let [portion] = self.portions.make_contiguous() else { return None };
        let taken = portion.take_lone_entry()?;
        self.portions.clear();
        Some(taken)
    }

    /// Move the delayed entries of a group into the portions. False if there are no portions.
    pub fn release(&mut self, group: u64) -> bool {
        let mut out = Out::default();
        self.delayed.release_group(group, &mut out);
        self.add(&mut out);
        !self.portions.is_empty()
    }

    /// As `release`. If the group has no delayed entries, its next ones are not delayed.
    pub fn want_next(&mut self, group: u64) -> bool {
        self.delayed.want_next(group);
        self.release(group)
    }

    /// See `DelayedEntries::note_reader`. True if it has moved entries into the portions.
    pub fn note_reader(&mut self, group: u64, clock: &Clock) -> bool {
        self.delayed.note_reader(group, clock.now()) && self.release(group)
    }

    /// Take everything at once.
    pub fn take_all(&mut self, clock: &Clock) -> Out<A> {
        let mut all = self.take(true, clock);
        while all.more {
            let mut next = self.take(true, clock);
            all.more = next.more;
            all.absorb(&mut next, self.frame_bytes_max);
        }
        all
    }

    /// Take the frames to a node.
    pub fn take_messages_to(&mut self, node_num: u32) -> Vec<Vec<u8>> {
        let taken = self.messages.take_for(|node| node == node_num);
        taken.into_iter().map(|(_, frame)| frame).collect()
    }

    fn add(&mut self, out: &mut Out<A>) {
        self.messages.absorb(std::mem::take(&mut out.messages), self.frame_bytes_max);
        self.answers.append(&mut out.answers);
        if out.applied_bytes() <= self.portion_bytes {
            self.push(out);
            return;
        }
        let mut portion = Out::default();
        portion.events = out.take_created();
        for applied in out.take_applies() {
            if !portion.applies.is_empty() && portion.applied_bytes() + applied.bytes() > self.portion_bytes {
                self.push(&mut portion);
            }
            portion.apply(applied);
        }
        portion.absorb(out, self.frame_bytes_max);
        self.push(&mut portion);
    }

    /// Add to the last portion if it has space, or as a new one.
    fn push(&mut self, out: &mut Out<A>) {
        if out.is_empty() {
            return;
        }
        let room = self
            .portions
            .back()
            .is_some_and(|last| last.applied_bytes() + out.applied_bytes() <= self.portion_bytes);
        if !room {
            self.portions.push_back(Out::default());
        }
        if let Some(last) = self.portions.back_mut() {
            last.absorb(out, self.frame_bytes_max);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::out::{Applied, Payload, RoleChange};
    use super::*;
    use bytes::Bytes;
    use std::time::Duration;

    fn entry(group: u64, index: u64) -> Applied {
        Applied { group, index, term: 1, request: 0, payload: Payload::Normal(Bytes::from(vec![0; 36])) }
    }

    fn outbox() -> Outbox<()> {
        Outbox::new(DelayedEntries::new(Duration::ZERO, |_| false), 300, 1 << 20)
        // three entries of a hundred bytes
    }

    fn indexes(out: &Out<()>) -> Vec<u64> {
        out.applies.iter().map(|applied| applied.index).collect()
    }

    #[test]
    fn entries_leave_in_ordered_portions_and_messages_immediately() {
        let (mut outbox, clock) = (outbox(), Clock::System);
        let mut out = Out::<()>::default();
        (2..10).for_each(|index| out.apply(entry(1, index)));
        out.event(1, "created", 0, "");
        out.event(1, "removed", 0, "");
        out.roles.push(RoleChange { group: 1, role: 1, term: 1, leader: 0 });
        assert!(outbox.put(&mut out, &clock) && out.is_empty());
        let mut more = Out::<()>::default();
        more.apply(entry(1, 10));
        more.apply(entry(1, 11));
        outbox.put(&mut more, &clock);
        assert_eq!((outbox.bytes(), outbox.entries()), (1000, 10));

        let first = outbox.take(false, &clock);
        assert_eq!((indexes(&first), first.roles.len()), (vec![2, 3, 4], 0));
        assert_eq!(first.events.iter().map(|event| event.name).collect::<Vec<_>>(), vec!["created"]);
        assert!(first.more);
        let second = outbox.take(false, &clock);
        assert_eq!((indexes(&second), second.roles.len(), second.events.len()), (vec![5, 6, 7], 0, 0));
        // There is no space for two more beside 8 and 9.
        let third = outbox.take(false, &clock);
        assert_eq!((indexes(&third), third.roles.len(), third.events[0].name), (vec![8, 9], 1, "removed"));
        let last = outbox.take(false, &clock);
        assert_eq!((indexes(&last), last.more, outbox.bytes()), (vec![10, 11], false, 0));
        assert!(outbox.take(true, &clock).is_empty());
    }

    #[test]
    fn oversized_entry_gets_its_own_portion() {
        let (mut outbox, clock) =
            (Outbox::new(DelayedEntries::new(Duration::ZERO, |_| false), 1, 1 << 20), Clock::System);
        let mut out = Out::<()>::default();
        (2..5).for_each(|index| out.apply(entry(1, index)));
        outbox.put(&mut out, &clock);
        assert_eq!(indexes(&outbox.take(false, &clock)), vec![2]);
        let rest = outbox.take_all(&clock);
        assert_eq!((indexes(&rest), rest.more), (vec![3, 4], false));
    }
}
