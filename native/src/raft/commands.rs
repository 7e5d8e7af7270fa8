//! Commands of the application and messages of other hosts, except proposals and unsafe recoveries. Each changes groups
//! at once, and the next round sends the results. A refused command changes nothing. The reason, if there is one to
//! report, is in `Out`, or in the inner error of the result.

use super::error::Fatal;
use super::failpoints as points;
use super::group::Group;
use super::guard::{self, Change, Refusal};
use super::host::{first_state, Host};
use super::live_entries;
use super::node_beats::NO_GROUP;
use super::node_of;
use super::options::Options;
use super::out::Reason;
use super::record::{Base, Hard};
use super::responder::Responder;
use super::store::Store;
use super::wire;
use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType, Snapshot};
use raft::{ProgressState, SnapshotStatus, Storage as _};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::resume_unwind;

impl<R: Responder> Host<R> {
    pub fn tick(&mut self) {
        self.tick_groups(Group::tick);
    }

    /// A tick while the application is blocked, and so cannot serve as a leader.
    pub fn tick_blocked(&mut self) {
        self.tick_groups(Group::tick_blocked);
    }

    /// Whether each group is led here and has no other member. Then no heartbeat or timeout depends on ticks.
    pub fn is_alone(&self) -> bool {
        self.groups.values().all(|group| group.is_leader() && group.node.raft.prs().iter().len() == 1)
    }

    fn tick_groups(&mut self, tick_group: impl Fn(&mut Group<R>, u64, &Options) -> bool) {
        self.ticks += 1;
        let oldest = self.ticks.saturating_sub(2 * self.options.election_ticks as u64);
        for id in self.group_ids() {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            // Most ticks only change a count, and then the round can skip the group.
            let mut changed = group.count_arrivals_as_contact(&self.arrivals, self.ticks, &self.options);
            changed |= tick_group(group, self.ticks, &self.options);
            changed |= group.age_snapshots(self.options.snapshot_timeout_ticks);
            self.out.drop_reads(id, group.reads.drop_older(oldest), Reason::NoLeader, group.leader());
            self.direct_reads.retry(group, oldest, &mut self.out);
            if changed {
                self.touch(id);
            }
        }
        self.arrivals.clear();
    }

    /// More of a frame of this node has arrived, but not all of it.
    pub fn note_partial_frame(&mut self, node_num: u32) {
        self.arrivals.note_partial_frame(node_num);
    }

    pub fn read_index(&mut self, reads: Vec<(u64, u64)>) {
        let mut by_group: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for (group, read) in reads {
            by_group.entry(group).or_default().push(read);
        }
        for (id, reads) in by_group {
            let Some(group) = self.groups.get_mut(&id) else {
                for read in reads {
                    self.out.drop_one(id, read, Reason::UnknownGroup, 0);
                }
                continue;
            };
            // The core would drop these without an answer.
            if group.leader() == 0 || (group.is_leader() && !group.node.raft.commit_to_current_term()) {
                for read in reads {
                    self.out.drop_one(id, read, Reason::NoLeader, group.leader());
                }
                continue;
            }
            let context = group.reads.ask(group.replica, self.incarnation, self.ticks, reads);
            group.node.read_index(context);
            self.touch(id);
        }
    }

    pub fn step(&mut self, frame: &Bytes) {
        match wire::decode(frame, self.options.node_num) {
            Err(text) => self.out.event_once(0, "bad_frame", 0, || text),
            Ok(inbound) => {
                self.arrivals.note_frame(&inbound);
                for (id, message) in inbound.messages {
                    self.step_one(inbound.from_node, id, message);
                }
            }
        }
    }

    fn step_one(&mut self, from_node: u32, id: u64, message: Message) {
        if id == NO_GROUP {
            return self.step_beat(from_node, &message);
        }
        let from = message.from;
        let to = message.to;
        let Some(group) = self.groups.get_mut(&id) else {
            self.out.event_once(id, "unknown_group", from, || format!("a message to replica {to}"));
            return;
        };
        match guard::admit(from_node, &message, &group.node) {
            Err(Refusal::Ignored) => return,
            Err(Refusal::WrongReplica) => {
                self.out.event_once(id, "wrong_replica", from, || format!("a message to replica {to}"));
                return;
            }
            Err(Refusal::Bad(what)) => {
                self.out.event_once(id, "bad_message", from, || what.to_owned());
                return;
            }
            Err(Refusal::LogTooShort) => {
                let last = group.node.raft.raft_log.last_index();
                let known = message.commit;
                resume_unwind(Box::new(Fatal::Outdated(format!(
                    "the log of group {id} ends at {last}, but this replica has acknowledged entries up to {known}"
                ))));
            }
            Ok(()) => {}
        }
        if group.drops_append(&message, self.backlog_bytes, &self.options) {
            return;
        }
        let is_paused = group.note_response(&message, self.ticks, &self.options);
        if is_paused {
            group.step_paused(message);
            return self.touch(id);
        }
        let snapshot = (message.get_msg_type() == MessageType::MsgSnapshot)
            .then(|| message.get_snapshot().get_metadata().index);
        // After an error nothing has changed: the sender is not a member of the group.
        let stepped = group.node.step(message);
        if let Some(index) = snapshot {
            if group.node.snap().is_none_or(|taken| taken.get_metadata().index != index) {
                self.out.event(id, "snapshot_ignored", index, format!("{stepped:?}"));
            }
        }
        self.touch(id);
    }

