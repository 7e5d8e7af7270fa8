//! `ScanTally`: how much the scans of one column family have read. RocksDB counts only for the whole database.

use pyo3::prelude::*;
use std::sync::atomic::{AtomicU64, Ordering};

#[pyclass(module = "flotta_native", frozen)]
#[derive(Default)]
pub struct ScanTally {
    seeks: AtomicU64,
    steps: AtomicU64,
}

#[pymethods]
impl ScanTally {
    #[new]
    fn new() -> Self {
        Self::default()
    }

    pub fn add(&self, seeks: u64, steps: u64) {
        self.seeks.fetch_add(seeks, Ordering::Relaxed);
        self.steps.fetch_add(steps, Ordering::Relaxed);
    }

    fn totals(&self) -> (u64, u64) {
        (self.seeks.load(Ordering::Relaxed), self.steps.load(Ordering::Relaxed))
    }
}
