use super::*;

const MS: u64 = 1_000;
const SECOND: u64 = 1_000 * MS;
const TIMEOUT: u64 = 5 * SECOND;
const BUSY: Request = Request {
    flow: (1, 0),
    running_max: FLOW_RUNNING_MAX,
    cost: 1,
    timeout_us: TIMEOUT,
    is_later_page: false,
};
const QUIET: Request = Request { flow: (2, 0), ..BUSY };
const LATER: Request = Request { is_later_page: true, ..BUSY };

/// A client's scans, a flow, and a node that does one step of work each millisecond. Like a real one, the node
/// alternates between four pages, and cuts a page short after a quarter of the time that it had left.
struct Model {
    pages: u32,
    steps_per_page: u32,
    /// The new scans of each millisecond.
    arrivals: fn(u64) -> u64,
    /// The client's limit for open requests. The others wait there, and their time begins when they are sent.
    window: usize,
    /// Scans without an end, which are there from the start.
    endless: u32,
}

#[derive(Debug, Default)]
struct Outcomes {
    /// Scans, in each second.
    finished: Vec<u32>,
    refused_at_once: u32,
    refused_late: u32,
    last_refusal_ms: u64,
    cut_short: u32,
}

#[derive(Clone, Copy)]
struct Scan {
    steps_left: u32,
    ticket: u64,
    sent_us: u64,
}

impl Model {
    const SHORT: Model =
        Model { pages: 1, steps_per_page: 1, arrivals: |_| 0, window: usize::MAX, endless: 0 };

    fn run(&self) -> Outcomes {
        let mut queue = Admission::new(u64::MAX);
        let mut outcomes = Outcomes { finished: vec![0; 60], ..Outcomes::default() };
        let mut at_node = VecDeque::new();
        let send = |queue: &mut Admission<Scan>, request, steps_left, sent_us| {
            queue.push(request, |ticket| Scan { steps_left, ticket, sent_us }, sent_us);
        };
        (0..self.endless).for_each(|_| send(&mut queue, LATER, u32::MAX, 0));
        for ms in 0..60_000 {
            let now_us = ms * MS;
            for _ in 0..(self.arrivals)(ms) {
                if queue.entries.len() < self.window {
                    send(&mut queue, BUSY, self.pages * self.steps_per_page, now_us);
                }
            }
            while let Some(verdict) = queue.pop(now_us, true, |_| true) {
                match verdict {
                    Verdict::Start(scan) => {
                        at_node.push_back((scan, now_us + (scan.sent_us + TIMEOUT - now_us) / 4));
                        continue;
                    }
                    Verdict::Refuse(scan, _) if scan.sent_us == now_us => outcomes.refused_at_once += 1,
                    Verdict::Refuse(..) => outcomes.refused_late += 1,
                }
                outcomes.last_refusal_ms = ms;
            }
            let Some((mut scan, stop_us)) = at_node.pop_front() else { continue };
            scan.steps_left -= 1;
            let is_whole = scan.steps_left % self.steps_per_page == 0;
            if !is_whole && now_us < stop_us {
                at_node.insert(at_node.len().min(3), (scan, stop_us));
                continue;
            }
            outcomes.cut_short += u32::from(!is_whole);
            queue.leave(scan.ticket, now_us);
            if scan.steps_left == 0 {
                outcomes.finished[ms as usize / 1_000] += 1;
            } else {
                send(&mut queue, LATER, scan.steps_left, now_us);
            }
        }
        assert!(self.endless > 0 || (queue.is_idle() && queue.flows.is_empty() && queue.entries.is_empty()));
        outcomes
    }
}

impl Outcomes {
    /// The rate is near the peak from the third timeout on. It may overshoot until the fifth.
    fn assert_steady(&self, peak: u32) {
        assert!(self.finished[15..40].iter().all(|finished| *finished >= peak * 3 / 4), "{self:?}");
        assert!(self.finished[25..40].iter().all(|finished| *finished <= peak * 5 / 4), "{self:?}");
    }
}

/// For 40 s, one scan arrives in each period.
fn every<const PERIOD_MS: u64>(ms: u64) -> u64 {
    u64::from(ms < 40_000 && ms % PERIOD_MS == 0)
}

#[test]
fn burst_that_fits_its_timeout_is_not_refused() {
    let arrivals = |ms| if ms == 0 { 1_500 } else { 0 };
    for (pages, steps_per_page) in [(1, 3), (3, 1)] {
        let outcomes = Model { pages, steps_per_page, arrivals, ..Model::SHORT }.run();
        assert_eq!(outcomes.finished.iter().sum::<u32>(), 1_500, "{outcomes:?}");
    }
}

#[test]
fn overload_keeps_the_rate_and_refuses_the_excess_at_once() {
    let outcomes = Model { arrivals: |ms| 3 * every::<1>(ms), ..Model::SHORT }.run();
    outcomes.assert_steady(1_000);
    assert!(outcomes.refused_at_once > 5 * outcomes.refused_late, "{outcomes:?}");
    assert!(outcomes.last_refusal_ms <= 40_000, "{outcomes:?}");
}

#[test]
fn overload_finishes_scans_of_several_pages_steadily() {
    Model { pages: 3, steps_per_page: 3, arrivals: every::<3>, ..Model::SHORT }.run().assert_steady(111);
    Model { pages: 6, steps_per_page: 2, arrivals: every::<4>, ..Model::SHORT }.run().assert_steady(83);
}

#[test]
fn scans_finish_steadily_if_the_backlog_is_at_the_client() {
    let outcomes = Model { pages: 3, arrivals: every::<1>, window: 3_500, ..Model::SHORT }.run();
    outcomes.assert_steady(333);
}

