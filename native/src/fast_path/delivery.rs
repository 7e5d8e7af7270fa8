//! The outcome of sending one request to a storage node.

use bytes::Bytes;
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    Replied(Bytes),
    /// The node may have received the request. The text says why there is no reply.
    Lost(Arc<str>),
    NotSent(Arc<str>),
}
