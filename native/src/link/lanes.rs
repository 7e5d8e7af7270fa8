//! Connects a storage node's links to its Raft host, through the lanes of the fast path.

use super::hub::FrameTaker;
use crate::fast_path::host::Mailbox;
use crate::fast_path::lanes::Lanes;
use crate::locks::lock;
use bytes::Bytes;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Instant;

pub struct HostLanes {
    lanes: Mutex<Lanes>,
    host: OnceLock<Arc<Mailbox>>,
    began: Instant,
}

impl HostLanes {
    pub fn new(lanes: Lanes) -> HostLanes {
        HostLanes { lanes: Mutex::new(lanes), host: OnceLock::new(), began: Instant::now() }
    }

    pub fn lock(&self) -> MutexGuard<'_, Lanes> {
        lock(&self.lanes)
    }

    pub fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }

    /// False: the host is set already.
    pub fn propose_to(&self, host: Arc<Mailbox>) -> bool {
        self.host.set(host).is_ok()
    }
}

impl FrameTaker for HostLanes {
    fn frame(&self, link: u64, body: Bytes) -> Bytes {
        let Some(host) = self.host.get() else { return body };
        let sorted = self.lock().sort(link, body, self.now_us());
        // The process exits with its host, so no answer is needed.
        let rest = sorted.rest.clone();
        let _ = sorted.send(|command| host.run_or_send(command));
        rest
    }

    fn down(&self, link: u64, _reason: &str) {
        self.lock().links.remove(&link);
    }
}
