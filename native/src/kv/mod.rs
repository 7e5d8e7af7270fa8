//! The formats of log entries and rows, and the per-key loops of large batches.
//!
//! - Writes: `writes` applies a run of them. `entry` reads their log entries, `rows` changes users' rows, `ids` and
//!   `timed_ids` answer retries, and `stored` has the formats of the stored rows.
//! - Other entries: `effects` computes what an entry may change, `calls` has the rows of calls, and `txn` runs simple
//!   transactions. `take` reads plain takes, and `txn_runs` applies a run of both.
//! - Two-phase commit: `commit_messages` parses its steps, `commit_entries` applies one, and `commit_runs` several.
//! - Both kinds of runs keep their rows in `run_rows`.
//! - Scans: `scan` makes the messages of clients, and `armada` those of Armada's clients. `block_counts` remembers
//!   the numbers of keys in ranges.
//! - Secondary indexes: `index` computes the positions of rows, and `index_compares` rechecks the queries of a decide.
//! - Watches: `changes` makes the messages that report changes to clients.

pub mod armada;
pub mod block_counts;
pub mod calls;
pub mod changes;
pub mod commit_entries;
pub mod commit_messages;
pub mod commit_runs;
pub mod effects;
pub mod entry;
pub mod ids;
pub mod index;
pub mod index_compares;
pub mod rows;
pub mod run_rows;
pub mod scan;
pub mod stored;
pub mod take;
pub mod timed_ids;
pub mod txn;
pub mod txn_runs;
pub mod writes;
