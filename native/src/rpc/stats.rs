//! The counters of a server, and its notices for the log: at most one for each kind of attack or fault.

use crate::locks::lock;
use crate::metrics::Count;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Counters since the start of the server.
#[derive(Debug, Default)]
pub struct Counters {
    pub accepted_connections: Count,
    pub failed_handshakes: Count,
    pub calls: Count,
    pub resets: Count,
    pub deadlines_exceeded: Count,
    /// Connections that ended for too many resets.
    pub reset_floods: Count,
    /// Connections that ended for too many frames without data, or for a flood that the HTTP/2 library has noticed.
    pub frame_floods: Count,
    pub stalled_requests: Count,
    /// Calls that ended for an unread reply, and connections whose peers read nothing.
    pub stalled_replies: Count,
    pub keepalive_timeouts: Count,
    pub bytes_in: Count,
    pub bytes_out: Count,
    pub messages_in: Count,
    pub messages_out: Count,
    pub packed_messages_in: Count,
    pub packed_messages_out: Count,
}

/// A line for the log: how often something has happened since the last line, and the address of the first client. The
/// kind `accept_failed` has the first error instead of an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub kind: &'static str,
    pub address: String,
    pub count: u64,
}

/// One notice for each kind. A flood only raises its count.
#[derive(Debug, Default)]
pub struct Notices(Mutex<BTreeMap<&'static str, (String, u64)>>);

impl Notices {
    pub fn note(&self, kind: &'static str, address: &str) {
        let mut notices = lock(&self.0);
        let (last, count) = notices.entry(kind).or_default();
        *count += 1;
        // The address of the first client stays, which costs nothing under a flood.
        if *count == 1 {
            address.clone_into(last);
        }
    }

    pub fn take(&self) -> Vec<Notice> {
        let notices = std::mem::take(&mut *lock(&self.0));
        notices.into_iter().map(|(kind, (address, count))| Notice { kind, address, count }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_kind_is_one_notice() {
        let notices = Notices::default();
        for _ in 0..1_000 {
            notices.note("resets", "ipv4:10.0.0.1:5");
        }
        notices.note("calls", "ipv4:10.0.0.2:5");
        let taken = notices.take();
        assert_eq!(taken.len(), 2);
        assert_eq!(taken[1], Notice { kind: "resets", address: "ipv4:10.0.0.1:5".to_owned(), count: 1_000 });
        assert_eq!(notices.take(), vec![]);
    }
}
