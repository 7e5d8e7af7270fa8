//! One end of a link: the state that its task and other threads share.
//!
//! The phase only moves forward. Data and Raft frames are queued only in the phase `Up`, under the lock of the link, so
//! none is queued after the end was reported.

use super::queue::{Body, Queue};
use super::wire::Kind;
use crate::locks::lock;
use crate::peer::Peer;
use bytes::Bytes;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Waker};

/// Counted for a received frame besides its bytes, because empty frames also take up memory.
const EVENT_BYTES: usize = 64;

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// An outgoing link that is not accepted yet, or an incoming one without a HELLO.
    #[default]
    New,
    /// An incoming link whose HELLO has no answer yet.
    HelloReceived,
    Up,
    /// Queued frames are still written, for `keepalive_timeout` at most, unless the peer has yet to accept the link.
    Closing,
    Down,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    #[default]
    Data,
    /// An outgoing link for the Raft frames of this process to a node.
    RaftTo(u32),
    /// An incoming link for the Raft frames of a node to this process.
    RaftFrom(u32),
}

impl Role {
    fn begins_in(self) -> Phase {
        match self {
            Role::Data => Phase::New,
            Role::RaftTo(_) => Phase::Up,
            Role::RaftFrom(_) => Phase::HelloReceived,
        }
    }
}

#[derive(Default)]
pub struct State {
    pub phase: Phase,
    pub role: Role,
    pub queue: Queue,
    /// Why this side has closed the link.
    pub reason: String,
    /// A BYE is still to be sent. A refused link needs none.
    pub bye_due: bool,
    /// The link ends at once, and its queued frames are dropped.
    pub abort: bool,
    /// A frame did not fit, and the task has not written down to half of the limit since. It reads nothing meanwhile: a
    /// peer that sends requests and never reads the answers would fill the memory.
    pub full: bool,
    /// The socket for other threads (`direct`). None: only the task writes, as with TLS.
    pub socket: Option<socket2::Socket>,
    waker: Option<Waker>,
}

#[derive(Default)]
pub struct Link {
    pub number: u64,
    pub peer: Peer,
    state: Mutex<State>,
    unread_bytes: AtomicUsize,
    /// The task reads nothing, because the application has too many frames to poll.
    paused: AtomicBool,
}

