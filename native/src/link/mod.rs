//! Links: framed, multiplexed connections between the processes of a cluster.
//!
//! - Frames: `wire` defines them, `queue` holds those that wait to be written, `pipe` has the buffers of the socket.
//! - A link: `endpoint` is shared between threads, `connection` is its task on the I/O thread, `direct` writes from
//!   other threads, `dial` makes connections, `lookup` resolves names,
//!   `liveness` has the state of the keepalive.
//! - All links of a process: `hub` has their events, and `raft` and `lanes` connect them to the Raft host.
//!
//! The end of a link is reported at once, and is final. The user of the link decides whether to make a new one.

pub mod connection;
pub mod dial;
pub mod direct;
pub mod endpoint;
pub mod hub;
pub mod lanes;
mod liveness;
mod lookup;
pub mod options;
pub mod pipe;
pub mod queue;
pub mod raft;
pub mod wire;

pub use dial::serve;
