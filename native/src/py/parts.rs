//! `SimpleParts`: applies entries of transactions across shards. `flotta_native.pyi` documents it.

use super::writes::{written, Written};
use crate::kv::commit_entries::{Before, Shard};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyList};

type Applied<'py> = (Bound<'py, PyBytes>, Written<'py>, Bound<'py, PyBytes>, Written<'py>);

#[pyclass(frozen, module = "flotta_native")]
pub struct SimpleParts(Shard);

#[pymethods]
impl SimpleParts {
    #[new]
    fn new(shard_id: String, table: String, has_tags: bool, epoch: u64, index: u32, count: u32) -> Self {
        SimpleParts(Shard { shard_id, table, has_tags, epoch, index, count })
    }

    fn apply<'py>(
        &self,
        command: &str,
        args: &[u8],
        revision: u64,
        now_ms: u64,
        ledger: &[u8],
        read: &Bound<'py, PyAny>,
    ) -> PyResult<Option<Applied<'py>>> {
        let (py, mut failure) = (read.py(), None);
        let read = |keys: &[Vec<u8>]| {
            let keys = PyList::new(py, keys.iter().map(|key| PyBytes::new(py, key)));
            let rows = keys.and_then(|keys| read.call1((keys,))?.extract::<Vec<Option<PyBackedBytes>>>());
            rows.map_err(|error| failure = Some(error)).ok()
        };
        let mut before = Before { shard: &self.0, ledger, read, revision, now_ms };
        let applied = match command {
            "kv.prepare" => before.prepare(args),
            "kv.decide" => before.decide(args),
            "kv.finish" => before.finish(args),
            _ => return Err(PyValueError::new_err(format!("{command} has no fast path"))),
        };
        failure.map_or(Ok(()), Err)?;
        Ok(applied.map(|applied| {
            let (verdict, decision) =
                (PyBytes::new(py, &applied.verdict), PyBytes::new(py, &applied.decision));
            (verdict, written(py, applied.rows), decision, written(py, applied.others))
        }))
    }
}