    pub fn campaign(&mut self, id: u64) {
        if let Some(group) = self.groups.get_mut(&id) {
            // The core panics by itself if an invariant is broken.
            if !group.node.raft.promotable() || group.node.campaign().is_err() {
                self.out.event(id, "campaign_refused", 0, "the replica is not a voter");
            }
            self.touch(id);
        }
    }

    /// Ask the leader for a snapshot, since the application's state is corrupt. The core repeats the request and takes
    /// no entries, until the snapshot is here or this replica campaigns. If the core cannot ask now, as without a
    /// leader, nothing happens: call again, as after a campaign.
    pub fn request_snapshot(&mut self, id: u64) {
        if let Some(group) = self.groups.get_mut(&id) {
            // The error only says that this is not possible now.
            let _ = group.node.request_snapshot();
            self.touch(id);
        }
    }

    pub fn transfer_leader(&mut self, id: u64, to: u64) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let conf = group.store().conf().1;
        if !group.is_leader() {
            self.out.event(id, "transfer_refused", to, "this replica is not the leader");
        } else if !conf.voters.contains(&to) {
            self.out.event(id, "transfer_refused", to, "the receiver is not a voter");
        } else {
            group.node.transfer_leader(to);
            self.touch(id);
        }
    }

    pub fn change_membership(&mut self, id: u64, request: u64, changes: &[Change]) {
        let Some(group) = self.groups.get_mut(&id) else {
            return self.out.drop_one(id, request, Reason::UnknownGroup, 0);
        };
        let leader = group.leader();
        let raft = &group.node.raft;
        if !group.is_leader() || raft.lead_transferee.is_some() {
            return self.out.drop_one(id, request, Reason::NotLeader, leader);
        }
        if raft.has_pending_conf() || !group.store().conf().1.voters_outgoing.is_empty() {
            return self.out.drop_one(id, request, Reason::ConfPending, leader);
        }
        let change = guard::conf_change(changes);
        if let Err(text) = guard::would_apply(&group.node, &change) {
            self.out.event(id, "membership_refused", request, text);
            return self.out.drop_one(id, request, Reason::Invalid, leader);
        }
        if group.node.propose_conf_change(Vec::new(), change).is_err() {
            return self.out.drop_one(id, request, Reason::Overloaded, leader);
        }
        let index = group.node.raft.raft_log.last_index();
        let term = group.node.raft.term;
        let kept = group.node.raft.raft_log.unstable_entries().last().map(Entry::get_entry_type);
        if kept == Some(EntryType::EntryNormal) {
            // The core has replaced the change by an empty entry.
            self.out.drop_one(id, request, Reason::ConfPending, leader);
        } else {
            group.pending.proposed(index, term, request, None);
        }
        self.touch(id);
    }

    pub fn create_group(
        &mut self,
        id: u64,
        replica: u64,
        voters: &[u64],
    ) -> Result<Result<(), String>, Fatal> {
        if let Err(text) = self.may_create(id, replica, voters) {
            return Ok(Err(text));
        }
        self.failpoints.pass(points::BEFORE_CREATE_RECORD)?;
        let (base, hard) =
            if voters.is_empty() { (Base::default(), Hard::default()) } else { first_state(voters) };
        self.log.writer().state(id, replica, &base, hard, None);
        self.must_flush = true;
        let applied = base.index;
        let store = Store::new(replica, base, hard, Vec::new(), None);
        self.add(id, store, applied).map_err(Fatal::Broken)?;
        self.after_sync.push((id, "created", replica));
        Ok(Ok(()))
    }

    fn may_create(&self, id: u64, replica: u64, voters: &[u64]) -> Result<(), String> {
        let own = self.options.node_num;
        if id == NO_GROUP {
            return Err("group must not be 0".to_owned());
        }
        if node_of(replica) != own {
            return Err(format!(
                "replica {replica} belongs to node {}, this is node {own}",
                node_of(replica)
            ));
        }
        if let Some(group) = self.groups.get(&id) {
            return Err(format!("group {id} exists, with replica {}", group.replica));
        }
        if self.tombstones.get(&id).is_some_and(|gone| gone.contains(&replica)) {
            return Err(format!("replica {replica} of group {id} was permanently removed"));
        }
        if !voters.is_empty() && !voters.contains(&replica) {
            return Err(format!("voters lacks the replica {replica} itself"));
        }
        let nodes: BTreeSet<u32> = voters.iter().map(|voter| node_of(*voter)).collect();
        if nodes.len() < voters.len() || nodes.contains(&0) {
            return Err("voters must be replicas of different nodes".to_owned());
        }
        Ok(())
    }

    pub fn remove_group(&mut self, id: u64) -> Result<(), Fatal> {
        let Some(replica) = self.groups.get(&id).map(|group| group.replica) else {
            self.out.event(id, "unknown_group", 0, "to be removed");
            return Ok(());
        };
        // Write waiting records before the removal, in a frame of their own. The first frame of a segment begins with a
        // checkpoint, which lacks the removed group. A record of the group after that would look like corruption.
        if self.log.has_records() {
            self.flush()?;
        }
        self.failpoints.pass(points::BEFORE_REMOVE_RECORD)?;
        if let Some(mut group) = self.groups.remove(&id) {
            self.out.drop_reads(id, group.reads.drop_all(), Reason::UnknownGroup, 0);
            self.direct_reads.refuse_all(&mut group, &mut self.out);
            for (request, answer) in group.pending.jumped_over(u64::MAX) {
                self.out.unknown::<R>(id, request, answer, "the group was removed here");
            }
        }
        self.tombstones.entry(id).or_default().insert(replica);
        self.log.writer().remove(id, replica);
        self.log.note(live_entries::Change::Cleared { group: id });
        self.must_flush = true;
        self.after_sync.push((id, "removed", replica));
        Ok(())
    }

    pub fn compact(&mut self, id: u64, index: u64) -> Result<(), Fatal> {
        self.compact_with_spill(id, index, u64::MAX)
    }

    /// Remove the entries up to `index` from the log. Of these and of the spill, followers can still get those after
    /// `spill_after`.
    pub fn compact_with_spill(&mut self, id: u64, index: u64, spill_after: u64) -> Result<(), Fatal> {
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        let index = index.min(group.delivered);
        let store = group.node.mut_store();
        if let Err(error) = store.spill(spill_after, index, self.log.files(), &self.options) {
            self.out.event(id, "spill_failed", index, error.to_string());
        }
        let covers_install = store.installed.is_some() && index >= store.base.index;
        if !store.compact(index) && !covers_install {
            return Ok(());
        }
        self.failpoints.pass(points::BEFORE_COMPACT_RECORD)?;
        store.installed = None;
        self.log.writer().compact(id, &store.base);
        self.log.note(live_entries::Change::Compacted { group: id, index: store.base.index });
        Ok(())
    }

    pub fn snapshot_ready(&mut self, id: u64, index: u64, manifest: Bytes) {
        let Some(group) = self.groups.get_mut(&id) else { return };
        let delivered = group.delivered;
        let store = group.node.mut_store();
        let since = store.conf().0.max(store.floor());
        let Some(term) = store.term(index).ok().filter(|_| (since..=delivered).contains(&index)) else {
            let text = format!("a snapshot at {index}, useful are {since}..={delivered}");
            return self.out.event(id, "snapshot_stale", since, text);
        };
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = index;
        snapshot.mut_metadata().term = term;
        *snapshot.mut_metadata().mut_conf_state() = store.conf().1.clone();
        snapshot.data = manifest;
        store.outgoing = Some(snapshot);
        if let Some((_, to, _)) = group.snapshot_requested.take() {
            if group.is_leader() && group.node.raft.prs().get(to).is_some() {
                group.node.raft.send_append(to);
            }
        }
        self.touch(id);
    }

    pub fn report_snapshot(&mut self, id: u64, to: u64, ok: bool) {
        if let Some(group) = self.groups.get_mut(&id) {
            let delivery = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
            group.node.report_snapshot(to, delivery);
            self.touch(id);
        }
    }

    pub fn snapshot_installed(&mut self, id: u64, index: u64) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.installing.take_if(|installing| *installing <= index);
        }
    }

    pub fn snapshot_progress(&mut self, id: u64, to: u64) {
        if let Some(group) = self.groups.get_mut(&id) {
            group.snapshot_progress(to);
        }
    }

    pub fn report_unreachable(&mut self, node_num: u32) {
        for id in self.group_ids() {
            let Some(group) = self.groups.get_mut(&id).filter(|group| group.is_leader()) else { continue };
            let there: Vec<u64> = group
                .node
                .raft
                .prs()
                .iter()
                .filter(|(replica, progress)| {
                    node_of(**replica) == node_num && progress.state == ProgressState::Replicate
                })
                .map(|(replica, _)| *replica)
                .collect();
            for replica in there {
                group.node.report_unreachable(replica);
            }
            self.touch(id);
        }
    }
}
