//! Durations of the syncs of the log's frames. Only the log's thread writes them. Any thread can read them, even while
//! a sync hangs.
//!
//! A sync is under way during all of its flush, because a frozen file system blocks the write before it.

use crate::metrics::Times;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

#[derive(Debug)]
pub struct SyncTimes {
    pub ended: Times,
    origin: Instant,
    /// The beginning of the present sync, in nanoseconds after `origin`; 0: there is none.
    began_ns: AtomicU64,
}

impl SyncTimes {
    /// A flush begins. After a failed one the host ends.
    pub fn begin(&self) {
        self.began_ns.store(self.now_ns(), Relaxed);
    }

    pub fn end(&self) {
        self.began_ns.store(0, Relaxed);
    }

    /// How long the present sync has taken so far; 0: there is none.
    pub fn under_way_ns(&self) -> u64 {
        match self.began_ns.load(Relaxed) {
            0 => 0,
            began_ns => self.now_ns().saturating_sub(began_ns),
        }
    }

    fn now_ns(&self) -> u64 {
        self.origin.elapsed().as_nanos() as u64 + 1
    }
}

impl Default for SyncTimes {
    fn default() -> Self {
        SyncTimes { ended: Times::default(), origin: Instant::now(), began_ns: AtomicU64::new(0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread::sleep;
    use std::time::Duration;

    #[test]
    fn sync_is_visible_while_running() {
        let times = SyncTimes::default();
        assert_eq!(times.under_way_ns(), 0);
        times.begin();
        sleep(Duration::from_millis(6));
        assert!(times.under_way_ns() >= 6_000_000);
        times.end();
        assert_eq!(times.under_way_ns(), 0);
    }
}
