//! The Raft host: all replicas of a process, and the log that they share.
//!
//! - A request: `mailbox` → `runner` → `commands`, `proposals` or `reads` → `round` → `out`.
//! - What waits for the application: `outbox`, `delayed_entries` and `backlog`.
//! - What the I/O thread runs itself: `inline`.
//! - Answers that need no application: `responder`.
//! - The log: `log`, `segment`, `frame`, `record`, and `recover` at the start. `needed_segments` finds lost files.
//! - Read barriers for many groups at once: `direct_reads` and `node_beats`.
//! - How a follower learns of a commit: `commit_notices`.
//! - How a replica that is far behind gets its entries: `spill` and `catch_up`.
//! - Large entries on slow links: `blocked_heartbeats`. Followers without disk space: `full_followers`.

pub mod backlog;
pub mod blocked_heartbeats;
pub mod catch_up;
pub mod clock;
pub mod commands;
pub mod commit_notices;
pub mod delayed_entries;
pub mod direct_reads;
pub mod error;
pub mod failpoints;
pub mod files;
pub mod frame;
pub mod full_followers;
pub mod group;
pub mod guard;
pub mod host;
pub mod inline;
pub mod live_entries;
pub mod log;
pub mod mailbox;
pub mod needed_segments;
pub mod node_beats;
pub mod options;
pub mod out;
pub mod outbox;
pub mod pending;
pub mod proposals;
pub mod reads;
pub mod record;
pub mod recover;
pub mod responder;
pub mod round;
pub mod runner;
pub mod segment;
pub mod simdisk;
pub mod spill;
pub mod store;
pub mod sync_times;
pub mod unsafe_recovery;
pub mod wire;

/// The node of a replica: the upper half of its id.
pub fn node_of(replica: u64) -> u32 {
    (replica >> 32) as u32
}

/// The finaliser of splitmix64. In manual mode all random numbers come from it.
pub fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
