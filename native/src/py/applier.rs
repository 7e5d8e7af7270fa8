//! `Applier`: the binding of `kv::apply`. `flotta_native.pyi` documents it.

use crate::kv::apply::ledger::Ledger;
use crate::kv::apply::request_ids::RequestId;
use crate::kv::apply::txn::Txn;
use crate::kv::apply::{
    Answer, Footprint, Host, KeyRange, Outcome, Own, Queried, Result, Run, Scan, Shard, Stop,
};
use bytes::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBytes, PyDict, PyList};
use pyo3::IntoPyObjectExt;

/// Key, request id, and fingerprint.
type Request = (PyBackedBytes, PyBackedBytes, PyBackedBytes);
type OutcomeFields = (u8, u64, Vec<u8>, bool);
type FootprintFields<'a> = (Vec<&'a [u8]>, Vec<&'a [u8]>, Vec<KeyRange<'a>>, Vec<KeyRange<'a>>);

/// Requests whose records are read in one call.
const IDS_AT_ONCE: usize = 256;

impl From<PyErr> for Stop {
    fn from(error: PyErr) -> Self {
        Stop::Host(Box::new(error))
    }
}

impl From<Stop> for PyErr {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Malformed(what) => PyValueError::new_err(format!("{what} is malformed")),
            Stop::Host(error) => *error.downcast().expect("a host in Python fails with an exception"),
            Stop::NeedsNewRun => unreachable!("the first entry of a run is never put off"),
        }
    }
}

struct PythonHost<'py>(Bound<'py, PyAny>);

fn pair((key, row): (PyBackedBytes, PyBackedBytes)) -> (Bytes, Bytes) {
    (Bytes::from_owner(key), Bytes::from_owner(row))
}

fn lists_of<'a>(wanted: &Footprint<'a>) -> FootprintFields<'a> {
    let [reads, writes] = [&wanted.reads, &wanted.writes].map(|keys| keys.iter().copied().collect());
    (reads, writes, wanted.scans.clone(), wanted.clears.clone())
}

