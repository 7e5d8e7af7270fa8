//! Admission control for scans and index queries. Each reserves memory for a full page in the fast path's router, so
//! only a few run at once. The others wait here, where they cost only their request.
//!
//! Each connection has a lane for each table. Lanes take turns, and one lane cannot fill the router.
//!
//! A lane starts its pages in order. But a later page of a scan goes first once it has waited for half of its time.
//! Otherwise an overloaded lane would begin ever more scans, and finish none.
//!
//! Load shedding: a scan that has waited for nearly all of its time is refused, because its work would probably be
//! wasted. That proves its lane overloaded for such timeouts. Until the lane is empty, it then refuses at once the scans
//! with a similar or shorter timeout that would wait for over 7/8 of it, and so miss their deadline too. No estimate
//! ever refuses a burst that fits in its timeout.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::time::{Duration, Instant};

const LANE_RUNNING_MAX: usize = 32;
const LANE_RUNNING_MIN: usize = 4;
/// A scan that takes this much longer than the fastest of its lane lowers the lane's limit. It has probably queued at a
/// node, which cuts late scans short, and a count then starts over.
const SLOW: Duration = Duration::from_millis(250);
/// A scan is late if it has waited this many times as long as it has left.
const LATE_RATIO: u32 = 16;
/// A late scan says nothing about scans that may wait over this many times as long as it did.
const SIMILAR_RATIO: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct LaneKey {
    pub connection: u64,
    pub table_hash: u64,
}

/// Which page of its scan a call asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Page {
    First,
    Later,
}

/// Identifies a scan that waits or runs. Its owner passes it to `leave` exactly once.
#[derive(Debug)]
pub struct Place {
    lane: LaneKey,
    number: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    Start(T),
    Refuse(T),
}

struct Waiting<T> {
    item: T,
    since: Instant,
    deadline: Option<Instant>,
    /// `Lane::started` at its arrival.
    started_before: u64,
}

impl<T> Waiting<T> {
    fn is_past_half(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now + now.saturating_duration_since(self.since) > deadline)
    }
}

struct Lane<T> {
    waiting: BTreeMap<u64, Waiting<T>>,
    /// Those of `waiting` that are later pages.
    later_pages: BTreeSet<u64>,
    /// Scans that have their verdict, and have not left, with the start of those that were not refused.
    running: HashMap<u64, Option<Instant>>,
    running_max: usize,
    fastest: Duration,
    started: u64,
    /// The mean time between two starts. It is set only while the lane is overloaded.
    interval: Option<Duration>,
    /// The longest wait of a late scan during this overload.
    late_wait: Duration,
    is_in_order: bool,
}

impl<T> Lane<T> {
    fn new() -> Lane<T> {
        Lane {
            waiting: BTreeMap::new(),
            later_pages: BTreeSet::new(),
            running: HashMap::new(),
            running_max: LANE_RUNNING_MAX,
            fastest: Duration::MAX,
            started: 0,
            interval: None,
            late_wait: Duration::ZERO,
            is_in_order: false,
        }
    }

    fn adjust_limit(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let wanted = if took > self.fastest + SLOW { self.running_max - 1 } else { self.running_max + 1 };
        self.running_max = wanted.clamp(LANE_RUNNING_MIN, LANE_RUNNING_MAX);
    }

    fn is_too_long(&self, page: Page, deadline: Option<Instant>, now: Instant) -> bool {
        let Some((interval, deadline)) = self.interval.zip(deadline) else { return false };
        let timeout = deadline.saturating_duration_since(now);
        let ahead = match page {
            Page::First => self.waiting.len(),
            Page::Later => self.later_pages.len(),
        };
        timeout <= self.late_wait * SIMILAR_RATIO && interval.saturating_mul(ahead as u32) > timeout / 8 * 7
    }

    fn remove(&mut self, number: u64) -> Option<Waiting<T>> {
        self.later_pages.remove(&number);
        self.waiting.remove(&number)
    }

    fn pop(&mut self, now: Instant) -> Option<Verdict<T>> {
        let urgent = self.later_pages.first().filter(|number| self.waiting[number].is_past_half(now));
        let number = *urgent.or(self.waiting.keys().next())?;
        let first = self.remove(number)?;
        let waited = now.saturating_duration_since(first.since);
        let is_late = first.deadline.is_some_and(|deadline| now + waited / LATE_RATIO > deadline);
        if is_late || self.interval.is_some() {
            self.interval = Some(waited / (self.started - first.started_before + 1) as u32);
        }
        if is_late {
            self.late_wait = self.late_wait.max(waited);
            self.running.insert(number, None);
            return Some(Verdict::Refuse(first.item));
        }
        self.running.insert(number, Some(now));
        self.started += 1;
        Some(Verdict::Start(first.item))
    }
}

