//! `NodeScan` for Python: a valid request for one chunk of a scan (`fast_path/node_scan.rs`).

use crate::fast_path::node_scan;
use pyo3::prelude::*;

#[pyclass(frozen, module = "flotta_native")]
pub struct NodeScan(pub node_scan::NodeScan);

#[pymethods]
impl NodeScan {
    #[staticmethod]
    fn of(operation: &[u8]) -> PyResult<Self> {
        Ok(NodeScan(node_scan::NodeScan::read(operation)?))
    }

    #[getter]
    fn shards(&self) -> Vec<(&str, u64)> {
        self.0.shards.iter().map(|(id, epoch)| (id.as_str(), *epoch)).collect()
    }

    #[getter]
    fn is_merged(&self) -> bool {
        self.0.is_merged
    }

    #[getter]
    fn range(&self) -> &[u8] {
        &self.0.range
    }

    #[getter]
    fn index_id(&self) -> Option<u64> {
        self.0.index_id
    }

    #[getter]
    fn has_totals(&self) -> bool {
        self.0.totals.is_some()
    }

    #[getter]
    pub fn is_plain_page(&self) -> bool {
        self.0.form.has_rows() && self.0.head_count == 0
    }
}
