//! The host's copy of a shard's write gate (`flotta_storage/core/write_gate.py`), with the state it was computed in.

use crate::kv::index::CurrentEncoder;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The values that apply to writes to a shard.
pub struct Lane {
    pub group: u64,
    pub epoch: u64,
    /// These three define the shard's keys.
    pub shard_index: u64,
    pub shard_count: u64,
    pub has_tags: bool,
    /// The last applied entry when the lane was opened.
    pub applied: u64,
    /// No entry up to this one still holds a lock.
    pub unlocked: u64,
    pub revision_base: u64,
    pub group_ms: u64,
    /// Request ids that came by a merge, or from the time when the table was a mirror, name no later time than this.
    pub ids_until_ms: u64,
    /// The latest known index at which the shard had no record of a request id without a time.
    pub no_untimed_ids_at: Option<u64>,
    /// When the table stopped being a mirror. Python checks request ids with an earlier time.
    pub promoted_ms: u64,
    /// The newest version of `kv.txn` whose steps all replicas know.
    pub txn_version_max: u8,
    /// Whether Python would log any valid step of a two-phase commit as it is.
    pub takes_parts: bool,
    /// A unique index may refuse any put, so none is answered before it is applied.
    pub has_unique_index: bool,
    /// They refuse a put by its key and value alone.
    pub strict_indexes: Vec<Arc<CurrentEncoder>>,
    /// Python takes the writes that use these keys, and while there are any, the writes with a ticket.
    pub reserved_keys: BTreeSet<Vec<u8>>,
    /// The time of the cluster, and the clock stamp for entries, when the lane was opened.
    pub time_ms: u64,
    pub stamp_ms: u64,
    pub value_bytes_max: usize,
    /// Of the table; 0: none.
    pub default_ttl_ms: u64,
    pub opened_us: u64,
}

impl Lane {
    /// `kv.write@2` has the release level of `kv.txn@3`, which an add with a default TTL needs too.
    pub fn knows_retention(&self) -> bool {
        self.txn_version_max >= 3
    }
}

pub fn fits_indexes(strict_indexes: &[Arc<CurrentEncoder>], key: &[u8], value: &[u8]) -> bool {
    strict_indexes.iter().all(|index| index.fits(key, value))
}
