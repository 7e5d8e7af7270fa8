//! The fast path: gets, writes, scans and transactions, served with little or no Python. Python handles
//! refusals, waits and retries, with these modules' checks and replies (`py::checks`).
//! The I/O is in `rpc::router_driver` and `link::lanes`.
//!
//! At a gateway, `router` handles a call from its arrival to its response:
//! - `request` parses it, with `context`, `options`, `txn_checks` and `fields`. `scan_call` does that for scans,
//!   with `scan_request`. A `page` and its `page_token` also serve Python's scanner; `routed_page` is the router's.
//! - `permissions`, `quota` and `rates` admit it. `counts` and `callers` record its metrics.
//! - `routes` finds its shards, and `links` batches the requests for each node.
//! - `job` tracks the `delivery` of each, and `reply` turns their replies into the response.
//! - For a transaction across shards, `commit_request` selects it, `commit_parts` divides it, and `commit_attempt`
//!   runs two-phase commit. Python's attempts use the last two as well.
//!
//! At a storage node, `lanes` takes `gets`, and `puts` that fit their shard's `lane`, out of the gateways' frames.
//! `host` passes them to Raft:
//! - `log_tail` decides, with `recent_ids`, `untimed_ids` and `recent_locks`, whether a put's result is certain. If so,
//!   `answers` prepares the reply. The same goes for `put_txns`.
//! - STRONG gets and scans wait for their read barriers.
//!
//! `py::direct_reads` then answers them, and reads with a weaker `demand`. `get_run` sorts a frame's reads and encodes
//! the replies to gets. `node_scan` parses scans, and `py::scan_reader` reads them.
//!
//! Invariant: the router answers a call only if each of its requests succeeded or found no such key. Any other call
//! goes to Python with the attempts so far. Only Python decides to retry.

pub mod answers;
pub mod callers;
pub mod commit_attempt;
pub mod commit_parts;
pub mod commit_request;
pub mod context;
pub mod counts;
pub mod delivery;
pub mod demand;
pub mod fields;
pub mod get_run;
pub mod gets;
pub mod host;
pub mod job;
pub mod lane;
pub mod lanes;
pub mod links;
pub mod log_tail;
pub mod node_scan;
pub mod options;
pub mod overdue;
pub mod page;
pub mod page_token;
pub mod permissions;
pub mod put_txns;
pub mod puts;
pub mod quota;
pub mod rates;
pub mod recent_ids;
pub mod recent_locks;
pub mod refusal;
pub mod reply;
pub mod request;
pub mod routed_page;
pub mod router;
pub mod routes;
pub mod scan_call;
pub mod scan_request;
pub mod step_checks;
pub mod ticket;
pub mod txn_checks;
pub mod untimed_ids;
