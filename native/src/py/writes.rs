//! The keys of simple transactions. `flotta_native.pyi` documents the function.

use crate::kv::stored::data_key;
use crate::kv::txn::SimpleTxn;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pyfunction]
pub fn simple_txn_keys<'py>(py: Python<'py>, txn: &[u8]) -> Option<Vec<Bound<'py, PyBytes>>> {
    Some(SimpleTxn::read_with_adds(txn)?.keys.iter().map(|key| PyBytes::new(py, &data_key(key))).collect())
}
