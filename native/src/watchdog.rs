//! Detects that the event loop of a service is blocked, and whether a disk is the cause.
//!
//! RocksDB reads and writes with the GIL held, so no Python thread can run while such a call hangs. The loop therefore
//! sends heartbeats to a native thread. While they are missing, the Raft host leads no group, and the gRPC server
//! answers health checks with the cause.
//!
//! Time is counted in checks, so a pause of the whole process is no blockage.

use crate::locks::lock;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io, thread};

const CHECK_MS: u64 = 500;
/// Checks without a heartbeat after which the loop counts as blocked, if a thread hangs in I/O.
const DISK_CHECKS: u32 = 6;
/// The same for any other cause. Overload can delay the loop for seconds.
const UNKNOWN_CHECKS: u32 = 20;
/// A wait that so many checks in a row see has hung. A busy disk ends its waits sooner.
const HUNG_WAIT_CHECKS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Disk,
    Unknown,
}

impl Cause {
    /// As in `health_call.py`.
    pub fn code(self) -> &'static str {
        match self {
            Cause::Disk => "disk",
            Cause::Unknown => "unknown",
        }
    }
}

/// One uninterruptible wait of a thread. The count of its context switches changes when the wait ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Wait {
    thread: u64,
    switches: u64,
}

/// The checks since the last heartbeat. Pure.
#[derive(Default)]
struct Silence {
    checks: u32,
    /// How many checks in a row have seen each wait.
    waits: BTreeMap<Wait, u32>,
    has_hung_wait: bool,
}

impl Silence {
    fn check(&mut self, waits: Vec<Wait>) {
        self.checks += 1;
        self.waits = waits.into_iter().map(|wait| (wait, self.waits.get(&wait).unwrap_or(&0) + 1)).collect();
        self.has_hung_wait |= self.waits.values().any(|checks| *checks >= HUNG_WAIT_CHECKS);
    }

    fn cause(&self) -> Option<Cause> {
        if self.has_hung_wait && self.checks >= DISK_CHECKS {
            return Some(Cause::Disk);
        }
        (self.checks >= UNKNOWN_CHECKS).then_some(Cause::Unknown)
    }
}

/// None while no watchdog runs.
static SILENCE: Mutex<Option<Silence>> = Mutex::new(None);
/// Whether `SILENCE` has a cause. Callers on hot paths read only this.
static IS_BLOCKED: AtomicBool = AtomicBool::new(false);

/// Why the event loop is blocked. None if it runs, or is not watched.
pub fn blockage() -> Option<Cause> {
    if !IS_BLOCKED.load(Relaxed) {
        return None;
    }
    lock(&SILENCE).as_ref()?.cause()
}

/// A process has at most one. Its thread ends after `stop`.
pub struct Watchdog {
    is_stopped: Arc<AtomicBool>,
}

impl Watchdog {
    pub fn start() -> io::Result<Watchdog> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let watchdog = Watchdog { is_stopped: is_stopped.clone() };
        thread::Builder::new().name("flotta-watchdog".to_owned()).spawn(move || {
            while !is_stopped.load(Relaxed) {
                check();
                thread::sleep(Duration::from_millis(CHECK_MS));
            }
        })?;
        watchdog.heartbeat();
        Ok(watchdog)
    }

    /// Returns the cause of the blockage that this ends.
    pub fn heartbeat(&self) -> Option<Cause> {
        let mut silence = lock(&SILENCE);
        IS_BLOCKED.store(false, Relaxed);
        silence.replace(Silence::default())?.cause()
    }

    pub fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        let mut silence = lock(&SILENCE);
        IS_BLOCKED.store(false, Relaxed);
        *silence = None;
    }
}

fn check() {
    let is_late = lock(&SILENCE).as_ref().is_some_and(|silence| silence.checks >= 2);
    let waits = if is_late { uninterruptible_waits() } else { Vec::new() };
    if let Some(silence) = lock(&SILENCE).as_mut() {
        silence.check(waits);
        IS_BLOCKED.store(silence.cause().is_some(), Relaxed);
    }
}

/// Those of all threads, since the loop may wait for another one: for the GIL, a lock, or a flush of RocksDB. Empty on
/// a system without `/proc`.
fn uninterruptible_waits() -> Vec<Wait> {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    threads.filter_map(|thread| wait_in(&fs::read_to_string(thread.path().join("status")).ok()?)).collect()
}

/// `status`: the file of proc_pid_status(5). State D is "disk sleep".
fn wait_in(status: &str) -> Option<Wait> {
    let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    field("State:").filter(|state| state.starts_with('D'))?;
    let thread = field("Pid:")?.parse().ok()?;
    let switches = field("voluntary_ctxt_switches:")?.parse().ok()?;
    Some(Wait { thread, switches })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first check that finds a cause, and that cause.
    fn first_cause(waits_at: impl Fn(u64) -> Vec<Wait>) -> Option<(u64, Cause)> {
        let mut silence = Silence::default();
        (1..100).find_map(|check| {
            silence.check(waits_at(check));
            Some((check, silence.cause()?))
        })
    }

    #[test]
    fn one_long_wait_blames_the_disk() {
        assert_eq!(first_cause(|_| vec![Wait { thread: 7, switches: 1 }]), Some((6, Cause::Disk)));
    }

    #[test]
    fn short_waits_do_not_blame_the_disk() {
        let busy = |check| vec![Wait { thread: 7, switches: check }];
        assert_eq!(first_cause(busy), Some((20, Cause::Unknown)));
        assert_eq!(first_cause(|_| Vec::new()), Some((20, Cause::Unknown)));
    }

    #[test]
    fn only_disk_sleep_is_a_wait() {
        let status = |state| {
            format!("State:\t{state}\nPid:\t7\nPPid:\t1\nvoluntary_ctxt_switches:\t9\nnonvoluntary_ctxt_switches:\t2\n")
        };
        assert_eq!(wait_in(&status("D (disk sleep)")), Some(Wait { thread: 7, switches: 9 }));
        assert_eq!(wait_in(&status("S (sleeping)")), None);
    }
}
