//! The fast path of transactions across shards whose parts are all simple transactions (`kv::txn`). It covers only
//! steps that succeed. Python defines the protocol, and handles every other case.
//!
//! `messages` reads the messages of the two-phase commit, and `entries` applies its log entries.

pub mod entries;
pub mod messages;
