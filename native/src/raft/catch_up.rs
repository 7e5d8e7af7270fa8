//! Flow control for replicas that are catching up, and what a leader knows about its followers.
//!
//! - A leader sends only a few messages at a time from its spill, since each is read from the disk in the host's
//!   thread.
//! - A follower drops appends that it cannot apply soon, so that they wait on the leader's disk and not in the
//!   follower's memory. To Raft they are lost messages. Heartbeats still pass, and make the leader retry.
//! - A follower that installs a snapshot says so in its responses. It uses the field `priority`, which the core reads
//!   only in vote requests, so older releases ignore it. Leaders of 0.10.0 also need `TAKES_BEATS` in `commit_term`.

use super::full_followers::DiskState;
use super::group::Group;
use super::options::Options;
use super::responder::Responder;
use raft::eraftpb::{Message, MessageType};
use raft::ProgressState;
use std::collections::BTreeMap;

const SPILL_INFLIGHT_MESSAGES_MAX: usize = 8;
const INSTALLING: i64 = 1;
const TAKES_BEATS: u64 = 1;

/// The last response of a follower.
#[derive(Clone, Copy, Default)]
pub struct Response {
    pub tick: u64,
    /// The tick of its first response in this term.
    pub first_tick: u64,
    installing: bool,
    pub disk: DiskState,
    is_paused: bool,
    /// The highest number of a beat that it has responded to.
    pub confirmed: u64,
}

/// A follower or learner, as its leader sees it.
#[cfg_attr(feature = "python", pyo3::pyclass(frozen, get_all, module = "flotta_native"))]
#[derive(Debug, Clone, Default)]
pub struct FollowerStatus {
    pub needs_after: u64,
    pub silent_ms: Option<u64>,
    pub installing: bool,
    pub is_full_but_needed: bool,
    pub is_paused: bool,
}

fn is_response(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse)
}

impl<R: Responder> Group<R> {
    /// Whether a message has entries that must wait at the leader. `outbox_bytes`: what the application has yet to
    /// poll. Because of that, only committed entries are dropped, so no commit is delayed.
    pub fn drops_append(&self, message: &Message, outbox_bytes: u64, options: &Options) -> bool {
        let is_append = message.get_msg_type() == MessageType::MsgAppend;
        if !is_append {
            return false;
        }
        let Some(last) = message.entries.last() else { return false };
        let limit = options.unapplied_bytes_max;
        (self.installing.is_some() && self.store().bytes() > limit)
            || (outbox_bytes > limit && last.index <= message.commit)
    }

    pub fn mark_responses(&self, messages: &mut [Message]) {
        for message in messages.iter_mut().filter(|message| is_response(message)) {
            message.commit_term = TAKES_BEATS;
            self.disk.mark(message);
            if self.installing.is_some() {
                message.priority = INSTALLING;
            }
        }
    }

    /// Call this before the core gets a message, since it may send entries at once. True: the message is from a
    /// paused follower, and for `step_paused` instead.
    pub fn note_response(&mut self, message: &Message, tick: u64, options: &Options) -> bool {
        if !self.is_leader() || !is_response(message) || message.term != self.node.raft.term {
            return false;
        }
        let store = self.store();
        let spilled = if store.spill.floor().is_some() { store.base.index } else { 0 };
        let Some(progress) = self.node.raft.mut_prs().get_mut(message.from) else { return false };
        let mut window = options.inflight_messages_max;
        if progress.matched < spilled {
            window = window.min(SPILL_INFLIGHT_MESSAGES_MAX);
        }
        if message.get_msg_type() == MessageType::MsgHeartbeatResponse && progress.ins.count() > window {
            // These messages may be lost, and the core would give up only one of them at each heartbeat.
            progress.become_probe();
        }
        progress.ins.set_cap(window);
        let first = Response { first_tick: tick, ..Response::default() };
        let response = self.responses.entry(message.from).or_insert(first);
        response.tick = tick;
        response.installing = message.priority == INSTALLING;
        response.disk = DiskState::of_response(message);
        response.is_paused = false;
        if response.disk != DiskState::Full || !self.can_pause(message, tick, options) {
            return false;
        }
        self.responses.entry(message.from).and_modify(|response| response.is_paused = true);
        true
    }

    pub fn has_responded_lately(&self, replica: u64, tick: u64, options: &Options) -> bool {
        let Some(last) = self.responses.get(&replica) else { return false };
        tick - last.tick < options.election_ticks as u64
    }

    pub fn followers(&self, tick: u64, options: &Options) -> BTreeMap<u64, FollowerStatus> {
        let others = self.node.raft.prs().iter().filter(|(replica, _)| **replica != self.replica);
        others
            .map(|(replica, progress)| {
                let response = self.responses.get(replica);
                let status = FollowerStatus {
                    needs_after: match progress.state {
                        ProgressState::Snapshot => progress.pending_snapshot,
                        ProgressState::Probe => progress.next_idx - 1,
                        ProgressState::Replicate => progress.matched,
                    },
                    silent_ms: response.map(|response| (tick - response.tick) * options.tick_ms),
                    installing: response.is_some_and(|response| response.installing),
                    is_full_but_needed: self.needs_full_voter(*replica, tick, options),
                    is_paused: response.is_some_and(|response| response.is_paused),
                };
                (*replica, status)
            })
            .collect()
    }
}
