//! Reads the stored entries of a shard's indexes through a Python function.

use super::index::IndexEncoder;
use super::row_streams::Rows;
use crate::kv::index_compares::{EntryCodec, Indexes};
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{IntoPyDict, PyBytes};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// Of the complete indexes, by id.
pub type Encoders = BTreeMap<u64, Py<IndexEncoder>>;

/// Keeps an exception of the function, as `RowReader` does.
pub struct StoredIndexes<'a, 'py> {
    encoders: &'a Encoders,
    scan: &'a Bound<'py, PyAny>,
    failure: Cell<Option<PyErr>>,
}

impl<'a, 'py> StoredIndexes<'a, 'py> {
    pub fn new(encoders: &'a Encoders, scan: &'a Bound<'py, PyAny>) -> Self {
        StoredIndexes { encoders, scan, failure: Cell::new(None) }
    }

    /// Raises the function's exception, if there was one.
    pub fn finish(self) -> PyResult<()> {
        self.failure.into_inner().map_or(Ok(()), Err)
    }

    fn call(&self, low: &[u8], high: &[u8], limit: usize) -> PyResult<BTreeSet<Vec<u8>>> {
        let py = self.scan.py();
        let options = [(intern!(py, "reverse"), false)].into_py_dict(py)?;
        let rows = self.scan.call((PyBytes::new(py, low), PyBytes::new(py, high)), Some(&options))?;
        let mut rows = Rows::new(rows.try_iter()?);
        let space_bytes = rows.space_bytes(py);
        let keys = std::iter::from_fn(|| rows.next_key(py, limit).transpose());
        keys.take(limit).map(|key| Ok(key?.as_bytes()[space_bytes..].to_vec())).collect()
    }
}

impl Indexes for StoredIndexes<'_, '_> {
    fn codec(&self, index_id: u64) -> Option<&dyn EntryCodec> {
        Some(self.encoders.get(&index_id)?.get())
    }

    fn entries(&self, low: &[u8], high: &[u8], limit: usize) -> Option<BTreeSet<Vec<u8>>> {
        self.call(low, high, limit).map_err(|error| self.failure.set(Some(error))).ok()
    }
}
