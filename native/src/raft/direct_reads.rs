//! Read barriers of direct reads, each over one or many groups that are led here. This is Raft's ReadIndex, except that
//! all groups confirm their leadership with one message to each node (`node_beats`).
//!
//! Reads are numbered as they arrive, and a beat carries the newest number. A leader's term never outlasts its process,
//! so a response in that term cannot have a number of an earlier process. Each group has one beat in flight, and
//! repeats it at every tick.
//!
//! A quorum is enough, and each further follower costs two wake-ups. So a lone read asks only the followers that were
//! first to confirm an earlier beat of this tick. If one of them is silent, the next read or tick asks all.
//!
//! Invariant: a read is ready only if, in each of its groups, a quorum was still in the leader's term after the read
//! had arrived. Every other read is refused, and the application asks for a ReadIndex itself.

use super::group::Group;
use super::host::Host;
use super::node_beats::{Beats, Claim};
use super::node_of;
use super::out::Out;
use super::responder::{Outcome, Responder};
use raft::eraftpb::MessageType;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

struct OpenRead<D> {
    read: D,
    /// The commit index of each group at the read's arrival.
    indexes: Vec<u64>,
    groups_left: usize,
    since_tick: u64,
}

#[derive(Default)]
pub struct DirectReads<R: Responder> {
    newest: u64,
    open: BTreeMap<u64, OpenRead<R::Read>>,
    /// Groups that may need a beat.
    asking: Vec<u64>,
}

/// The state of a group when a read arrived.
#[derive(Clone, Copy)]
struct ReadPoint {
    term: u64,
    commit_index: u64,
}

#[derive(Clone, Copy)]
struct WaitingRead {
    number: u64,
    point: ReadPoint,
}

/// The direct reads that wait for one group.
#[derive(Default)]
pub struct ReadQueue {
    waiting: VecDeque<WaitingRead>,
    /// The number of the last beat.
    asked: u64,
    /// That beat went only to `quickest`.
    is_narrow: bool,
    /// The followers that completed the quorum for a beat of this tick; empty: there was none yet.
    quickest: Vec<u64>,
}

impl ReadQueue {
    /// Whether a beat is due, while the read `first` waits for its quorum.
    fn needs_beat(&self, first: u64) -> bool {
        first > self.asked || (self.is_narrow && self.waiting.len() > 1)
    }

    fn asks(&self, follower: u64) -> bool {
        !self.is_narrow || self.quickest.contains(&follower)
    }
}

impl<R: Responder> Group<R> {
    /// For a read that arrives now. None: beats cannot confirm it.
    fn read_point(&self) -> Option<ReadPoint> {
        let raft = &self.node.raft;
        if !self.is_leader() || !raft.commit_to_current_term() {
            return None;
        }
        Some(ReadPoint { term: raft.term, commit_index: raft.raft_log.committed })
    }

    fn remember_quickest(&mut self, number: u64) {
        let queue = &self.read_queue;
        if queue.quickest.is_empty() && number == queue.asked && self.is_confirmed(number) {
            let confirming = self.responses.iter().filter(|(_, response)| response.confirmed >= number);
            self.read_queue.quickest.extend(confirming.map(|(replica, _)| *replica));
        }
    }

    fn is_confirmed(&self, number: u64) -> bool {
        self.has_quorum(|voter| self.responses.get(&voter).is_some_and(|last| last.confirmed >= number))
    }
}

impl<R: Responder> DirectReads<R> {
    /// A follower has responded to a beat of the group's present term.
    pub fn confirm(&mut self, group: &mut Group<R>, replica: u64, number: u64, out: &mut Out<R::Answer>) {
        if let Some(response) = group.responses.get_mut(&replica).filter(|_| number <= self.newest) {
            response.confirmed = response.confirmed.max(number);
            group.remember_quickest(number);
            self.settle(group, out);
        }
    }

