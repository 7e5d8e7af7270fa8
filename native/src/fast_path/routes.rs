//! The shards of a table and their nodes, as Python has read them off the shard map (`flotta_cluster/shard_map.py`).

use crate::hash::shard_index;
use crate::proto::{bytes_in, number_in};
use crate::schema::operation;
use std::collections::HashMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Route {
    /// The serialised beginning of each request to the shard: its id and epoch.
    pub head: Vec<u8>,
    /// The address of the leader. Empty: unknown, or its node is dead.
    pub leader: Arc<str>,
    /// The addresses of all replicas, dead nodes last.
    pub replicas: Vec<Arc<str>>,
    /// The modulus by which the shard's keys are found. While shards split or merge, others have another one.
    pub shard_count: u64,
    pub group: u64,
}

impl Route {
    pub fn shard_id(&self) -> &[u8] {
        bytes_in(&self.head, operation::SHARD_ID)
    }

    pub fn epoch(&self) -> u64 {
        number_in(&self.head, operation::EPOCH)
    }
}

/// The ready indexes by name: the id, and the serialised definition.
pub type Indexes = HashMap<String, (u64, Vec<u8>)>;

#[derive(Debug, Default)]
pub struct Table {
    /// Only the `tag` of a key is hashed.
    pub has_tags: bool,
    /// The table follows one of another cluster. Python sends its writes there, or refuses them.
    pub is_mirror: bool,
    /// The id of the table, if transactions across shards may write to it.
    pub writable_id: Option<String>,
    pub indexes: Indexes,
    /// Ready or not.
    pub has_unique_index: bool,
    pub routes: Vec<Arc<Route>>,
    /// The position in `routes` for each remainder of a key's hash. A position beyond the end: no route.
    pub places: Vec<u32>,
    /// Requests that the router has sent since the metrics were last read.
    pub requests: u64,
}

impl Table {
    pub fn route(&self, key: &[u8]) -> Option<&Arc<Route>> {
        let place = self.places[shard_index(key, self.has_tags, self.places.len() as u64)? as usize];
        self.routes.get(place as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routing_handles_negative_hashes() {
        let route = |count| Arc::new(Route { shard_count: count, ..Route::default() });
        let mut table =
            Table { routes: vec![route(10), route(11)], places: vec![0, 1, 9], ..Table::default() };
        // -735,052,737 modulo 3 is 0, 134,061 modulo 3 is 0, 128 modulo 3 is 2.
        assert_eq!(table.route(b"smoke-key10").map(|route| route.shard_count), Some(10));
        assert!(table.route(b"a").is_none());
        table.places.clear();
        assert!(table.route(b"a").is_none());
    }
}
