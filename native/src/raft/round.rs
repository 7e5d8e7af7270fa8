//! A round: takes what is ready in all groups, writes what must last as one frame with one sync, sends and delivers.
//!
//! The order matters:
//! 1. A leader sends its entries before its own sync.
//! 2. Votes, acknowledgements and all other messages of a follower leave after the sync. Only a group that has nothing
//!    to write may send before it.
//! 3. Committed entries are delivered after `advance_append`. Membership changes among them take effect there, before
//!    `advance_apply`. Before that, a second frame makes their commit index durable if the first one lacks it.

use super::error::Fatal;
use super::failpoints as points;
use super::group::Group;
use super::host::Host;
use super::live_entries::Change;
use super::options::OUTBOX_BYTES_MAX;
use super::out::{Applied, Out, Payload};
use super::record::{Base, Hard};
use super::responder::Responder;
use super::store::sorted;
use raft::eraftpb::{Entry, EntryType, HardState, Message, Snapshot};
use raft::Ready;

/// A group between `collect` and `advance`.
struct Collected {
    group: u64,
    ready: Ready,
    committed: Vec<Entry>,
    after_sync: Vec<Message>,
    installed: Option<Applied>,
}

fn hard_of(state: &HardState) -> Hard {
    Hard { term: state.term, vote: state.vote, commit: state.commit }
}

impl<R: Responder> Host<R> {
    /// Run rounds until nothing is ready, or the outbox is full. Returns their number.
    pub fn drive(&mut self, publish: &mut dyn FnMut(&mut Out<R::Answer>)) -> Result<u64, Fatal> {
        let mut rounds = 0;
        while self.backlog_bytes + self.out.bytes() <= OUTBOX_BYTES_MAX && self.round(publish)? {
            rounds += 1;
        }
        Ok(rounds)
    }

    /// Run one round. False if nothing was ready. `publish` gets what may leave before the sync.
    pub(super) fn round(&mut self, publish: &mut dyn FnMut(&mut Out<R::Answer>)) -> Result<bool, Fatal> {
        self.confirm_leadership();
        let dirty = std::mem::take(&mut self.dirty);
        if dirty.is_empty() && !self.must_flush {
            return Ok(false);
        }
        let mut sync = std::mem::take(&mut self.must_flush);
        let mut all_collected = Vec::with_capacity(dirty.len());
        for id in dirty {
            if let Some(collected) = self.collect(id, &mut sync) {
                all_collected.push(collected);
            }
        }
        if !self.out.messages.is_empty() {
            self.failpoints.pass(points::BEFORE_SEND)?;
            publish(&mut self.out);
        }
        if sync {
            self.flush()?;
            if all_collected.iter().any(|collected| collected.installed.is_some()) {
                self.failpoints.pass(points::AFTER_SNAPSHOT_RECORD)?;
            }
        }
        for (group, name, number) in std::mem::take(&mut self.after_sync) {
            self.out.event(group, name, number, "");
        }
        let worked = sync || !all_collected.is_empty();
        for collected in all_collected {
            self.advance(collected)?;
        }
        Ok(worked)
    }

    /// Put what a group has ready into the log's next frame and into its store, and send what may leave before the
    /// sync.
    fn collect(&mut self, id: u64, sync: &mut bool) -> Option<Collected> {
        // A group that was removed and created again is in the list twice.
        let group = self.groups.get_mut(&id).filter(|group| group.dirty)?;
        group.dirty = false;
        group.note_role(&mut self.out);
        group.note_snapshot_request(self.ticks, &self.options, &mut self.out);
        if !*sync {
            // A thousand idle groups have only heartbeats and their answers. These need nothing but to be sent.
            let messages = std::mem::take(&mut group.node.raft.msgs);
            if !group.node.has_ready() {
                group.send(messages, &self.options, &mut self.out);
                return None;
            }
            group.node.raft.msgs = messages;
        }
        if !group.node.has_ready() {
            return None;
        }
        let mut ready = group.node.ready();
        for state in ready.take_read_states() {
            let reads = group.reads.answered(group.replica, self.incarnation, &state.request_ctx);
            if !reads.is_empty() {
                group.read_index = group.read_index.max(state.index);
            }
            self.out.reads.extend(reads.into_iter().map(|read| (id, read, state.index)));
        }
        group.send(ready.take_messages(), &self.options, &mut self.out);
        let mut installed = None;
        if !ready.snapshot().is_empty() {
            let snapshot = ready.snapshot().clone();
            installed = Some(install(group, snapshot, &mut self.out));
            let store = group.node.store();
            self.log.writer().snapshot(id, &store.base, store.installed.as_deref().unwrap_or_default());
            self.log.note(Change::Cleared { group: id });
        }
        group.node.mut_store().append(ready.entries());
        self.log.append(id, ready.entries());
        if let Some(state) = ready.hs() {
            group.node.mut_store().hard = hard_of(state);
            if ready.must_sync() {
                self.log.writer().hard(id, hard_of(state));
            } else if !group.commit_unsaved {
                group.commit_unsaved = true;
                self.commits_unsaved.push(id);
            }
        }
        *sync |= ready.must_sync();
        let committed = ready.take_committed_entries();
        let after_sync = ready.take_persisted_messages();
        Some(Collected { group: id, ready, committed, after_sync, installed })
    }

