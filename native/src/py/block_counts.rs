//! `BlockCounts` for Python: a replica reports its writes to its remembered counts (`kv/block_counts.rs`).

use super::row_streams::Bytes;
use crate::kv::block_counts::{self, Span};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pyclass(module = "flotta_native")]
#[derive(Default)]
pub struct BlockCounts {
    pub counts: block_counts::BlockCounts,
    /// It decides which keys the shard owns, and so which ones the blocks have counted.
    shard_count: u64,
}

#[pymethods]
impl BlockCounts {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    fn wrote(
        &mut self,
        puts: &Bound<'_, PyAny>,
        deletes: &Bound<'_, PyAny>,
        cleared: &Bound<'_, PyAny>,
    ) -> PyResult<()> {
        if !self.counts.begin_write() {
            return Ok(());
        }
        for range in cleared.try_iter()? {
            let (low, high) = range?.extract()?;
            self.counts.forget_span(&Span { low, high });
        }
        for row in puts.try_iter()? {
            let (key, _): (Bytes<'_>, Bound<'_, PyAny>) = row?.extract()?;
            self.counts.forget_key(key.as_bytes());
        }
        for key in deletes.try_iter()? {
            self.counts.forget_key(key?.cast::<PyBytes>()?.as_bytes());
        }
        Ok(())
    }

    fn replaced(&mut self) {
        self.counts.begin_write();
        self.counts.forget_all();
    }

    fn version_for(&mut self, shard_count: u64) -> u64 {
        if self.shard_count != shard_count {
            self.shard_count = shard_count;
            self.replaced();
        }
        self.counts.version
    }

    #[getter]
    fn memory_bytes(&self) -> usize {
        self.counts.bytes()
    }
}