#[test]
fn few_pages_are_cut_short_although_little_time_is_left() {
    let outcomes = Model { steps_per_page: 10, arrivals: every::<3>, ..Model::SHORT }.run();
    outcomes.assert_steady(100);
    assert!(outcomes.finished[..40].iter().all(|finished| *finished >= 90), "{outcomes:?}");
    assert!(outcomes.cut_short < 1_000, "{outcomes:?}");
}

#[test]
fn endless_scans_do_not_starve_new_ones_after_an_overload() {
    let arrivals = |ms| if ms < 10_000 { 3 } else { u64::from(ms % 20 == 0) };
    let outcomes = Model { arrivals, endless: 100, ..Model::SHORT }.run();
    assert!(outcomes.last_refusal_ms < 15_000, "{outcomes:?}");
    assert!(outcomes.finished[30..].iter().all(|finished| *finished >= 45), "{outcomes:?}");
}

fn push(queue: &mut Admission<u64>, request: Request, count: usize, now_us: u64) -> Vec<u64> {
    (0..count).map(|_| queue.push(request, |ticket| ticket, now_us)).collect()
}

fn verdicts(queue: &mut Admission<u64>, now_us: u64) -> Vec<Verdict<u64>> {
    std::iter::from_fn(|| queue.pop(now_us, true, |_| true)).collect()
}

#[test]
fn late_request_refuses_none_with_a_much_longer_timeout() {
    let short = Request { timeout_us: 160 * MS, ..BUSY };
    let mut queue = Admission::new(u64::MAX);
    push(&mut queue, BUSY, 1, 0);
    let late = push(&mut queue, short, 1, 0)[0];
    assert_eq!(queue.pop(150 * MS, false, |_| true), None);
    let now_us = queue.due_us().unwrap();
    assert_eq!(queue.pop(now_us, false, |_| true), Some(Verdict::Refuse(late, 150 * MS + 1)));
    push(&mut queue, BUSY, 99, now_us);
    assert_eq!(queue.pop(now_us, false, |_| true), None);
    let refused = push(&mut queue, short, 1, now_us)[0];
    assert_eq!(queue.pop(now_us, false, |_| true), Some(Verdict::Refuse(refused, 100 * now_us)));
}

#[test]
fn long_scans_do_not_delay_a_new_one_in_a_flow_that_keeps_up() {
    let mut queue = Admission::new(u64::MAX);
    let tickets = [push(&mut queue, BUSY, 3, 0), push(&mut queue, LATER, 3, 0)].concat();
    assert_eq!(verdicts(&mut queue, 2 * SECOND), tickets.into_iter().map(Verdict::Start).collect::<Vec<_>>());
}

/// How many requests start together after the first ones, of which the nth took `took_us(n)`.
fn limit_after(running_max: usize, took_us: impl Fn(u64) -> u64) -> usize {
    let mut queue = Admission::new(u64::MAX);
    let tickets = push(&mut queue, Request { running_max, ..BUSY }, 100, 0);
    let started = verdicts(&mut queue, 0).len();
    for (n, ticket) in (0..).zip(tickets).take(started) {
        queue.leave(ticket, took_us(n));
    }
    verdicts(&mut queue, 0).len()
}

#[test]
fn queueing_at_nodes_lowers_the_limit_but_distance_does_not() {
    assert_eq!(limit_after(FLOW_RUNNING_MAX, |n| n * SLOW_US), FLOW_RUNNING_MIN);
    assert_eq!(limit_after(FLOW_RUNNING_MAX, |_| 2 * SLOW_US), FLOW_RUNNING_MAX);
    assert_eq!(limit_after(2, |n| n * SECOND), 2);
}

#[test]
fn full_flow_does_not_delay_another_one() {
    let mut queue = Admission::new(30);
    let tickets = push(&mut queue, BUSY, 100, 0);
    assert_eq!(std::iter::from_fn(|| queue.pop(0, true, |_| false)).count(), 1);
    verdicts(&mut queue, 0);
    assert_eq!(queue.used(), 21);
    let quiet = push(&mut queue, QUIET, 1, 0)[0];
    assert_eq!(queue.pop(0, false, |_| true), None);
    assert_eq!(verdicts(&mut queue, 0), [Verdict::Start(quiet)]);
    tickets.into_iter().for_each(|ticket| queue.leave(ticket, 0));
    assert_eq!((verdicts(&mut queue, 0), queue.used()), (vec![], 1));
    assert!(!queue.flows.contains_key(&BUSY.flow));
}

#[test]
fn oversized_request_runs_alone_and_is_not_starved() {
    let mut queue = Admission::new(10);
    let running = push(&mut queue, BUSY, 1, 0)[0];
    verdicts(&mut queue, 0);
    assert!(queue.try_extend(running, 4) && !queue.try_extend(running, 6));
    let large = push(&mut queue, Request { cost: 11, ..QUIET }, 1, 0)[0];
    let small = push(&mut queue, BUSY, 1, 0)[0];
    assert_eq!(verdicts(&mut queue, 0), []);
    queue.leave(running, 0);
    assert_eq!(verdicts(&mut queue, 0), [Verdict::Start(large)]);
    queue.leave(large, 0);
    assert_eq!((verdicts(&mut queue, 0), queue.used()), (vec![Verdict::Start(small)], 1));
}

#[test]
fn waiting_requests_are_bounded() {
    let mut queue = Admission::new(1);
    push(&mut queue, BUSY, WAITING_MAX, 0);
    let refused = push(&mut queue, QUIET, 1, 0)[0];
    assert_eq!(queue.pop(0, false, |_| true), Some(Verdict::Refuse(refused, 0)));
}
