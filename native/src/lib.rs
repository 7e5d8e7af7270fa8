//! The native half of Flotta: the Raft host, the gRPC server, and the links between processes.
//!
//! A module imports only from those in earlier lines of this list. `tests/suite/layers.rs` enforces that.
//!
//! 1. `hash`, `limits`, `locks`, `memory`, `metrics`, `optional_certificate`, `os`, `peer`, `proto`, `ranges`, `schema`, `socket`: basics.
//! 2. `appender`, `io`, `messages`, `tls`, `watchdog`: appends to files, the I/O thread, typed protobuf messages, TLS
//!    configuration, detection of a blocked event loop.
//! 3. `admission`, `chain`: admission control at a gateway, certificate chain checks.
//! 4. `raft`: all replicas of a process, and their log. Entries are opaque to it.
//! 5. `kv`: the formats of entries and rows, and the loops over a batch of them.
//! 6. `fast_path`: the decisions for requests that bypass Python. It does no I/O.
//! 7. `link`: connections between the processes of a cluster.
//! 8. `rpc`: the gRPC server.
//! 9. `py`: the Python binding.

pub mod admission;
pub mod appender;
pub mod chain;
pub mod fast_path;
pub mod hash;
pub mod io;
pub mod kv;
pub mod link;
pub mod locks;
pub mod memory;
pub mod messages;
pub mod metrics;
mod optional_certificate;
pub mod os;
pub mod peer;
pub mod proto;
pub mod raft;
pub mod ranges;
pub mod rpc;
pub mod socket;
pub mod tls;
pub mod watchdog;

/// Limits that Python defines and explains. `scripts/generate/native_limits.py` selects them.
pub mod limits {
    include!(concat!(env!("OUT_DIR"), "/limits.rs"));
}

/// Field numbers, codes and commands. `scripts/generate/native_schema.py` selects them.
pub mod schema {
    include!(concat!(env!("OUT_DIR"), "/schema.rs"));
}

#[cfg(feature = "python")]
mod py;

/// Only this library uses this allocator. Python and RocksDB have their own.
#[global_allocator]
static ALLOCATOR: memory::Allocator = memory::Allocator;