    /// End the waits that are over. Call this after a change of the group's role, members or delivered entries.
    pub fn settle(&mut self, group: &mut Group<R>, out: &mut Out<R::Answer>) {
        while let Some(&WaitingRead { number, point }) = group.read_queue.waiting.front() {
            if !group.is_leader() || point.term != group.node.raft.term {
                self.refuse(number, out);
            } else if point.commit_index <= group.delivered && group.is_confirmed(number) {
                self.count_group(number, out);
            } else if self.open.contains_key(&number) {
                if group.read_queue.needs_beat(number) {
                    self.asking.push(group.id);
                }
                return;
            }
            group.read_queue.waiting.pop_front();
        }
    }

    /// Refuse the group's reads that arrived before `oldest_tick`, and repeat the beat for the others.
    pub fn retry(&mut self, group: &mut Group<R>, oldest_tick: u64, out: &mut Out<R::Answer>) {
        for WaitingRead { number, .. } in &group.read_queue.waiting {
            let is_late = self.open.get(number).is_some_and(|open| open.since_tick < oldest_tick);
            if is_late || group.read_point().is_none() {
                self.refuse(*number, out);
            }
        }
        group.read_queue.asked = 0;
        group.read_queue.quickest.clear();
        self.settle(group, out);
    }

    pub fn refuse_all(&mut self, group: &mut Group<R>, out: &mut Out<R::Answer>) {
        for read in group.read_queue.waiting.drain(..) {
            self.refuse(read.number, out);
        }
    }

    fn refuse(&mut self, number: u64, out: &mut Out<R::Answer>) {
        if let Some(open) = self.open.remove(&number) {
            out.answers.push(R::answer(Outcome::ReadRefused(open.read)));
        }
    }

    /// One more group has confirmed the read.
    fn count_group(&mut self, number: u64, out: &mut Out<R::Answer>) {
        let Entry::Occupied(mut open) = self.open.entry(number) else { return };
        open.get_mut().groups_left -= 1;
        if open.get().groups_left == 0 {
            let ready = open.remove();
            out.answers.push(R::answer(Outcome::ReadReady(ready.read, ready.indexes)));
        }
    }
}

impl<R: Responder> Host<R> {
    /// Take direct reads, which the application gets back once their states can be read.
    pub fn read_direct(&mut self, reads: Vec<R::Read>) {
        for read in reads {
            let ids = R::describe_read(&read).0.iter();
            let points: Option<Vec<_>> =
                ids.map(|id| Some((*id, self.groups.get(id)?.read_point()?))).collect();
            let Some(points) = points.filter(|points| !points.is_empty()) else {
                self.out.answers.push(R::answer(Outcome::ReadRefused(read)));
                continue;
            };
            let all = &mut self.direct_reads;
            all.newest += 1;
            let indexes = points.iter().map(|(_, point)| point.commit_index).collect();
            let open = OpenRead { read, indexes, groups_left: points.len(), since_tick: self.ticks };
            all.open.insert(all.newest, open);
            for (id, point) in points {
                let Some(group) = self.groups.get_mut(&id) else { continue };
                group.read_queue.waiting.push_back(WaitingRead { number: all.newest, point });
                all.settle(group, &mut self.out);
            }
        }
    }

    /// Send one beat to each node, for all groups whose first waiting read is in none yet.
    pub(super) fn confirm_leadership(&mut self) {
        let number = self.direct_reads.newest;
        let mut beats = Beats::default();
        for id in self.direct_reads.asking.drain(..) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            if !group.is_leader() || group.read_queue.asked >= number {
                continue;
            }
            let queue = &mut group.read_queue;
            queue.asked = number;
            queue.is_narrow = queue.waiting.len() == 1 && !queue.quickest.is_empty();
            for &replica in group.responses.keys() {
                if queue.asks(replica) {
                    let claim = Claim { group: id, replica, term: group.node.raft.term, commit: 0 };
                    beats.add(node_of(replica), claim);
                }
            }
        }
        self.send_beats(MessageType::MsgHeartbeat, number, beats);
    }
}