/// The server's limits for calls and their bytes bound it.
pub struct ScanQueue<T> {
    lanes: HashMap<LaneKey, Lane<T>>,
    /// Has each lane with waiting scans once. The first one has the next turn.
    order: VecDeque<LaneKey>,
    refused: Vec<T>,
    newest: u64,
}

impl<T> Default for ScanQueue<T> {
    fn default() -> ScanQueue<T> {
        ScanQueue { lanes: HashMap::new(), order: VecDeque::new(), refused: Vec::new(), newest: 0 }
    }
}

impl<T> ScanQueue<T> {
    /// Whether no scan waits for its verdict.
    pub fn is_idle(&self) -> bool {
        self.order.is_empty() && self.refused.is_empty()
    }

    pub fn waiting(&self) -> usize {
        self.lanes.values().map(|lane| lane.waiting.len()).sum()
    }

    /// Add a scan. `pop` returns its verdict.
    pub fn push(
        &mut self,
        key: LaneKey,
        page: Page,
        item: T,
        deadline: Option<Instant>,
        now: Instant,
    ) -> Place {
        self.newest += 1;
        let lane = self.lanes.entry(key).or_insert_with(Lane::new);
        if lane.waiting.is_empty() {
            lane.interval = None;
            lane.late_wait = Duration::ZERO;
        }
        if lane.is_too_long(page, deadline, now) {
            lane.running.insert(self.newest, None);
            self.refused.push(item);
        } else {
            lane.waiting
                .insert(self.newest, Waiting { item, since: now, deadline, started_before: lane.started });
            if page == Page::Later {
                lane.later_pages.insert(self.newest);
            }
            if !std::mem::replace(&mut lane.is_in_order, true) {
                self.order.push_back(key);
            }
        }
        Place { lane: key, number: self.newest }
    }

    /// The next verdict. `has_capacity`: the router can take a scan. While `has_turn` is false for its first scan, a lane
    /// runs only one at a time.
    pub fn pop(
        &mut self,
        now: Instant,
        has_capacity: bool,
        has_turn: impl Fn(&T) -> bool,
    ) -> Option<Verdict<T>> {
        if let Some(item) = self.refused.pop() {
            return Some(Verdict::Refuse(item));
        }
        if !has_capacity {
            return None;
        }
        for _ in 0..self.order.len() {
            let key = self.order.pop_front()?;
            let lane = self.lanes.get_mut(&key).expect("a lane of the order exists");
            let Some((_, first)) = lane.waiting.first_key_value() else {
                lane.is_in_order = false;
                self.remove_if_unused(key);
                continue;
            };
            self.order.push_back(key);
            if lane.running.is_empty() || (lane.running.len() < lane.running_max && has_turn(&first.item)) {
                return lane.pop(now);
            }
        }
        None
    }

    pub fn leave(&mut self, place: Place, now: Instant) {
        let lane = self.lanes.get_mut(&place.lane).expect("the lane of a place exists");
        lane.remove(place.number);
        if let Some(Some(started)) = lane.running.remove(&place.number) {
            lane.adjust_limit(now.saturating_duration_since(started));
        }
        self.remove_if_unused(place.lane);
    }

