//! `WriteRun` and `CallRows`: the stored rows that consecutive writes, or the calls of a round, read and change.
//! Also simple transactions. `flotta_native.pyi` documents the arguments and results.

use super::row_reads::RowReader;
use crate::kv::calls::{CallRows as Rows, Touched};
use crate::kv::stored::data_key;
use crate::kv::txn::SimpleTxn;
use crate::kv::writes::Run;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyList};

type Keys<'py> = Vec<Bound<'py, PyBytes>>;
type Row<'py> = (Bound<'py, PyBytes>, Bound<'py, PyBytes>);
/// A write that was not simply done: position, kind, revision, version, and whether it repeats an earlier attempt.
type Other = (usize, u8, u64, u64, bool);
type Folded<'py> = (Vec<Row<'py>>, Keys<'py>, Vec<Other>, Bound<'py, PyBytes>);

#[pyclass(frozen, module = "flotta_native")]
pub struct WriteRun {
    entries: Vec<Py<PyBytes>>,
    keys: Vec<Py<PyBytes>>,
    run: Run,
}

fn slices<'a>(rows: &'a [Bound<'_, PyBytes>]) -> Vec<&'a [u8]> {
    rows.iter().map(|row| row.as_bytes()).collect()
}

#[pymethods]
impl WriteRun {
    #[staticmethod]
    fn of(
        entries: Vec<Bound<'_, PyBytes>>,
        table: &[u8],
        epoch: u64,
        now_ms: u64,
        has_timed_ids: bool,
    ) -> Option<Self> {
        let (run, keys) =
            Run::of(entries.iter().map(|entry| entry.as_bytes()), table, epoch, now_ms, has_timed_ids)?;
        let py = entries.first()?.py();
        let keys = keys.iter().map(|key| PyBytes::new(py, key).unbind()).collect();
        Some(WriteRun { entries: entries.into_iter().map(Bound::unbind).collect(), keys, run })
    }

    #[getter]
    fn now_ms(&self) -> u64 {
        self.run.now_ms
    }

    #[getter]
    fn indexed_at(&self) -> usize {
        self.run.indexed_at
    }

    #[getter]
    fn expired_most(&self) -> usize {
        self.run.expired_most()
    }

    #[getter]
    fn keys<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        PyList::new(py, &self.keys)
    }

    fn fold<'py>(
        &self,
        py: Python<'py>,
        before: Vec<Option<Bound<'py, PyBytes>>>,
        expired: Option<Keys<'py>>,
        first_revision: u64,
    ) -> PyResult<Option<Folded<'py>>> {
        if before.len() != self.keys.len() {
            return Err(PyValueError::new_err("there is a row, or None, for each of the keys"));
        }
        let entries: Vec<&[u8]> = self.entries.iter().map(|entry| entry.as_bytes(py)).collect();
        let keys: Vec<&[u8]> = self.keys.iter().map(|key| key.as_bytes(py)).collect();
        let before: Vec<Option<&[u8]>> =
            before.iter().map(|row| row.as_ref().map(|row| row.as_bytes())).collect();
        let expired = expired.as_deref().map(slices);
        let Some(folded) = self.run.fold(&entries, &keys, &before, expired.as_deref(), first_revision) else {
            return Ok(None);
        };
        let bytes = |bytes: Vec<u8>| PyBytes::new(py, &bytes);
        let puts = folded.changes.puts.into_iter().map(|(key, row)| (bytes(key), bytes(row)));
        let others = folded.others.into_iter().map(|(position, outcome, duplicate)| {
            (position, outcome.kind as u8, outcome.revision, outcome.version, duplicate)
        });
        let created_ms = PyBytes::new_with(py, 8 * folded.created_ms.len(), |out| {
            for (eight, time) in out.chunks_exact_mut(8).zip(&folded.created_ms) {
                eight.copy_from_slice(&time.to_ne_bytes());
            }
            Ok(())
        })?;
        let deletes = folded.changes.deletes.into_iter().map(bytes).collect();
        Ok(Some((puts.collect(), deletes, others.collect(), created_ms)))
    }
}

#[pyclass(module = "flotta_native")]
pub struct CallRows {
    rows: Rows,
}

#[pymethods]
impl CallRows {
    #[new]
    fn new(
        read: Keys<'_>,
        versions: Vec<u64>,
        read_after: Keys<'_>,
        put: Keys<'_>,
        deleted: Keys<'_>,
    ) -> PyResult<Self> {
        if read.len() != versions.len() {
            return Err(PyValueError::new_err("there is a version for each row that was read"));
        }
        let read = slices(&read);
        let read_after = slices(&read_after);
        let put = slices(&put);
        let deleted = slices(&deleted);
        let touched = Touched {
            read: &read,
            versions: &versions,
            read_after: &read_after,
            put: &put,
            deleted: &deleted,
        };
        Ok(CallRows { rows: Rows::new(&touched) })
    }

    #[getter]
    fn keys<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        PyList::new(py, self.rows.keys.iter().map(|key| PyBytes::new(py, key)))
    }

    fn see(&mut self, rows: Vec<Option<Bound<'_, PyBytes>>>) -> PyResult<()> {
        if !self.rows.see(rows.iter().map(|row| row.as_ref().map(|row| row.as_bytes()))) {
            return Err(PyValueError::new_err(
                "a stored row has another format, or there are more rows than keys",
            ));
        }
        Ok(())
    }

    fn after<'py>(
        &self,
        py: Python<'py>,
        values: Keys<'py>,
        revision: u64,
        now_ms: u64,
        before: u64,
    ) -> Option<(Vec<Row<'py>>, Keys<'py>)> {
        let changes = self.rows.after(&slices(&values), revision, now_ms, before)?;
        let bytes = |bytes: Vec<u8>| PyBytes::new(py, &bytes);
        let puts = changes.puts.into_iter().map(|(key, row)| (bytes(key), bytes(row))).collect();
        Some((puts, changes.deletes.into_iter().map(bytes).collect()))
    }
}

pub type Written<'py> = Vec<(Bound<'py, PyBytes>, Option<Bound<'py, PyBytes>>)>;

pub fn written(py: Python<'_>, rows: Vec<crate::kv::txn::Written>) -> Written<'_> {
    let bytes = |bytes: Vec<u8>| PyBytes::new(py, &bytes);
    rows.into_iter().map(|(key, row)| (bytes(key), row.map(bytes))).collect()
}

#[pyfunction]
pub fn simple_txn_keys<'py>(py: Python<'py>, txn: &[u8]) -> Option<Keys<'py>> {
    Some(SimpleTxn::read_with_adds(txn)?.keys.iter().map(|key| PyBytes::new(py, &data_key(key))).collect())
}

#[pyfunction]
pub fn run_simple_txn<'py>(
    txn: &[u8],
    read: &Bound<'py, PyAny>,
    revision: u64,
    now_ms: u64,
) -> PyResult<Option<(Bound<'py, PyBytes>, Written<'py>, Written<'py>)>> {
    let py = read.py();
    let Some(txn) = SimpleTxn::read_with_adds(txn) else { return Ok(None) };
    let keys: Vec<_> = txn.keys.iter().map(|key| data_key(key)).collect();
    let mut reader = RowReader::new(read);
    let stored = reader.read(&keys);
    reader.finish()?;
    let Some(stored) = stored else { return Ok(None) };
    let rows: Vec<_> = stored.iter().map(Option::as_deref).collect();
    let Some(done) = txn.run(&rows, revision, now_ms) else { return Ok(None) };
    Ok(Some((PyBytes::new(py, &done.response), written(py, done.rows), written(py, done.index))))
}
