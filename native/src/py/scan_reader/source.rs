//! The modes of a `ScanReader`, and how each sets up the shards.

use super::{Shard, SpecialKeys, FIRST_VALID, POSITIONS_END};
use crate::fast_path::node_scan::NodeScan;
use crate::kv::scan::{after_prefix, Form};
use crate::kv::stored::DATA;
use crate::py::block_counter::BlockCounter;
use crate::py::index::IndexEncoder;
use crate::py::row_streams::{Ranges, Rows};
use crate::py::shard_view::ShardView;
use pyo3::prelude::*;
use pyo3::types::PyIterator;

/// Where a reader gets its keys, and whether it reads their rows. Each `Vec` has an item for each shard.
pub enum Source<'py> {
    /// Streams of rows that the reader opens in live views, for a scan without heads.
    LiveRows,
    Rows(Vec<Bound<'py, PyIterator>>),
    /// The special keys say all that the rows would.
    Keys(Vec<Bound<'py, PyIterator>>, Vec<SpecialKeys>),
    /// Like `Keys`, for a count that asks its chunk for streams only where the replica remembers no block.
    Blocks {
        special_keys: Vec<SpecialKeys>,
        ranges: Ranges<'py>,
        block_keys: usize,
    },
}

impl<'py> Source<'py> {
    /// Whether it can answer the request.
    pub(super) fn fits(&self, scan: &NodeScan) -> bool {
        let shards = scan.shards.len();
        match self {
            Source::LiveRows => scan.head_count == 0,
            Source::Rows(streams) => streams.len() == shards,
            Source::Keys(streams, special_keys) => {
                streams.len() == shards && special_keys.len() == shards && !scan.form.has_rows()
            }
            Source::Blocks { special_keys, .. } => {
                special_keys.len() == shards && scan.form == Form::Count && scan.totals.is_none()
            }
        }
    }

    pub(super) fn open(
        self,
        scan: &NodeScan,
        views: &[ShardView<'py>],
        encoder: Option<&IndexEncoder>,
    ) -> PyResult<Vec<Shard>> {
        let mut shards = Vec::with_capacity(views.len());
        match self {
            Source::LiveRows => {
                let (low, high) = stored_bounds(scan, encoder);
                for view in views {
                    let rows = Rows::new(view.stream(&low, &high, scan.reverse)?);
                    shards.push(Shard::new(view, rows, SpecialKeys::default())?);
                }
            }
            Source::Rows(streams) => {
                for (view, stream) in views.iter().zip(streams) {
                    shards.push(Shard::new(view, Rows::new(stream), SpecialKeys::default())?);
                }
            }
            Source::Keys(streams, special_keys) => {
                for ((view, stream), special) in views.iter().zip(streams).zip(special_keys) {
                    shards.push(Shard::new(view, Rows::new(stream), special)?);
                }
            }
            Source::Blocks { special_keys, ranges, block_keys } => {
                for (view, special) in views.iter().zip(special_keys) {
                    let mut shard = Shard::new(view, Rows::Empty, special)?;
                    shard.unlocated = shard.special.sorted(shard.owned);
                    shard.counter = Some(Box::new(BlockCounter::new(view, &ranges, block_keys)?));
                    shards.push(shard);
                }
            }
        }
        Ok(shards)
    }
}

/// The range of stored keys that a scan without heads reads.
fn stored_bounds(scan: &NodeScan, encoder: Option<&IndexEncoder>) -> (Vec<u8>, Vec<u8>) {
    let prefix = encoder.map_or(DATA, IndexEncoder::prefix);
    let start = if scan.start.is_empty() && encoder.is_some() { FIRST_VALID } else { &scan.start };
    let end = if scan.end.is_empty() && encoder.is_some() { POSITIONS_END } else { &scan.end };
    let high = if end.is_empty() { after_prefix(prefix) } else { [prefix, end].concat() };
    ([prefix, start].concat(), high)
}
