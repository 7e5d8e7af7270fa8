//! `LoopWatchdog`. `flotta_native.pyi` documents its methods.

use crate::watchdog::{Cause, Watchdog};
use pyo3::prelude::*;

#[pyclass(frozen, module = "flotta_native")]
pub struct LoopWatchdog(Watchdog);

#[pymethods]
impl LoopWatchdog {
    #[new]
    fn new() -> PyResult<Self> {
        Ok(LoopWatchdog(Watchdog::start()?))
    }

    fn heartbeat(&self) -> Option<&'static str> {
        self.0.heartbeat().map(Cause::code)
    }

    fn stop(&self) {
        self.0.stop();
    }
}
