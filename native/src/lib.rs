//! The native half of Flotta: the Raft host, the gRPC server, and the links between processes.
//!
//! - `raft`: all replicas of a process, and their log.
//! - `rpc`: the gRPC server. `link`: connections between processes of a cluster.
//! - `plain`: requests that are served without Python. `kv`: the loops over all keys of a batch.
//! - `cross_shard`: simple transactions across shards.
//! - `io`: the thread of all sockets. The other modules are shared by those above.
//! - `py`: the Python binding.

pub mod chain;
pub mod fast_path;
pub mod hash;
pub mod io;
pub mod kv;
pub mod link;
pub mod locks;
pub mod metrics;
pub mod os;
pub mod peer;
pub mod proto;
pub mod raft;
pub mod rpc;
pub mod socket;
pub mod tls;

#[cfg(feature = "python")]
mod py;

/// Only this library uses this allocator. Python and RocksDB have their own.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
