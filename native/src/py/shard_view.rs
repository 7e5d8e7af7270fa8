//! `ShardView`: the only code that looks into a view of `replicas/read_gate.py`. `_ShardView` in `flotta_native.pyi`
//! declares and documents what it may use.

use super::block_counts::BlockCounts;
use super::index::IndexEncoder;
use super::row_streams::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyIterator, PyList};

/// One state of a shard, which is never sealed.
#[derive(Clone, FromPyObject, IntoPyObjectRef)]
pub struct ShardView<'py>(Bound<'py, PyAny>);

/// The record of a shard.
pub struct ShardState<'py>(Bound<'py, PyAny>);

/// An index that has all its entries in a view.
#[derive(FromPyObject)]
pub struct OpenIndex {
    pub encoder: Py<IndexEncoder>,
    pub skips_queues: bool,
    pub has_invalid_rows: bool,
}

impl<'py> ShardView<'py> {
    pub fn new(view: Bound<'py, PyAny>) -> Self {
        ShardView(view)
    }

    pub fn py(&self) -> Python<'py> {
        self.0.py()
    }

    pub fn state(&self) -> PyResult<ShardState<'py>> {
        self.0.getattr(intern!(self.py(), "state")).map(ShardState)
    }

    pub fn revision(&self) -> PyResult<u64> {
        self.0.getattr(intern!(self.py(), "revision"))?.extract()
    }

    pub fn group_ms(&self) -> PyResult<u64> {
        self.0.getattr(intern!(self.py(), "group_ms"))?.extract()
    }

    pub fn wall_ms(&self) -> PyResult<u64> {
        self.0.call_method0(intern!(self.py(), "wall_ms"))?.extract()
    }

    pub fn checks_locks(&self) -> PyResult<bool> {
        self.0.getattr(intern!(self.py(), "checks_locks"))?.extract()
    }

    pub fn writers_of(&self, user_keys: &Bound<'py, PyList>) -> PyResult<Vec<u64>> {
        self.0.call_method1(intern!(self.py(), "writers_of"), (user_keys,))?.extract()
    }

    pub fn block_counts(&self) -> PyResult<(Py<BlockCounts>, u64)> {
        self.0.call_method0(intern!(self.py(), "block_counts"))?.extract()
    }

    pub fn get(&self, row_key: &[u8]) -> PyResult<Option<Bytes<'py>>> {
        Ok(self.rows()?.call_method1(intern!(self.py(), "get"), (row_key,))?.extract()?)
    }

    pub fn multi_get(&self, row_keys: &Bound<'py, PyList>) -> PyResult<Vec<Option<Bytes<'py>>>> {
        self.rows()?.call_method1(intern!(self.py(), "multi_get"), (row_keys,))?.extract()
    }

    /// The rows of a live view in a range.
    pub fn stream(&self, low: &[u8], high: &[u8], reverse: bool) -> PyResult<Bound<'py, PyIterator>> {
        let py = self.py();
        let rows = self.0.getattr(intern!(py, "live_rows"))?;
        if rows.is_none() {
            return Err(PyValueError::new_err("the view is frozen, so the reader cannot open its streams"));
        }
        let options = [(intern!(py, "reverse"), reverse)].into_py_dict(py)?;
        rows.call_method(intern!(py, "stream"), (low, high), Some(&options))?.try_iter()
    }

    fn rows(&self) -> PyResult<Bound<'py, PyAny>> {
        self.0.getattr(intern!(self.py(), "rows"))
    }
}

impl ShardState<'_> {
    pub fn epoch(&self) -> PyResult<u64> {
        self.0.getattr(intern!(self.0.py(), "epoch"))?.extract()
    }

    pub fn shard_index(&self) -> PyResult<u64> {
        self.0.getattr(intern!(self.0.py(), "shard_index"))?.extract()
    }

    pub fn shard_count(&self) -> PyResult<u64> {
        self.0.getattr(intern!(self.0.py(), "shard_count"))?.extract()
    }

    pub fn has_tags(&self) -> PyResult<bool> {
        self.0.getattr(intern!(self.0.py(), "has_tags"))?.extract()
    }
}
