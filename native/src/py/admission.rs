//! `Admission`: the rule of `crate::admission` for Python. `flotta_native.pyi` documents its methods.

use crate::admission::{self, Request, Verdict, FLOW_RUNNING_MAX};
use pyo3::prelude::*;

#[pyclass(module = "flotta_native")]
pub struct Admission(admission::Admission<u64>);

/// A negative time is 0.
fn micros(ms: f64) -> u64 {
    (ms * 1_000.0) as u64
}

#[pymethods]
impl Admission {
    #[new]
    fn new(capacity: u64) -> Self {
        Admission(admission::Admission::new(capacity))
    }

    fn push(
        &mut self,
        flow: (i64, i64),
        running_max: Option<usize>,
        cost: u64,
        timeout_ms: f64,
        is_later_page: bool,
        now_ms: f64,
    ) -> u64 {
        let flow = (flow.0 as u64, flow.1 as u64);
        let running_max = running_max.unwrap_or(FLOW_RUNNING_MAX).clamp(1, FLOW_RUNNING_MAX);
        let request = Request { flow, running_max, cost, timeout_us: micros(timeout_ms), is_later_page };
        self.0.push(request, |ticket| ticket, micros(now_ms))
    }

    fn pop(&mut self, now_ms: f64) -> Option<(u64, Option<u64>)> {
        self.0.pop(micros(now_ms), true, |_| true).map(|verdict| match verdict {
            Verdict::Start(ticket) => (ticket, None),
            Verdict::Refuse(ticket, wait_us) => (ticket, Some(wait_us.div_ceil(1_000))),
        })
    }

    fn try_extend(&mut self, ticket: u64, cost: u64) -> bool {
        self.0.try_extend(ticket, cost)
    }

    fn leave(&mut self, ticket: u64, now_ms: f64) {
        self.0.leave(ticket, micros(now_ms));
    }

    fn used(&self) -> u64 {
        self.0.used()
    }

    fn due_ms(&self) -> Option<u64> {
        self.0.due_us().map(|due_us| due_us.div_ceil(1_000))
    }
}
