//! `GetRun` for Python: the plain gets and the scans of a frame with read barriers (`fast_path/get_run.rs`).
//!
//! `barriers` has the index of an entry for each group. The state of a group may not have applied that entry yet. The
//! caller has to check this before it reads the rows.

use crate::fast_path::get_run;
use pyo3::exceptions::{PyIndexError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};
use std::collections::HashMap;

type Part<'py> = (String, u64, Bound<'py, PyList>);

#[pyclass(frozen, module = "flotta_native")]
pub struct GetRun {
    run: get_run::GetRun,
}

#[pymethods]
impl GetRun {
    #[staticmethod]
    fn of(frame: &[u8]) -> Option<Self> {
        get_run::GetRun::of(frame).map(|run| GetRun { run })
    }

    #[getter]
    fn barriers(&self) -> HashMap<u64, u64> {
        let mut barriers = HashMap::new();
        for (group, index) in &self.run.barriers {
            let newest = barriers.entry(*group).or_default();
            *newest = (*index).max(*newest);
        }
        barriers
    }

    fn parts<'py>(&self, py: Python<'py>) -> PyResult<Vec<Part<'py>>> {
        let keys = |part: &get_run::Part| PyList::new(py, part.keys.iter().map(|key| PyBytes::new(py, key)));
        self.run.parts.iter().map(|part| Ok((part.shard_id.clone(), part.epoch, keys(part)?))).collect()
    }

    #[pyo3(signature = (place, rows, revision, group_ms, wall_ms=None))]
    fn replies<'py>(
        &self,
        py: Python<'py>,
        place: usize,
        rows: Vec<Option<Bound<'py, PyBytes>>>,
        revision: u64,
        group_ms: u64,
        wall_ms: Option<u64>,
    ) -> PyResult<Option<(Vec<Bound<'py, PyBytes>>, usize)>> {
        let part = self.run.parts.get(place).ok_or_else(|| PyIndexError::new_err("there is no such part"))?;
        if rows.len() != part.keys.len() {
            return Err(PyValueError::new_err("there is a row, or None, for each of the keys"));
        }
        let rows: Vec<Option<&[u8]>> =
            rows.iter().map(|row| row.as_ref().map(|row| row.as_bytes())).collect();
        let Some(frames) = part.replies(&rows, revision, group_ms, wall_ms) else { return Ok(None) };
        let absent = frames.iter().map(|replies| replies.absent).sum();
        let made = frames.iter().map(|replies| {
            PyBytes::new_with(py, replies.bytes(), |frame| {
                replies.write_to(frame);
                Ok(())
            })
        });
        Ok(Some((made.collect::<PyResult<_>>()?, absent)))
    }

    fn scans<'py>(&self, py: Python<'py>) -> Vec<Bound<'py, PyBytes>> {
        self.run.scans.iter().map(|scan| PyBytes::new(py, scan)).collect()
    }

    fn frame_of<'py>(&self, py: Python<'py>, parts: Vec<usize>, scans: Vec<usize>) -> Bound<'py, PyBytes> {
        PyBytes::new(py, &self.run.frame_of(&parts, &scans))
    }
}