    fn remove_if_unused(&mut self, key: LaneKey) {
        if self.lanes.get(&key).is_some_and(|lane| lane.running.is_empty() && !lane.is_in_order) {
            self.lanes.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: LaneKey = LaneKey { connection: 1, table_hash: 0 };
    const QUIET: LaneKey = LaneKey { connection: 2, table_hash: 0 };

    #[derive(Debug, Default, PartialEq)]
    struct Outcomes {
        started: usize,
        refused_at_once: usize,
        refused_late: usize,
    }

    /// One scan runs each millisecond. `arrivals` gives the new ones of each millisecond. Their timeout is 1 s.
    fn simulate(arrivals: impl Fn(u64) -> usize) -> Outcomes {
        let began = Instant::now();
        let mut queue = ScanQueue::default();
        let mut places = HashMap::new();
        let mut outcomes = Outcomes::default();
        for ms in 0..30_000 {
            let now = began + Duration::from_millis(ms);
            for n in 0..arrivals(ms) {
                places.insert(
                    (ms, n),
                    queue.push(BUSY, Page::First, (ms, n), Some(now + Duration::from_secs(1)), now),
                );
            }
            let before = outcomes.started;
            while let Some(verdict) = queue.pop(now, outcomes.started == before, |_| true) {
                match verdict {
                    Verdict::Start(_) => outcomes.started += 1,
                    Verdict::Refuse((arrived, _)) if arrived == ms => outcomes.refused_at_once += 1,
                    Verdict::Refuse(_) => outcomes.refused_late += 1,
                }
                let (Verdict::Start(id) | Verdict::Refuse(id)) = verdict;
                queue.leave(places.remove(&id).unwrap(), now);
            }
        }
        assert!(queue.is_idle() && queue.lanes.is_empty());
        outcomes
    }

    #[test]
    fn burst_that_fits_its_timeout_is_not_refused() {
        let outcomes = simulate(|ms| if ms == 0 { 900 } else { 0 });
        assert_eq!(outcomes, Outcomes { started: 900, ..Outcomes::default() });
    }

    #[test]
    fn overload_keeps_the_rate_and_refuses_the_excess_at_once() {
        let outcomes = simulate(|ms| if ms < 20_000 { 3 } else { 0 });
        assert!(outcomes.started >= 20_000, "{outcomes:?}");
        assert!(outcomes.refused_at_once > 10 * outcomes.refused_late, "{outcomes:?}");
    }

    #[test]
    fn late_scan_refuses_no_scan_with_a_much_longer_timeout() {
        let short = Duration::from_millis(100);
        let began = Instant::now();
        let now = began + short;
        let mut queue = ScanQueue::default();
        queue.push(BUSY, Page::First, "late", Some(now), began);
        queue.push(BUSY, Page::First, "long", None, began);
        assert_eq!(queue.pop(now, true, |_| true), Some(Verdict::Refuse("late")));
        for _ in 0..100 {
            queue.push(BUSY, Page::First, "long", Some(now + 10 * short), now);
        }
        assert_eq!(queue.pop(now, false, |_| true), None);
        queue.push(BUSY, Page::First, "short", Some(now + short), now);
        assert_eq!(queue.pop(now, false, |_| true), Some(Verdict::Refuse("short")));
    }

    #[test]
    fn overloaded_lane_finishes_the_scans_that_it_begins() {
        const PAGES: u32 = 3;
        let began = Instant::now();
        let mut queue = ScanQueue::default();
        let mut places = HashMap::new();
        let mut finished = 0;
        for ms in 0..30_000 {
            // One page runs each millisecond, which is a third of what the new scans need.
            let now = began + Duration::from_millis(ms);
            let deadline = Some(now + Duration::from_secs(1));
            places.insert(ms, queue.push(BUSY, Page::First, (ms, 1), deadline, now));
            while let Some(verdict) = queue.pop(now, true, |_| true) {
                let (Verdict::Start((scan, pages)) | Verdict::Refuse((scan, pages))) = verdict;
                queue.leave(places.remove(&scan).unwrap(), now);
                if matches!(verdict, Verdict::Refuse(_)) {
                    continue;
                }
                if pages == PAGES {
                    finished += 1;
                } else {
                    places.insert(scan, queue.push(BUSY, Page::Later, (scan, pages + 1), deadline, now));
                }
                break;
            }
        }
        assert!(finished * PAGES > 27_000, "{finished}");
    }

    #[test]
    fn long_scans_do_not_delay_a_new_one_in_a_lane_that_keeps_up() {
        let now = Instant::now();
        let deadline = Some(now + Duration::from_secs(1));
        let mut queue = ScanQueue::default();
        queue.push(BUSY, Page::First, "new", deadline, now);
        queue.push(BUSY, Page::Later, "long", deadline, now);
        let soon = now + Duration::from_millis(400);
        assert_eq!(queue.pop(soon, true, |_| true), Some(Verdict::Start("new")));
    }

    /// How many scans start together after the first ones, of which the nth took `took(n)`.
    fn limit_after(took: impl Fn(u32) -> Duration) -> usize {
        let now = Instant::now();
        let mut queue = ScanQueue::default();
        let places: Vec<_> = (0..100).map(|_| queue.push(BUSY, Page::First, (), None, now)).collect();
        let started = std::iter::from_fn(|| queue.pop(now, true, |_| true)).count();
        for (n, place) in (0..).zip(places).take(started) {
            queue.leave(place, now + took(n));
        }
        std::iter::from_fn(|| queue.pop(now, true, |_| true)).count()
    }

    #[test]
    fn queueing_at_nodes_lowers_the_limit_but_distance_does_not() {
        assert_eq!(limit_after(|n| n * SLOW), LANE_RUNNING_MIN);
        assert_eq!(limit_after(|_| 2 * SLOW), LANE_RUNNING_MAX);
    }

    #[test]
    fn full_lane_does_not_delay_another_one() {
        let now = Instant::now();
        let mut queue = ScanQueue::default();
        let places: Vec<_> = (0..100).map(|_| queue.push(BUSY, Page::First, "busy", None, now)).collect();
        assert_eq!(std::iter::from_fn(|| queue.pop(now, true, |_| false)).count(), 1);
        assert_eq!(std::iter::from_fn(|| queue.pop(now, true, |_| true)).count(), LANE_RUNNING_MAX - 1);
        queue.push(QUIET, Page::First, "quiet", None, now);
        assert_eq!(queue.pop(now, false, |_| true), None);
        assert_eq!(queue.pop(now, true, |_| true), Some(Verdict::Start("quiet")));
        places.into_iter().for_each(|place| queue.leave(place, now));
        assert_eq!(queue.pop(now, true, |_| true), None);
        assert!(!queue.lanes.contains_key(&BUSY));
    }
}
