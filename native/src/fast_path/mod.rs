//! Plain requests: gets, puts, deletes and one-shard scans of the usual kind, which need little or no Python.
//!
//! At a gateway, `router` takes a call from its arrival to its answer, without Python:
//! - The request: `message` reads and writes protobuf, `request` reads calls with `context` (who asks) and `options`.
//! - Who may ask: `rights` and `rates`.
//! - The nodes: `routes` is the map of shards, `links` collects the requests for each node.
//! - The answer: `job` has a call with its requests, and `reply` turns the reply of a node into a response.
//! - Scans: `page` reads their requests and makes their responses.
//! - Transactions across shards: `router/commits.rs` sends the steps of their first attempt.
//! - `router_driver` connects the router with the gRPC server and the links. `counts` and `callers` are for metrics.
//!
//! At a storage node, `lanes` takes plain requests out of the frames of gateways. `puts` go into the log of their
//! shard without Python. `gets` get their read barriers without Python. Then Python reads the rows, and `get_run`
//! makes the replies.
//!
//! Invariant: the router answers a call only if each of its requests was done or found no such key. Any other call goes
//! to Python with the attempts so far. Python alone decides about a second attempt.

pub mod answers;
pub mod callers;
pub mod commit_attempt;
pub mod commit_request;
pub mod context;
pub mod counts;
pub mod get_run;
pub mod gets;
pub mod host;
pub mod job;
pub mod lanes;
pub mod links;
pub mod log_tail;
pub mod options;
pub mod page;
pub mod permissions;
pub mod puts;
pub mod rates;
pub mod recent_ids;
pub mod recent_locks;
pub mod reply;
pub mod request;
pub mod router;
pub mod routes;
pub mod ticket;
