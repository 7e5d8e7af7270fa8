//! `encode_changes`: the messages for a shard's watchers.
//! `flotta_native.pyi` documents the arguments and results.

use crate::kv::changes::{encode, Record, Wanted};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

type Encoded<'py> = (Bound<'py, PyBytes>, usize, usize, bool, u64);

#[pyfunction]
#[allow(clippy::too_many_arguments)]
pub fn encode_changes<'py>(
    py: Python<'py>,
    entries: Vec<Bound<'py, PyBytes>>,
    created_ms: &[u8],
    refused: Vec<usize>,
    first_revision: u64,
    before_ms: u64,
    after: u64,
    shard: (u32, u32),
    bytes: usize,
    is_empty: bool,
) -> PyResult<Encoded<'py>> {
    let entries: Vec<&[u8]> = entries.iter().map(|entry| entry.as_bytes()).collect();
    let times = created_ms.chunks_exact(8);
    let created_ms: Vec<u64> =
        times.map(|eight| u64::from_ne_bytes(eight.try_into().unwrap_or_default())).collect();
    if created_ms.len() != entries.len() {
        return Err(PyValueError::new_err("there is a creation time for each entry"));
    }
    let record =
        Record { entries: &entries, created_ms: &created_ms, refused: &refused, first_revision, before_ms };
    let wanted = Wanted { after, shard_index: shard.0, shard_count: shard.1, bytes, is_empty };
    let encoded = encode(&record, wanted).ok_or_else(|| PyValueError::new_err("an entry is not a write"))?;
    Ok((PyBytes::new(py, &encoded.messages), encoded.count, encoded.bytes, encoded.is_full, encoded.last))
}