    /// The group's frame is durable: send the messages that waited for it, and deliver committed entries.
    fn advance(&mut self, collected: Collected) -> Result<(), Fatal> {
        let Collected { group: id, ready, mut committed, after_sync, installed } = collected;
        // Commands remove groups, and none runs inside a round.
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        if !after_sync.is_empty() {
            self.failpoints.pass(points::BEFORE_SEND)?;
        }
        group.send(after_sync, &self.options, &mut self.out);
        let mut light = group.node.advance_append(ready);
        group.send(light.take_messages(), &self.options, &mut self.out);
        committed.extend(light.take_committed_entries());
        if let Some(commit) = light.commit_index() {
            group.node.mut_store().hard.commit = commit;
            if !group.commit_unsaved {
                group.commit_unsaved = true;
                self.commits_unsaved.push(id);
            }
        }
        if installed.is_some() || !committed.is_empty() {
            self.failpoints.pass(points::BEFORE_DELIVER)?;
        }
        if !self.commits_unsaved.is_empty() && committed.iter().any(changes_membership) {
            // An operator may switch off the old voters as soon as they are out. So a power cut must not take the group
            // back to where it needs them.
            self.flush()?;
        }
        let Some(group) = self.groups.get_mut(&id) else { return Ok(()) };
        if let Some(applied) = installed {
            self.out.apply(applied);
        }
        for entry in committed {
            group.deliver(entry, &mut self.out).map_err(Fatal::Broken)?;
        }
        self.direct_reads.settle(group, &mut self.out);
        let last = group.node.raft.raft_log.last_index();
        group.node.advance_apply();
        if group.is_leader() && group.node.raft.raft_log.last_index() > last {
            // The core has appended the entry that ends a joint change, but does not send it by itself.
            group.node.raft.bcast_append();
        }
        if group.is_leader() && !group.node.raft.promotable() {
            // It was elected during a joint change that removes it. The core would lead on and refuse proposals. Send
            // the others the commit index instead, and step down, so that they elect a leader among them.
            let term = group.node.raft.term;
            group.node.raft.bcast_append();
            group.node.raft.become_follower(term, raft::INVALID_ID);
        }
        if !group.is_commit_due && group.has_unsent_commit() {
            group.is_commit_due = true;
            self.unsent_commits.push(id);
        }
        self.touch(id);
        Ok(())
    }
}

pub(super) fn changes_membership(entry: &Entry) -> bool {
    entry.entry_type == EntryType::EntryConfChangeV2
}

fn install<R: Responder>(group: &mut Group<R>, snapshot: Snapshot, out: &mut Out<R::Answer>) -> Applied {
    let metadata = snapshot.get_metadata();
    let conf = sorted(metadata.get_conf_state().clone());
    let base = Base { index: metadata.index, term: metadata.term, conf: conf.clone() };
    let index = base.index;
    let term = base.term;
    group.node.mut_store().install(base, snapshot.data.clone());
    group.delivered = index;
    group.installing = Some(index);
    for (request, answer) in group.pending.jumped_over(index) {
        out.unknown::<R>(group.id, request, answer, "a snapshot covers the proposal's index");
    }
    Applied { group: group.id, index, term, request: 0, payload: Payload::Snapshot(conf, snapshot.data) }
}
