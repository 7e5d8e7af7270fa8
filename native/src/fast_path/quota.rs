//! What a credential has used of the limits of one grant. The router and Python share one `Quota` for it.
//!
//! A request that exceeds a limit is admitted. Later ones that use the same limit are refused until the excess is paid
//! back. Watches get the keys that requests leave: both are charged to a second bucket, for which only watches wait.

use crate::locks::lock;
use crate::proto::Fields;
use std::sync::{Arc, Mutex};

/// A credential may use this much of a limit at once.
const AHEAD_MS: f64 = 1_000.0;
pub const UNITS: [&str; 3] = ["requests", "bytes", "keys"];
const KEYS: usize = 2;

/// An amount of each of `UNITS`.
pub type Usage = [u64; 3];

/// What a request counts. `bytes`: of its key and value. `txn`: its transaction, if it has one, with so many `queries`.
pub fn usage_of(only_reads: bool, bytes: usize, txn: Option<&[u8]>, queries: usize) -> Usage {
    let keys = txn.map_or(1, |txn| Fields(txn).count() + queries);
    [1, if only_reads { 0 } else { bytes as u64 }, keys as u64]
}

/// Times are those of Python's monotonic clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct Quota {
    /// For each second. 0: no limit.
    pub limits: Usage,
    /// When all that was used is paid back.
    repaid_ms: [f64; 3],
    /// The bucket of watches. Its debt is kept in keys, so a raised limit repays it sooner.
    used_keys: f64,
    used_keys_ms: f64,
}

impl Quota {
    /// The first unit whose limit refuses this request, and for how many milliseconds.
    pub fn excess(&self, usage: Usage, now_ms: f64) -> Option<(usize, f64)> {
        let units = (0..UNITS.len()).filter(|unit| self.limits[*unit] > 0 && usage[*unit] > 0);
        units.map(|unit| (unit, self.repaid_ms[unit] - now_ms - AHEAD_MS)).find(|(_, wait_ms)| *wait_ms > 0.0)
    }

    pub fn charge(&mut self, usage: Usage, now_ms: f64) {
        for ((repaid_ms, limit), amount) in self.repaid_ms.iter_mut().zip(self.limits).zip(usage) {
            if limit > 0 {
                *repaid_ms = repaid_ms.max(now_ms) + amount as f64 * 1_000.0 / limit as f64;
            }
        }
        if self.limits[KEYS] > 0 {
            self.charge_watch(usage[KEYS], now_ms);
        }
    }

    /// The keys that watches may send now; negative while in debt.
    pub fn free_keys(&mut self, now_ms: f64) -> f64 {
        let per_second = self.limits[KEYS] as f64;
        let passed_ms = (now_ms - self.used_keys_ms).max(0.0); // the other thread may have read its clock later
        self.used_keys = (self.used_keys - passed_ms * per_second / 1_000.0).max(0.0);
        self.used_keys_ms += passed_ms;
        per_second - self.used_keys
    }

    pub fn charge_watch(&mut self, keys: u64, now_ms: f64) {
        self.free_keys(now_ms);
        self.used_keys += keys as f64;
    }
}

/// A quota, on the clock of the router.
#[derive(Debug, Clone)]
pub struct Meter {
    quota: Arc<Mutex<Quota>>,
    offset_ms: f64,
}

impl Meter {
    /// `now_ms` and `now_us`: the same instant on the quota's clock, and on the router's.
    pub fn new(quota: Arc<Mutex<Quota>>, now_ms: f64, now_us: u64) -> Meter {
        Meter { quota, offset_ms: now_ms - now_us as f64 / 1_000.0 }
    }

    pub fn has_same_quota(&self, other: &Meter) -> bool {
        Arc::ptr_eq(&self.quota, &other.quota)
    }

    /// Whether all these requests would be admitted, one after the other.
    pub fn allows(&self, usages: impl IntoIterator<Item = Usage>, now_us: u64) -> bool {
        let now_ms = self.quota_ms(now_us);
        let mut trial = *lock(&self.quota);
        usages.into_iter().all(|usage| {
            let is_allowed = trial.excess(usage, now_ms).is_none();
            trial.charge(usage, now_ms);
            is_allowed
        })
    }

    pub fn charge(&self, usages: impl IntoIterator<Item = Usage>, now_us: u64) {
        let mut quota = lock(&self.quota);
        usages.into_iter().for_each(|usage| quota.charge(usage, self.quota_ms(now_us)));
    }

    fn quota_ms(&self, now_us: u64) -> f64 {
        now_us as f64 / 1_000.0 + self.offset_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excess_refuses_only_requests_that_use_its_limit() {
        let mut quota = Quota { limits: [0, 10, 0], ..Quota::default() };
        assert_eq!(quota.excess([1, 35, 1], 500.0), None);
        quota.charge([1, 35, 1], 500.0);
        assert_eq!(quota.excess([1, 1, 1], 500.0), Some((1, 2_500.0)));
        assert_eq!((quota.excess([1, 0, 1], 500.0), quota.excess([1, 1, 1], 3_000.0)), (None, None));
    }

    #[test]
    fn requests_delay_watches_but_watches_refuse_no_request() {
        let mut quota = Quota { limits: [0, 0, 10], ..Quota::default() };
        quota.charge([1, 0, 4], 0.0);
        assert_eq!(quota.free_keys(100.0), 7.0);
        quota.charge_watch(500, 100.0);
        assert_eq!((quota.free_keys(99.0), quota.excess([1, 0, 1], 100.0)), (-493.0, None));
    }

    #[test]
    fn meter_charges_on_the_clock_of_the_quota() {
        let quota = Arc::new(Mutex::new(Quota { limits: [2, 0, 0], ..Quota::default() }));
        let meter = Meter::new(quota.clone(), 70_000.0, 5_000);
        assert!(meter.allows([[1, 0, 1]; 3], 5_000) && !meter.allows([[1, 0, 1]; 4], 5_000));
        meter.charge([[1, 0, 1]; 3], 105_000);
        assert_eq!(lock(&quota).excess([1, 0, 1], 70_100.0), Some((0, 500.0)));
    }
}
