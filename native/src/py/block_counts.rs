//! `BlockCounts` for Python: a replica reports its writes to its remembered counts (`kv/block_counts.rs`).

use super::row_streams::Bytes;
use crate::kv::block_counts::{self, Span};
use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pyclass(module = "flotta_native")]
#[derive(Default)]
pub struct BlockCounts(pub block_counts::BlockCounts);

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
        if !self.0.begin_write() {
            return Ok(());
        }
        for range in cleared.try_iter()? {
            let (low, high) = range?.extract()?;
            self.0.forget_span(&Span { low, high });
        }
        for row in puts.try_iter()? {
            let (key, _): (Bytes<'_>, Bound<'_, PyAny>) = row?.extract()?;
            self.0.forget_key(key.as_bytes());
        }
        for key in deletes.try_iter()? {
            self.0.forget_key(key?.cast::<PyBytes>()?.as_bytes());
        }
        Ok(())
    }

    fn replaced(&mut self) {
        self.0.begin_write();
        self.0.forget_all();
    }

    #[getter]
    fn version(&self) -> u64 {
        self.0.version
    }

    #[getter]
    fn memory_bytes(&self) -> usize {
        self.0.bytes()
    }
}
