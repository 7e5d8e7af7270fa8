//! `IndexEncoder`: the entries of rows in a secondary index.

use crate::kv::index::{after_parts, CurrentEncoder, Encoder, INVALID};
use crate::kv::stored::{data_key, user_key, Head};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::sync::Arc;

type Fields = Vec<(String, usize, Vec<u8>)>;

enum Extraction {
    First(Encoder),
    Second(Arc<CurrentEncoder>),
}

#[pyclass(frozen, module = "flotta_native")]
pub struct IndexEncoder {
    prefix: Vec<u8>,
    field_count: usize,
    extraction: Extraction,
}

#[pymethods]
impl IndexEncoder {
    #[new]
    fn new(prefix: Vec<u8>, fields: Fields, is_unique: bool) -> PyResult<Self> {
        let field_count = fields.len();
        let encoder = Encoder::new(fields, is_unique).ok_or_else(unsupported)?;
        Ok(IndexEncoder { prefix, field_count, extraction: Extraction::First(encoder) })
    }

    #[staticmethod]
    fn second(
        prefix: Vec<u8>,
        fields: Fields,
        is_unique: bool,
        list_at: Option<usize>,
        skips_queues: bool,
    ) -> PyResult<Self> {
        let field_count = fields.len();
        let encoder =
            CurrentEncoder::new(fields, is_unique, list_at, skips_queues).ok_or_else(unsupported)?;
        Ok(IndexEncoder { prefix, field_count, extraction: Extraction::Second(Arc::new(encoder)) })
    }

    pub fn entries<'py>(
        &self,
        py: Python<'py>,
        rows: Vec<(Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>)>,
    ) -> Vec<Bound<'py, PyBytes>> {
        let mut entries = Vec::with_capacity(rows.len());
        let mut buffer = self.prefix.clone();
        for (row_key, row) in &rows {
            let Some(row) = row else { continue };
            self.visit_entries(&mut buffer, row_key.as_bytes(), row.as_bytes(), |entry| {
                entries.push(PyBytes::new(py, entry));
            });
        }
        entries
    }

    fn entries_of_value(&self, key: &[u8], value: &[u8], create_ms: u64, update_ms: u64) -> Vec<Vec<u8>> {
        let row = Head { version: 0, create_ms, update_ms, expire_ms: 0 }.row(value);
        let mut entries = Vec::new();
        self.visit_entries(&mut self.prefix.clone(), &data_key(key), &row, |entry| {
            entries.push(entry.to_vec())
        });
        entries
    }

    fn has_entry(&self, row_key: &[u8], row: &[u8], entry: &[u8]) -> bool {
        let Some(key) = user_key(row_key) else { return false };
        let Some(position) = entry.strip_prefix(self.prefix()) else { return false };
        self.has_position(&mut Vec::with_capacity(position.len()), key, row, position)
    }
}

impl IndexEncoder {
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Only an index with the second extraction can be strict.
    pub fn of_strict_index(&self) -> PyResult<Arc<CurrentEncoder>> {
        match &self.extraction {
            Extraction::First(_) => Err(unsupported()),
            Extraction::Second(encoder) => Ok(encoder.clone()),
        }
    }

    /// The user's key, with which an entry ends.
    pub fn key_of<'a>(&self, entry: &'a [u8]) -> &'a [u8] {
        let position = entry.get(self.prefix.len()..).unwrap_or_default();
        match position.split_first() {
            Some((&INVALID, key)) => key,
            _ => after_parts(position, self.field_count),
        }
    }

    /// Overwrites `buffer`.
    pub fn has_position(&self, buffer: &mut Vec<u8>, key: &[u8], row: &[u8], position: &[u8]) -> bool {
        match &self.extraction {
            Extraction::First(encoder) => {
                buffer.clear();
                encoder.put_position(buffer, key, row);
                buffer == position
            }
            Extraction::Second(encoder) => encoder.has_position(buffer, key, row, position),
        }
    }

    /// `buffer` begins with the prefix.
    fn visit_entries(&self, buffer: &mut Vec<u8>, row_key: &[u8], row: &[u8], mut visit: impl FnMut(&[u8])) {
        let Some(key) = user_key(row_key) else { return };
        match &self.extraction {
            Extraction::First(encoder) => {
                buffer.truncate(self.prefix.len());
                encoder.put_position(buffer, key, row);
                visit(buffer);
            }
            Extraction::Second(encoder) => {
                for position in encoder.positions(key, row) {
                    buffer.truncate(self.prefix.len());
                    buffer.extend_from_slice(&position);
                    visit(buffer);
                }
            }
        }
    }
}

fn unsupported() -> PyErr {
    PyValueError::new_err("an index needs 1 to 4 fields of known types")
}
