//! The fast path of transactions across shards that consist of simple transactions (`kv::txn`). Python defines the
//! protocol, and handles every unusual case.
//!
//! - At a gateway, `request` divides a request into parts, and `attempt` decides the steps of their two-phase commit.
//! - At a storage node, `messages` reads these steps, and `entries` applies them.

pub mod attempt;
pub mod entries;
pub mod messages;
pub mod request;
