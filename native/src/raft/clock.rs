//! The clock by which a Raft host delays entries and commit notices: the system's, or in manual mode one that the
//! caller sets. It never goes back.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

pub enum Clock {
    System,
    Manual { origin: Instant, passed_us: AtomicU64 },
}

impl Clock {
    pub fn manual() -> Clock {
        Clock::Manual { origin: Instant::now(), passed_us: AtomicU64::new(0) }
    }

    pub fn now(&self) -> Instant {
        match self {
            Clock::System => Instant::now(),
            Clock::Manual { origin, passed_us } => {
                *origin + Duration::from_micros(passed_us.load(Ordering::Relaxed))
            }
        }
    }

    /// Set the time since the clock was made. The system's clock ignores this.
    pub fn set_us(&self, us: u64) {
        if let Clock::Manual { passed_us, .. } = self {
            passed_us.fetch_max(us, Ordering::Relaxed);
        }
    }

    /// The time since the clock was made, in manual mode.
    pub fn us_at(&self, at: Instant) -> Option<u64> {
        match self {
            Clock::System => None,
            Clock::Manual { origin, .. } => u64::try_from(at.duration_since(*origin).as_micros()).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_clock_advances_only_when_set() {
        let clock = Clock::manual();
        let began = clock.now();
        assert_eq!(clock.now(), began);
        clock.set_us(1_500);
        assert_eq!(clock.now() - began, Duration::from_micros(1_500));
        clock.set_us(20);
        assert_eq!(clock.us_at(clock.now() + Duration::from_millis(5)), Some(6_500));
    }

    #[test]
    fn system_clock_cannot_be_set() {
        let before = Instant::now();
        Clock::System.set_us(3_600_000_000);
        assert!(Clock::System.now() >= before && Clock::System.now() <= Instant::now());
        assert_eq!(Clock::System.us_at(before), None);
    }
}
