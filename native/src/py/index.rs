//! `IndexEncoder`: the entries of rows in a secondary index.

use crate::kv::index::Encoder;
use crate::kv::stored::user_key;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

#[pyclass(frozen, module = "flotta_native")]
pub struct IndexEncoder {
    prefix: Vec<u8>,
    encoder: Encoder,
}

#[pymethods]
impl IndexEncoder {
    #[new]
    fn new(prefix: Vec<u8>, fields: Vec<(String, usize, Vec<u8>)>, is_unique: bool) -> PyResult<Self> {
        let encoder = Encoder::new(fields, is_unique)
            .ok_or_else(|| PyValueError::new_err("an index needs 1 to 4 fields of known types"))?;
        Ok(IndexEncoder { prefix, encoder })
    }

    fn entries<'py>(&self, py: Python<'py>, rows: super::writes::Written<'py>) -> Vec<Bound<'py, PyBytes>> {
        let mut entry = self.prefix.clone();
        rows.iter()
            .filter_map(|(row_key, row)| {
                entry.truncate(self.prefix.len());
                self.encoder.put_position(
                    &mut entry,
                    user_key(row_key.as_bytes())?,
                    row.as_ref()?.as_bytes(),
                );
                Some(PyBytes::new(py, &entry))
            })
            .collect()
    }
}