impl Host for PythonHost<'_> {
    fn read(&self, keys: &[Vec<u8>]) -> Result<Vec<Option<Bytes>>> {
        let rows = self.0.call_method1(intern!(self.0.py(), "read"), (keys,))?;
        let rows: Vec<Option<PyBackedBytes>> = rows.extract()?;
        assert_eq!(rows.len(), keys.len(), "a host returns a row or None for each key");
        Ok(rows.into_iter().map(|row| row.map(Bytes::from_owner)).collect())
    }

    fn scan(
        &self,
        range: KeyRange<'_>,
        reverse: bool,
        skips_foreign: bool,
        own: Own<'_>,
    ) -> Result<Scan<'_>> {
        let rows = self.0.call_method1("scan", (range, reverse, skips_foreign, own))?.try_iter()?;
        Ok(Box::new(rows.map(|row| Ok(pair(row?.extract()?)))))
    }

    fn has_indexed_ids(&self) -> Result<bool> {
        Ok(self.0.call_method0(intern!(self.0.py(), "has_indexed_ids"))?.is_truthy()?)
    }

    fn outdated_ids(&self, now_ms: u64, limit: usize) -> Result<Vec<Bytes>> {
        let keys = self.0.call_method1(intern!(self.0.py(), "outdated_ids"), (now_ms, limit))?;
        Ok(keys.extract::<Vec<PyBackedBytes>>()?.into_iter().map(Bytes::from_owner).collect())
    }

    fn owns_ranges(&self, ranges: &[KeyRange<'_>]) -> Result<bool> {
        Ok(self.0.call_method1("owns_ranges", (ranges.to_vec(),))?.is_truthy()?)
    }

    fn is_blocked(&self, wanted: &Footprint<'_>, now_ms: u64) -> Result<bool> {
        Ok(self.0.call_method1("is_blocked", (lists_of(wanted), now_ms))?.is_truthy()?)
    }

    fn check_queries(&self, queries: &[&[u8]], now_ms: u64) -> Result<Queried> {
        let checked = self.0.call_method1("check_queries", (queries.to_vec(), now_ms))?;
        let (result, expiry_ms): (u8, Vec<(PyBackedBytes, u64)>) = checked.extract()?;
        // The numbers of `QueryCheck`.
        match result {
            1 => Ok(Queried::Unchanged(
                expiry_ms.into_iter().map(|(key, ms)| (Bytes::from_owner(key), ms)).collect(),
            )),
            2 => Ok(Queried::Changed),
            3 => Ok(Queried::Locked),
            4 => Ok(Queried::TooMuchRead),
            _ => Err(Stop::Malformed("the result of a query's check")),
        }
    }

    fn range_locks(
        &self,
        vote: u64,
        scans: &[KeyRange<'_>],
        queries: &[&[u8]],
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let rows = self.0.call_method1("range_locks", (vote, scans.to_vec(), queries.to_vec()))?;
        Ok(rows.extract::<Vec<(PyBackedBytes, PyBackedBytes)>>()?.into_iter().map(pair).collect())
    }
}

#[pyclass(frozen, get_all, module = "flotta_native")]
pub struct AppliedRun {
    count: usize,
    now_ms: u64,
    puts: Py<PyList>,
    deletes: Py<PyList>,
    ledger: Option<Py<PyBytes>>,
    answers: Py<PyDict>,
    created_ms: Py<PyBytes>,
    changes: Py<PyList>,
    touched: Py<PyList>,
}

impl AppliedRun {
    fn of(py: Python<'_>, run: Run<'_>) -> PyResult<Self> {
        let puts = PyList::empty(py);
        let deletes = PyList::empty(py);
        for (key, row) in run.written() {
            match row {
                Some(row) => puts.append((key, row))?,
                None => deletes.append(key)?,
            }
        }
        let answers = PyDict::new(py);
        for (position, answer) in run.answers {
            answers.set_item(position, answer_of(py, answer)?)?;
        }
        let changes = run.changes.iter().map(|change| {
            let rows: Vec<_> =
                change.rows.iter().map(|(key, row)| (key.as_slice(), row.as_deref())).collect();
            (change.revision, change.now_ms, rows, py.None(), change.decision.as_slice())
        });
        let created_ms: Vec<_> = run.created_ms.iter().flat_map(|time_ms| time_ms.to_ne_bytes()).collect();
        Ok(AppliedRun {
            count: run.count,
            now_ms: run.now_ms,
            puts: puts.unbind(),
            deletes: deletes.unbind(),
            ledger: run.ledger.new_row().map(|row| PyBytes::new(py, &row).unbind()),
            answers: answers.unbind(),
            created_ms: PyBytes::new(py, &created_ms).unbind(),
            changes: PyList::new(py, changes)?.unbind(),
            touched: PyList::new(py, run.touched)?.unbind(),
        })
    }
}

fn fields_of(outcome: Outcome) -> OutcomeFields {
    (outcome.kind, outcome.revision, outcome.encoded, outcome.is_duplicate)
}

fn answer_of(py: Python<'_>, answer: Answer) -> PyResult<Bound<'_, PyAny>> {
    match answer {
        Answer::Outcome(outcome) => fields_of(outcome).into_bound_py_any(py),
        Answer::Verdict(verdict) => verdict.into_bound_py_any(py),
        Answer::Grants(grants) => {
            let grants: Vec<_> = grants.into_iter().map(|outcome| outcome.map(fields_of)).collect();
            grants.into_bound_py_any(py)
        }
    }
}

fn read_ids<'a>(run: &mut Run<'_>, requests: &'a [Request]) -> Result<Vec<Option<RequestId<'a>>>> {
    let ids = requests.iter().map(|(key, id, fingerprint)| run.request_id(key, id, fingerprint));
    let ids: Vec<_> = ids.collect::<Result<_>>()?;
    run.prefetch(Vec::new(), ids.iter().flatten(), IDS_AT_ONCE)?;
    Ok(ids)
}

#[pyclass(frozen, module = "flotta_native")]
pub struct Applier(Shard);

#[pymethods]
impl Applier {
    #[new]
    fn new(state: Shard) -> Self {
        Applier(state)
    }

    fn own(&self, keys: Vec<PyBackedBytes>) -> Vec<bool> {
        keys.iter().map(|key| self.0.owns(key)).collect()
    }

    fn admits(&self, epoch: u64, key: &[u8]) -> bool {
        self.0.admits(epoch, key)
    }

    #[staticmethod]
    fn footprint(txn: &[u8]) -> PyResult<FootprintFields<'_>> {
        Ok(lists_of(&Footprint::of(&Txn::read(txn)?)))
    }

    fn apply(
        &self,
        host: Bound<'_, PyAny>,
        entries: Vec<Bound<'_, PyBytes>>,
        ledger: Option<&[u8]>,
        revision: u64,
        now_ms: u64,
    ) -> PyResult<AppliedRun> {
        let host = PythonHost(host);
        let entries: Vec<_> = entries.iter().map(|entry| entry.as_bytes()).collect();
        let mut run = Run::new(&self.0, &host, Ledger::read(ledger)?, revision, now_ms);
        run.apply(&entries)?;
        AppliedRun::of(host.0.py(), run)
    }

    fn read_txn(
        &self,
        host: Bound<'_, PyAny>,
        txn: &[u8],
        revision: u64,
        now_ms: u64,
    ) -> PyResult<OutcomeFields> {
        let host = PythonHost(host);
        let mut run = Run::new(&self.0, &host, Ledger::default(), revision, now_ms);
        Ok(fields_of(run.read_txn(txn)?))
    }

    fn earlier_outcomes(
        &self,
        host: Bound<'_, PyAny>,
        requests: Vec<Request>,
        revision: u64,
        now_ms: u64,
    ) -> PyResult<Vec<Option<OutcomeFields>>> {
        let host = PythonHost(host);
        let mut run = Run::new(&self.0, &host, Ledger::default(), revision, now_ms);
        let ids = read_ids(&mut run, &requests)?;
        ids.iter().map(|id| Ok(run.earlier_outcome(id.as_ref())?.map(fields_of))).collect()
    }

    fn record(
        &self,
        host: Bound<'_, PyAny>,
        requests: Vec<Request>,
        outcomes: Vec<PyBackedBytes>,
        now_ms: u64,
    ) -> PyResult<AppliedRun> {
        let host = PythonHost(host);
        let mut run = Run::new(&self.0, &host, Ledger::default(), 0, now_ms);
        for (id, outcome) in read_ids(&mut run, &requests)?.iter().zip(&outcomes) {
            if let Some(id) = id {
                run.record_encoded(id, outcome)?;
            }
        }
        AppliedRun::of(host.0.py(), run)
    }
}
