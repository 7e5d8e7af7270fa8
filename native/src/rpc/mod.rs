//! A gRPC server on HTTP/2. Python is woken once for all that arrives in one turn of the I/O thread.
//!
//! - A connection: `listener` accepts it, `connection` drives it. `wire`, `frames` and `authority` are between it and
//!   h2.
//! - A call: `calls` has all of them, `call` is one, `reader` and `writer` are its two directions.
//! - Many requests on one stream: `pipeline`, `piped` and `gathering`.
//! - Dispatch to Python: `unary`, `inbox`, `fair`.
//! - Limits: `limits`, `share`. Scans and queries also wait for `admission`.
//!
//! Invariants: Python answers each call that it was given, or is notified that the call has ended. `limits` bounds the
//! memory that clients can occupy. A call ends after `stall_ms` if its client leaves a message unfinished or a reply
//! unread. An unread stream ends so early only if other clients need the space.

pub mod authority;
pub mod body;
pub mod call;
pub mod calls;
pub mod codec;
pub mod connection;
pub mod deframer;
pub mod fair;
pub mod frames;
pub mod gathering;
pub mod headers;
pub mod inbox;
pub mod limits;
pub mod listener;
pub mod piped;
pub mod pipeline;
pub mod plaintext;
pub mod reader;
pub mod router_driver;
pub mod server;
pub mod share;
pub mod stats;
pub mod status;
pub mod unary;
pub mod wire;
pub mod writer;
