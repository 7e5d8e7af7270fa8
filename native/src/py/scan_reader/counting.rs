//! The first phase of a count: each shard counts by block, and corrects the result by its expired and locked keys.

use super::{ScanReader, State, Step};
use crate::kv::block_counts::Span;
use crate::kv::stored::data_key;
use crate::py::owned_keys::user_key_of;
use crate::py::row_streams::Rows;
use crate::py::shard_view::ShardView;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// Reading a block of keys takes about as long as looking up this many rows, or copying this many bytes of them.
const BLOCK_ROWS: usize = 16;
const BLOCK_BYTES: usize = 64 << 10;

impl ScanReader {
    /// Runs the shards' counters one after the other, until one leaves a rest to be read key by key.
    pub(super) fn count_blocks(
        &mut self,
        chunk: &Bound<'_, PyAny>,
        views: &[ShardView<'_>],
        step: &mut Step,
    ) -> PyResult<()> {
        let py = chunk.py();
        while let Some(&place) = self.to_read.last().filter(|_| !step.is_over() && !self.ended()) {
            let shard = &mut self.shards[place];
            let Some(counter) = &mut shard.counter else { break };
            let open = |span: &Span| {
                let stream =
                    chunk.call_method1(intern!(py, "stream_span"), (place, &span.low, &span.high))?;
                Ok(Rows::new(stream.try_iter()?))
            };
            if !counter.is_done() {
                let encoder = self.encoder.as_ref().map(Py::get);
                let is_owned = |stored: &[u8]| shard.owned.contains(user_key_of(encoder, stored));
                step.done.keys +=
                    counter.advance(py, self.room.rows, self.remembered_room, is_owned, open)?;
                continue;
            }
            if let Some(key) = shard.unlocated.pop() {
                self.correct_count(place, &views[place], &key, step)?;
                continue;
            }
            let counter = shard.counter.take().expect("it is done");
            let remembered = counter.remembered.min(counter.count);
            self.remembered_room -= remembered;
            self.room.rows -= counter.count - remembered;
            self.taken.count += counter.count;
            if let Some(cut) = counter.cut {
                shard.rows =
                    Rows::new(chunk.call_method1(intern!(py, "stream_rest"), (place, cut))?.try_iter()?);
                shard.space_bytes = shard.rows.space_bytes(py);
            } else {
                self.to_read.pop();
            }
        }
        Ok(())
    }

    /// Corrects a count of blocks by one special key. Only its row shows where its entries are, so the count is
    /// discarded if it is cheaper to read all counted keys than these rows.
    fn correct_count(
        &mut self,
        place: usize,
        view: &ShardView<'_>,
        key: &[u8],
        step: &mut Step,
    ) -> PyResult<()> {
        let py = view.py();
        let shard = &mut self.shards[place];
        let counter = shard.counter.as_mut().expect("the shard has unlocated keys");
        let row_key = data_key(key);
        if self.encoder.is_none() && !counter.covers(&row_key) {
            return Ok(());
        }
        let cost_in_blocks = 1 + shard.unlocated.len() / BLOCK_ROWS + shard.located_bytes / BLOCK_BYTES;
        if counter.count < cost_in_blocks * counter.block_keys {
            counter.discard();
            shard.unlocated.clear();
            return Ok(());
        }
        step.done.rows += 1;
        let Some(row) = view.get(&row_key)? else { return Ok(()) };
        step.done.bytes += row.as_bytes().len();
        shard.located_bytes += row.as_bytes().len();
        let mut entries = match &self.encoder {
            Some(encoder) => {
                let entries = encoder.get().entries(py, vec![(PyBytes::new(py, &row_key), Some(row))]);
                entries.iter().map(|entry| entry.as_bytes().to_vec()).collect()
            }
            None => vec![row_key],
        };
        step.done.keys += entries.len();
        entries.retain(|entry| counter.covers(entry));
        match shard.special.expired_ms.get(key) {
            Some(expire_ms) if *expire_ms <= shard.group_ms => {
                counter.count = counter.count.saturating_sub(entries.len());
            }
            Some(_) if !entries.is_empty() => self.state = State::Overdue(place),
            _ => {}
        }
        if shard.special.locked.contains(key) {
            shard.locked.extend(entries);
        }
        Ok(())
    }
}
