//! The formats of log entries and rows, and the per-key loops of large batches.
//!
//! - Log entries: `apply` is the applier. `entry` has the format of entries, `stored` those of rows, and `ids` the times
//!   in request ids. `effects` computes what an entry may change.
//! - Requests that are proposed without Python: `txn` encodes transactions.
//! - Scans: `scan` makes the messages of clients, and `armada` those of Armada's clients. `block_counts` remembers
//!   the numbers of keys in ranges.
//! - Secondary indexes: `index` computes the positions of rows and their totals, and `index_compares` the digest of a
//!   query.
//! - Watches: `changes` makes the messages that report changes to clients.

pub mod apply;
pub mod armada;
pub mod block_counts;
pub mod changes;
pub mod effects;
pub mod entry;
pub mod ids;
pub mod index;
pub mod index_compares;
pub mod scan;
pub mod stored;
pub mod txn;
