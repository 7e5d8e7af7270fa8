//! Converts proposals from Python.

use crate::fast_path::answers::{ClientCall, Plan};
use crate::fast_path::host::Proposal;
use bytes::Bytes;
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyBytes;
use std::sync::Arc;

/// Group, request id, payload.
pub type PyProposal<'py> = (u64, u64, Bound<'py, PyBytes>);
/// The first request id, then the fields of `AnswerPlan` in `flotta_consensus/api.py`.
pub type PyPlan<'py> = (u64, u64, u64, u64, u64, u64, Bound<'py, PyBytes>, Vec<u64>, u64);

/// A plan is for several proposals, whose request ids follow each other. Some proposals have no plan. The plans are in
/// the order of the proposals. ValueError if a request id is 0, or if the size of a payload is invalid.
pub fn proposals(
    given: &[PyProposal<'_>],
    plans: Vec<PyPlan<'_>>,
    bytes_max: u64,
) -> PyResult<Vec<Proposal>> {
    let mut asked = plans.into_iter().flat_map(asked).peekable();
    let taken = given.iter().map(|(group, request, payload)| {
        if *request == 0 {
            return Err(PyValueError::new_err(format!("request_id of a proposal to group {group} is 0")));
        }
        let payload = entry(payload, bytes_max, || format!("payload of request {request}"))?;
        let asked = asked.next_if(|(number, _)| number == request).map(|(_, asked)| asked);
        Ok((*group, *request, payload, asked))
    });
    taken.collect()
}

/// The payload of a log entry. ValueError with `name` if it is empty or too long.
pub fn entry(payload: &Bound<'_, PyBytes>, bytes_max: u64, name: impl FnOnce() -> String) -> PyResult<Bytes> {
    let bytes = payload.as_bytes();
    if bytes.is_empty() || bytes.len() as u64 > bytes_max {
        let text = format!("{} has {} bytes, it must have from 1 to {bytes_max}", name(), bytes.len());
        return Err(PyValueError::new_err(text));
    }
    Ok(Bytes::copy_from_slice(bytes))
}

fn asked(plan: PyPlan<'_>) -> impl Iterator<Item = (u64, ClientCall)> {
    let (first, link, applied, group_ms, revision_base, time_ms, shard_id, calls, unlocked) = plan;
    let shard_id = shard_id.as_bytes().to_vec();
    let stored_ids = Default::default();
    let plan =
        Arc::new(Plan { link, applied, unlocked, group_ms, revision_base, time_ms, shard_id, stored_ids });
    let asked = (first..).zip(calls).filter(|(_, call)| *call != 0);
    asked.map(move |(request, call)| (request, ClientCall { plan: plan.clone(), call }))
}
