//! The options of a Raft host in tests and fuzz targets.

use flotta_native::raft::options::Options;

pub fn options(node: u32) -> Options {
    Options {
        node_num: node,
        seed: 42,
        tick_ms: 100,
        election_ticks: 10,
        heartbeat_ticks: 2,
        segment_bytes: 16 << 10,
        entry_bytes_max: 32 << 20,
        message_bytes_max: 1 << 20,
        inflight_messages_max: 256,
        uncommitted_bytes_max: 64 << 20,
        unapplied_bytes_max: 32 << 20,
        inbox_bytes_max: 256 << 20,
        poll_bytes_max: 512 << 10,
        snapshot_timeout_ticks: 600,
        apply_delay_ms: 0,
        in_step: false,
        background: false,
    }
}
