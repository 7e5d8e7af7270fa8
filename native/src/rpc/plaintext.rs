//! The hosts that connect without TLS to a server that has it. An operator needs them before TLS is required.

use crate::locks::lock;
use crate::peer::Peer;
use std::collections::BTreeMap;
use std::sync::Mutex;

/// Further hosts are not recorded while this many are.
const HOSTS_MAX: usize = 64;

/// The number of open connections by host. A host without any stays until the next `take`.
#[derive(Debug, Default)]
pub struct PlaintextHosts(Mutex<BTreeMap<String, u64>>);

/// Counts as an open connection until it is dropped.
pub struct PlaintextConnection<'a> {
    hosts: &'a PlaintextHosts,
    host: String,
}

impl PlaintextHosts {
    pub fn open(&self, peer: &Peer) -> Option<PlaintextConnection<'_>> {
        let host = peer.host();
        let mut hosts = lock(&self.0);
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(host) {
            return None;
        }
        *hosts.entry(host.to_owned()).or_default() += 1;
        Some(PlaintextConnection { hosts: self, host: host.to_owned() })
    }

    /// The hosts that had an open connection at some time since the last call.
    pub fn take(&self) -> Vec<String> {
        let mut hosts = lock(&self.0);
        let seen = hosts.keys().cloned().collect();
        hosts.retain(|_, open| *open > 0);
        seen
    }
}

impl Drop for PlaintextConnection<'_> {
    fn drop(&mut self) {
        if let Some(open) = lock(&self.hosts.0).get_mut(&self.host) {
            *open -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(address: &str) -> Peer {
        Peer::tcp(address.parse().unwrap())
    }

    #[test]
    fn a_host_is_reported_while_it_is_connected_and_once_more() {
        let hosts = PlaintextHosts::default();
        let lasting = hosts.open(&peer("10.0.0.1:5"));
        drop(hosts.open(&peer("10.0.0.1:6")));
        drop(hosts.open(&peer("[::1]:5")));
        assert_eq!(hosts.take(), ["10.0.0.1", "[::1]"]);
        assert_eq!(hosts.take(), ["10.0.0.1"]);
        drop(lasting);
        assert_eq!(hosts.take(), ["10.0.0.1"]);
        assert!(hosts.take().is_empty());
    }

    #[test]
    fn the_number_of_hosts_is_bounded() {
        let hosts = PlaintextHosts::default();
        for number in 0..200 {
            drop(hosts.open(&peer(&format!("10.0.0.{number}:5"))));
        }
        assert_eq!(hosts.take().len(), HOSTS_MAX);
    }
}
