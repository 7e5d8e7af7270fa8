//! `armada_rows`: the rows that fit into a response to Armada's clients. `read_rows`: the inner loop of an ascending
//! scan.

use crate::kv::armada::{pack, Chunk};
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

#[pyfunction]
pub fn read_rows(
    rows: &Bound<'_, PyAny>,
    block: &Bound<'_, PyList>,
    stop: Option<&[u8]>,
    mut room: (usize, usize),
    clock: &Bound<'_, PyAny>,
    mut began_ns: u64,
    long_ns: u64,
) -> PyResult<(usize, u64)> {
    let py = rows.py();
    let step = rows.getattr(intern!(py, "next"))?;
    let valid = rows.getattr(intern!(py, "valid"))?;
    let key_of = rows.getattr(intern!(py, "key"))?;
    let value_of = rows.getattr(intern!(py, "value"))?;
    let bytes_before = room.1;
    loop {
        step.call0()?;
        let now_ns: u64 = clock.call0()?.extract()?;
        if room.0 == 0 || now_ns.saturating_sub(began_ns) >= long_ns || !valid.call0()?.is_truthy()? {
            break;
        }
        let key = key_of.call0()?.cast_into::<PyBytes>()?;
        if stop.is_some_and(|stop| key.as_bytes() >= stop) {
            break;
        }
        let value = value_of.call0()?.cast_into::<PyBytes>()?;
        began_ns = now_ns;
        let Some(bytes_left) = room.1.checked_sub(key.as_bytes().len() + value.as_bytes().len()) else {
            break;
        };
        block.append((key, value))?;
        room = (room.0 - 1, bytes_left);
    }
    Ok((bytes_before - room.1, began_ns))
}

#[pyfunction]
pub fn armada_rows<'py>(
    py: Python<'py>,
    entries: Vec<Bound<'py, PyBytes>>,
    keys_only: bool,
    rows: usize,
    bytes: usize,
    limit: usize,
    bytes_max: usize,
) -> PyResult<(usize, Bound<'py, PyBytes>, usize)> {
    let chunk = Chunk { rows, bytes, limit, bytes_max };
    let (taken, packed, chunk) = pack(entries.iter().map(|entry| entry.as_bytes()), keys_only, chunk)
        .ok_or_else(|| PyValueError::new_err("an entry is no KeyValue"))?;
    Ok((taken, PyBytes::new(py, &packed), chunk.bytes))
}
