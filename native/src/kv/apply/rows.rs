//! The stored rows of a shard, with the changes of a run so far. Each is read at most once.

use super::{Host, Result, RUN_BYTES_MAX};
use bytes::Bytes;
use std::collections::HashMap;

#[derive(Default)]
struct Slot {
    /// `None`: the row is absent now.
    row: Option<Bytes>,
    is_written: bool,
    /// The row is known to be absent before the run.
    is_new: bool,
}

pub struct Rows<'h> {
    host: &'h dyn Host,
    slots: HashMap<Vec<u8>, Slot>,
    /// Of all rows that were read or written.
    pub bytes: usize,
    /// The number of puts and deletes so far.
    pub writes: usize,
}

impl<'h> Rows<'h> {
    pub fn new(host: &'h dyn Host) -> Self {
        Rows { host, slots: HashMap::new(), bytes: 0, writes: 0 }
    }

    /// Read rows before they are needed, `at_once` in each call. It stops early if they are long.
    pub fn prefetch(&mut self, mut keys: Vec<Vec<u8>>, at_once: usize) -> Result<()> {
        keys.sort_unstable();
        keys.dedup();
        keys.retain(|key| !self.slots.contains_key(key));
        let bytes_max = self.bytes + RUN_BYTES_MAX;
        for chunk in keys.chunks_mut(at_once) {
            let rows = self.host.read(chunk)?;
            for (key, row) in chunk.iter_mut().zip(rows) {
                self.bytes += row.as_ref().map_or(0, Bytes::len);
                self.slots
                    .insert(std::mem::take(key), Slot { is_new: row.is_none(), is_written: false, row });
            }
            if self.bytes > bytes_max {
                break;
            }
        }
        Ok(())
    }

    pub fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>> {
        if let Some(slot) = self.slots.get(key) {
            return Ok(slot.row.clone());
        }
        self.prefetch(vec![key.to_vec()], 1)?;
        Ok(self.slots[key].row.clone())
    }

    /// Saves the read of a row that cannot have existed before the run.
    pub fn note_absent(&mut self, key: &[u8]) {
        self.slots.entry(key.to_vec()).or_insert(Slot { is_new: true, ..Slot::default() });
    }

    pub fn is_written(&self, key: &[u8]) -> bool {
        self.slots.get(key).is_some_and(|slot| slot.is_written)
    }

    pub fn put(&mut self, key: Vec<u8>, row: impl Into<Bytes>) {
        self.write(key, Some(row.into()));
    }

    pub fn delete(&mut self, key: Vec<u8>) {
        self.write(key, None);
    }

    pub fn write(&mut self, key: Vec<u8>, row: Option<Bytes>) {
        self.bytes += row.as_ref().map_or(0, Bytes::len);
        self.writes += 1;
        let slot = self.slots.entry(key).or_default();
        slot.row = row;
        slot.is_written = true;
    }

    /// In key order. With `omits_transient`, a row that the run has added and deleted again leaves no tombstone.
    pub fn written(&self, omits_transient: bool) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        let is_omitted = move |slot: &Slot| omits_transient && slot.is_new && slot.row.is_none();
        let written = self.slots.iter().filter(move |(_, slot)| slot.is_written && !is_omitted(slot));
        let mut rows: Vec<_> = written.map(|(key, slot)| (key.as_slice(), slot.row.as_deref())).collect();
        rows.sort_unstable_by_key(|&(key, _)| key);
        rows.into_iter()
    }
}
