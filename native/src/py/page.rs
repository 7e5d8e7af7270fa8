//! `Page` for Python: a page of a scan or a query, without I/O (`fast_path/page.rs`).

use super::row_streams::Bytes;
use crate::fast_path::page::{self, Chunk, Merged};
use crate::fast_path::refusal::ENCODING;
use crate::fast_path::scan_request::{PageLimits, QueryRange, ScanRequest};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

/// The fields of `Merged`.
type PyMerged<'py> = (Vec<(Bytes<'py>, Bytes<'py>)>, u64, Vec<u8>, u8);

#[pyclass(frozen, module = "flotta_native")]
pub struct Page(page::Page);

#[pymethods]
impl Page {
    #[new]
    fn new(scan: &[u8], range: &[u8], index_id: u64, rows_max: u64, bytes_max: u64) -> PyResult<Self> {
        let read = ScanRequest::read(scan).zip(QueryRange::read(range, index_id));
        let (scan, range) = read.ok_or(ENCODING)?;
        Ok(Page(page::Page::new(&scan, &range, PageLimits { rows_max, bytes_max })?))
    }

    #[getter]
    fn kind(&self) -> u64 {
        self.0.kind as u64
    }

    #[getter]
    fn tags(&self) -> Vec<Vec<u8>> {
        self.0.tags.clone()
    }

    #[getter]
    fn is_empty(&self) -> bool {
        self.0.is_empty
    }

    fn request(&self, share: f64, headroom: f64) -> Vec<u8> {
        self.0.request(share, headroom)
    }

    fn merge<'py>(&self, py: Python<'py>, parts: Vec<Bytes<'py>>) -> PyResult<PyMerged<'py>> {
        let (_, Merged { rows, count, rest, missing }) = self.merged(&parts)?;
        let rows = rows.iter().map(|(key, entry)| (PyBytes::new(py, key), PyBytes::new(py, entry)));
        Ok((rows.collect(), count, rest, missing as u8))
    }

    fn response(&self, parts: Vec<Bytes<'_>>) -> PyResult<Vec<u8>> {
        let (chunks, merged) = self.merged(&parts)?;
        let shards: Vec<_> = chunks.iter().map(Chunk::shard).collect();
        let mut out = Vec::new();
        self.0.put_response(&mut out, &merged, &chunks, &shards)?;
        Ok(out)
    }
}

impl Page {
    fn merged<'a>(&self, parts: &'a [Bytes<'_>]) -> PyResult<(Vec<Chunk<'a>>, Merged<'a>)> {
        let chunks: Option<Vec<_>> = parts.iter().map(|part| Chunk::read(part.as_bytes())).collect();
        let merged = chunks.as_ref().and_then(|chunks| self.0.merge(chunks));
        chunks
            .zip(merged)
            .ok_or_else(|| PyValueError::new_err("a storage node has sent a malformed ScanPart"))
    }
}