impl Link {
    pub fn new(number: u64, peer: Peer) -> Link {
        Link { number, peer, ..Link::default() }
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub fn wake(&self) {
        let waker = self.lock().waker.clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Queue a data frame. False: the link is not up, or is full.
    pub fn send<'a>(&self, body: impl Into<Body<'a>>, unsent_bytes_max: usize) -> bool {
        let mut state = self.lock();
        if state.phase != Phase::Up {
            return false;
        }
        let taken = state.queue.put_data(body, unsent_bytes_max);
        state.full |= !taken;
        taken
    }

    /// False: the link has another role, or is in the wrong phase.
    pub fn take_role(&self, role: Role) -> bool {
        let mut state = self.lock();
        if state.phase != role.begins_in() || (state.role != Role::Data && state.role != role) {
            return false;
        }
        state.role = role;
        true
    }

    /// Returns how many frames were lost: these if the link is not up, or older ones that were pushed out.
    pub fn send_raft(&self, frames: Vec<Bytes>, unsent_bytes_max: usize) -> u64 {
        let mut state = self.lock();
        if state.phase != Phase::Up {
            return frames.len() as u64;
        }
        frames.into_iter().map(|frame| state.queue.put_raft(frame, unsent_bytes_max)).sum()
    }

    /// Move to another phase. False: the link is being closed, which no frame of the peer changes.
    pub fn enter(&self, phase: Phase) -> bool {
        let mut state = self.lock();
        if state.phase >= Phase::Closing {
            return false;
        }
        state.phase = phase;
        true
    }

    /// Accept an incoming link. False: no HELLO waits for an answer.
    pub fn accept(&self, greeting: &[u8]) -> bool {
        let mut state = self.lock();
        if state.phase != Phase::HelloReceived {
            return false;
        }
        state.queue.put_control(Kind::Accept, greeting);
        state.phase = Phase::Up;
        true
    }

    pub fn refuse(&self, reason: &str) -> bool {
        let mut state = self.lock();
        if state.phase != Phase::HelloReceived {
            return false;
        }
        state.queue.put_control(Kind::Refuse, reason.as_bytes());
        state.reason = format!("refused: {reason}");
        state.phase = Phase::Closing;
        true
    }

    /// False: the link is being closed already, and keeps its first reason.
    pub fn close(&self, reason: &str) -> bool {
        let mut state = self.lock();
        if state.phase >= Phase::Closing {
            return false;
        }
        state.bye_due = true;
        state.reason = reason.to_owned();
        state.phase = Phase::Closing;
        true
    }

    pub fn abort(&self, reason: &str) {
        self.close(reason);
        self.lock().abort = true;
    }

    pub fn unsent_bytes(&self) -> usize {
        self.lock().queue.unsent_bytes()
    }

    /// Count a frame that the application has to poll.
    pub fn note_unread(&self, frame_bytes: usize) {
        self.unread_bytes.fetch_add(frame_bytes + EVENT_BYTES, Ordering::SeqCst);
    }

    /// Count a frame that the application has polled. True: the task may read again, and has to be woken.
    pub fn note_polled(&self, frame_bytes: usize, unread_bytes_max: usize) -> bool {
        let before = self.unread_bytes.fetch_sub(frame_bytes + EVENT_BYTES, Ordering::SeqCst);
        let now = before - frame_bytes - EVENT_BYTES;
        now <= unread_bytes_max / 2 && self.paused.swap(false, Ordering::SeqCst)
    }

    /// Whether the task has to pause. It is woken when it may read again.
    pub fn pause_if_unread(&self, unread_bytes_max: usize) -> bool {
        if self.unread_bytes.load(Ordering::SeqCst) <= unread_bytes_max {
            return self.paused.load(Ordering::SeqCst);
        }
        self.paused.store(true, Ordering::SeqCst);
        // The application may have polled between the two lines. Nothing would wake the task then.
        if self.unread_bytes.load(Ordering::SeqCst) <= unread_bytes_max / 2 {
            self.paused.store(false, Ordering::SeqCst);
        }
        self.paused.load(Ordering::SeqCst)
    }
}

impl State {
    pub fn watch(&mut self, cx: &Context<'_>) {
        if !self.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            self.waker = Some(cx.waker().clone());
        }
    }

    /// Drop everything that is queued. Returns the role of the link.
    pub fn finish(&mut self) -> Role {
        self.phase = Phase::Down;
        self.queue = Queue::default();
        self.socket = None;
        self.waker = None;
        self.role
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reader_pauses_the_task_until_half_is_read() {
        let link = Link::new(1, Peer::default());
        for _ in 0..3 {
            link.note_unread(1000);
        }
        assert!(!link.pause_if_unread(4000));
        link.note_unread(1000);
        assert!(link.pause_if_unread(4000));
        assert!(!link.note_polled(1000, 4000));
        assert!(link.pause_if_unread(4000), "a little is not enough to go on");
        assert!(!link.note_polled(1000, 4000));
        assert!(link.note_polled(1000, 4000));
        assert!(!link.pause_if_unread(4000));
        assert!(!link.note_polled(1000, 4000), "it knows");
    }

    #[test]
    fn only_open_links_take_frames_and_first_close_wins() {
        let link = Link::new(1, Peer::default());
        assert!(!link.send(b"x", 100));
        assert!(!link.accept(b""), "it was not requested");
        link.lock().phase = Phase::HelloReceived;
        assert!(link.accept(b"") && !link.refuse("late"));
        assert!(link.send(b"x", 100));
        assert!(link.close("first") && !link.close("second"));
        assert!(!link.send(b"x", 100));
        assert_eq!(link.lock().reason, "first");
        assert!(link.unsent_bytes() > 0, "what was taken is still to be written");
    }
}
