//! How followers learn of a commit.
//!
//! Every message with entries carries the leader's commit index, so a follower usually learns of a commit with the next
//! entries. If none follow within `apply_delay_ms`, the leader sends the index alone, in one message for all groups
//! (`node_beats`). With a delay of 0 the Raft core sends it at once. A follower that misses it gets it with the next
//! heartbeat.

use super::group::Group;
use super::host::Host;
use super::node_beats::{Beats, Claim};
use super::node_of;
use super::options::Options;
use super::out::Out;
use super::responder::Responder;
use raft::eraftpb::{Message, MessageType};
use std::time::{Duration, Instant};

impl<R: Responder> Group<R> {
    /// Send messages of the Raft core, and remember the commit index that they carry.
    pub fn send(&mut self, mut messages: Vec<Message>, options: &Options, out: &mut Out<R::Answer>) {
        self.mark_responses(&mut messages);
        if self.is_leader() {
            let appends = messages.iter().filter(|message| message.get_msg_type() == MessageType::MsgAppend);
            let sent = appends.map(|message| message.commit).max().unwrap_or(0);
            self.sent_commit = self.sent_commit.max(sent);
        }
        out.send(options.node_num, self.id, messages, options.message_bytes_max as usize);
    }

    /// Whether this replica leads, and its followers may not know the newest commit index.
    pub fn has_unsent_commit(&self) -> bool {
        self.is_leader() && self.node.raft.raft_log.committed > self.sent_commit
    }

    fn send_commit(&mut self, beats: &mut Beats) {
        self.is_commit_due = false;
        if !self.has_unsent_commit() {
            return;
        }
        let raft = &mut self.node.raft;
        let group = self.id;
        let term = raft.term;
        let commit = raft.raft_log.committed;
        self.sent_commit = commit;
        let mut others = Vec::new();
        for (&replica, progress) in raft.prs().iter().filter(|(replica, _)| **replica != self.replica) {
            // Above `matched`, a follower may have entries of another leader. Only an append checks that.
            if progress.matched >= commit && self.responses.contains_key(&replica) {
                beats.add(node_of(replica), Claim { group, replica, term, commit });
            } else {
                others.push(replica);
            }
        }
        others.into_iter().for_each(|replica| raft.send_append(replica));
    }
}

impl<R: Responder> Host<R> {
    /// When `send_commits_if_due` must be called.
    pub fn commits_due_at(&self) -> Option<Instant> {
        self.commits_due_at
    }

    /// After a round: commit indexes that it did not send begin to wait.
    pub fn delay_commits(&mut self, now: impl FnOnce() -> Instant) {
        if !self.unsent_commits.is_empty() {
            let delay = Duration::from_millis(self.options.apply_delay_ms);
            self.commits_due_at.get_or_insert_with(|| now() + delay);
        }
    }

    pub fn send_commits_if_due(&mut self, now: Instant) {
        if self.commits_due_at.is_none_or(|at| now < at) {
            return;
        }
        self.commits_due_at = None;
        let mut beats = Beats::default();
        for id in std::mem::take(&mut self.unsent_commits) {
            let Some(group) = self.groups.get_mut(&id) else { continue };
            group.send_commit(&mut beats);
            if !group.node.raft.msgs.is_empty() {
                self.touch(id);
            }
        }
        self.send_beats(MessageType::MsgHeartbeat, 0, beats);
    }
}
