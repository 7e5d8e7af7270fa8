//! `Quota`: what a credential has used of its limits. `flotta_native.pyi` documents its methods.

use crate::fast_path::quota::{self, Usage, UNITS};
use crate::locks::lock;
use pyo3::prelude::*;
use std::sync::{Arc, Mutex};

#[pyclass(frozen, module = "flotta_native")]
#[derive(Default)]
pub struct Quota(pub Arc<Mutex<quota::Quota>>);

#[pymethods]
impl Quota {
    #[new]
    fn new() -> Self {
        Quota::default()
    }

    fn set_limits(&self, limits: Usage) {
        lock(&self.0).limits = limits;
    }

    fn excess(&self, usage: Usage, now_ms: f64) -> Option<(&'static str, u64, f64)> {
        let quota = lock(&self.0);
        quota.excess(usage, now_ms).map(|(unit, wait_ms)| (UNITS[unit], quota.limits[unit], wait_ms))
    }

    fn charge(&self, usage: Usage, now_ms: f64) {
        lock(&self.0).charge(usage, now_ms);
    }

    fn keys_per_second(&self) -> u64 {
        let [_, _, keys] = lock(&self.0).limits;
        keys
    }

    fn free_keys(&self, now_ms: f64) -> f64 {
        lock(&self.0).free_keys(now_ms)
    }

    fn charge_watch(&self, keys: u64, now_ms: f64) {
        lock(&self.0).charge_watch(keys, now_ms);
    }
}
