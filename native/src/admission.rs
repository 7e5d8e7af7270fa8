//! Admission control at a gateway: which waiting request starts next, and which is refused. The gRPC server uses it for
//! scans and queries, and Python for the pages, snapshots and commits that it runs. It uses no clock.
//!
//! Each client has flows for each table. They are served round-robin, and none can take all the capacity. A flow runs
//! fewer requests at once while they queue at the nodes.
//!
//! A flow starts its requests in order. But once one is late, or a later page of a scan has waited for half of its
//! time, later pages go first until no first page waits. Otherwise an overloaded flow would begin ever more scans, and
//! finish none.
//!
//! Load shedding: a request that has waited for 15/16 of its time is *late*. It is refused, because its work would
//! probably be wasted. That proves its flow overloaded for such timeouts. Until the flow is empty, it then refuses at
//! once the requests with a similar or shorter timeout that would wait for over 7/8 of it. So no estimate refuses a
//! burst that fits in its timeout.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// As many as the calls of a gRPC port.
const WAITING_MAX: usize = 50_000;
pub const FLOW_RUNNING_MAX: usize = 32;
const FLOW_RUNNING_MIN: usize = 4;
/// A request that takes this much longer than the fastest of its flow has probably queued at a node.
const SLOW_US: u64 = 250_000;
/// The same, as a part of the time that it had left. Nodes cut a page short after a quarter of that.
const SLOW_PARTS: u64 = 8;
/// One of so many starts is in order, so that long scans cannot starve new ones.
const IN_ORDER_EVERY: u64 = 16;

/// A client, and a table or the counts of one.
pub type FlowKey = (u64, u64);

#[derive(Debug, Clone, Copy)]
pub struct Request {
    pub flow: FlowKey,
    /// The first request of a flow sets this for all.
    pub running_max: usize,
    /// Its part of the capacity. A request that exceeds the capacity runs alone.
    pub cost: u64,
    pub timeout_us: u64,
    pub is_later_page: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict<T> {
    Start(T),
    /// With the time in µs that it has waited, or would have.
    Refuse(T, u64),
}

/// A request that waits or runs.
struct Entry {
    request: Request,
    arrived_us: u64,
    started_us: Option<u64>,
}

impl Entry {
    fn late_us(&self) -> u64 {
        self.arrived_us.saturating_add(self.request.timeout_us - self.request.timeout_us / 16)
    }
}

/// The first pages that wait in a flow, or the later ones.
struct Line<T> {
    /// By ticket, each with `started` at its arrival.
    waiting: BTreeMap<u64, (T, u64)>,
    started: u64,
}

struct Flow<T> {
    /// Indexed by `is_later_page`.
    lines: [Line<T>; 2],
    running: usize,
    running_max: usize,
    used: u64,
    fastest_us: u64,
    /// The longest wait of a late request since the flow was empty.
    late_wait_us: u64,
    prefers_later_pages: bool,
    is_in_order: bool,
}

impl<T> Flow<T> {
    fn new(running_max: usize) -> Flow<T> {
        Flow {
            lines: [(); 2].map(|()| Line { waiting: BTreeMap::new(), started: 0 }),
            running: 0,
            running_max,
            used: 0,
            fastest_us: u64::MAX,
            late_wait_us: 0,
            prefers_later_pages: false,
            is_in_order: false,
        }
    }

    /// The ticket of the request that starts next.
    fn choose(&mut self, entries: &HashMap<u64, Entry>, now_us: u64) -> Option<u64> {
        let [first, later] = self.lines.each_ref().map(|line| line.waiting.keys().next().copied());
        self.prefers_later_pages &= first.is_some();
        let Some((first, later)) = first.zip(later) else { return first.or(later) };
        let Entry { request, arrived_us, .. } = entries[&later];
        let is_urgent = now_us.saturating_sub(arrived_us) > request.timeout_us / 2;
        self.prefers_later_pages |= is_urgent;
        let starts = self.lines[0].started + self.lines[1].started;
        let goes_first = is_urgent || (self.prefers_later_pages && starts % IN_ORDER_EVERY > 0);
        Some(if goes_first { later } else { first.min(later) })
    }

    /// How long a new request would wait, at the rate of starts since the oldest one of its line arrived.
    fn expected_wait_us(&self, request: &Request, entries: &HashMap<u64, Entry>, now_us: u64) -> u64 {
        let line = &self.lines[usize::from(request.is_later_page)];
        let Some((oldest, (_, started_before))) = line.waiting.first_key_value() else { return 0 };
        let waited_us = now_us.saturating_sub(entries[oldest].arrived_us);
        waited_us * line.waiting.len() as u64 / (line.started - started_before + 1)
    }

    fn adjust_limit(&mut self, entry: &Entry, started_us: u64, now_us: u64) {
        let took_us = now_us.saturating_sub(started_us);
        let left_us = entry.request.timeout_us.saturating_sub(started_us.saturating_sub(entry.arrived_us));
        self.fastest_us = self.fastest_us.min(took_us);
        let is_slow = took_us - self.fastest_us > SLOW_US.min(left_us / SLOW_PARTS);
        let wanted = if is_slow { self.running_max - 1 } else { self.running_max + 1 };
        self.running_max = wanted.max(FLOW_RUNNING_MIN).min(entry.request.running_max);
    }
}

/// `T` is kept with a request until its verdict.
pub struct Admission<T> {
    capacity: u64,
    used: u64,
    /// By ticket. Tickets are in the order of arrival.
    entries: HashMap<u64, Entry>,
    newest: u64,
    flows: HashMap<FlowKey, Flow<T>>,
    /// Has each flow with waiting requests once. The first one is served next.
    order: VecDeque<FlowKey>,
    /// When each waiting request is late, and its ticket.
    timers: BTreeSet<(u64, u64)>,
    refused: Vec<Verdict<T>>,
}

impl<T> Admission<T> {
    pub fn new(capacity: u64) -> Admission<T> {
        Admission {
            capacity,
            used: 0,
            entries: HashMap::new(),
            newest: 0,
            flows: HashMap::new(),
            order: VecDeque::new(),
            timers: BTreeSet::new(),
            refused: Vec::new(),
        }
    }

    /// Whether `pop` has nothing to do.
    pub fn is_idle(&self) -> bool {
        self.order.is_empty() && self.refused.is_empty()
    }

    pub fn waiting(&self) -> usize {
        self.timers.len()
    }

    /// The cost of all running requests.
    pub fn used(&self) -> u64 {
        self.used
    }

    /// When to call `pop` even if nothing else happens.
    pub fn due_us(&self) -> Option<u64> {
        self.timers.first().map(|(late_us, _)| late_us.saturating_add(1))
    }

    /// Add a request, and return its ticket for `leave`. `pop` returns its verdict.
    pub fn push(&mut self, request: Request, item: impl FnOnce(u64) -> T, now_us: u64) -> u64 {
        self.newest += 1;
        let ticket = self.newest;
        let flow = self.flows.entry(request.flow).or_insert_with(|| Flow::new(request.running_max));
        if !std::mem::replace(&mut flow.is_in_order, true) {
            self.order.push_back(request.flow);
        }
        if flow.lines.iter().all(|line| line.waiting.is_empty()) {
            flow.late_wait_us = 0;
        }
        let wait_us = flow.expected_wait_us(&request, &self.entries, now_us);
        let is_overloaded = flow.late_wait_us > request.timeout_us / 2;
        if self.timers.len() >= WAITING_MAX || (is_overloaded && wait_us > request.timeout_us / 8 * 7) {
            self.refused.push(Verdict::Refuse(item(ticket), wait_us));
            return ticket;
        }
        let line = &mut flow.lines[usize::from(request.is_later_page)];
        line.waiting.insert(ticket, (item(ticket), line.started));
        let entry = Entry { request, arrived_us: now_us, started_us: None };
        self.timers.insert((entry.late_us(), ticket));
        self.entries.insert(ticket, entry);
        ticket
    }

    /// The next verdict. Nothing starts without `may_start`. While `is_within_share` is false for its next request,
    /// a flow runs only one at a time.
    pub fn pop(
        &mut self,
        now_us: u64,
        may_start: bool,
        is_within_share: impl Fn(&T) -> bool,
    ) -> Option<Verdict<T>> {
        if let Some(&(_, ticket)) = self.timers.first().filter(|(late_us, _)| *late_us < now_us) {
            let (entry, flow, item) = self.stop_waiting(ticket)?;
            let waited_us = now_us - entry.arrived_us;
            flow.late_wait_us = flow.late_wait_us.max(waited_us);
            flow.prefers_later_pages = true;
            return Some(Verdict::Refuse(item, waited_us));
        }
        if !self.refused.is_empty() || !may_start {
            return self.refused.pop();
        }
        let free = self.capacity.saturating_sub(self.used);
        for _ in 0..self.order.len() {
            let key = self.order.pop_front()?;
            let flow = self.flows.get_mut(&key).expect("a flow of the order exists");
            let Some(ticket) = flow.choose(&self.entries, now_us) else {
                flow.is_in_order = false;
                self.remove_if_unused(key);
                continue;
            };
            let request = self.entries[&ticket].request;
            let (item, _) = &flow.lines[usize::from(request.is_later_page)].waiting[&ticket];
            let may_grow = flow.running < flow.running_max && flow.used / 2 <= free && is_within_share(item);
            if flow.running > 0 && !may_grow {
                self.order.push_back(key);
            } else if self.used > 0 && request.cost > free {
                self.order.push_front(key); // cheaper requests must not starve this one
                return None;
            } else {
                self.order.push_back(key);
                return self.start(ticket, now_us);
            }
        }
        None
    }

    /// Add to the cost of a running request, if that much is free.
    pub fn try_extend(&mut self, ticket: u64, cost: u64) -> bool {
        let fits = self.used + cost <= self.capacity;
        let Some(entry) = self.entries.get_mut(&ticket).filter(|_| fits) else { return false };
        entry.request.cost += cost;
        self.flows.get_mut(&entry.request.flow).expect("the flow of an entry exists").used += cost;
        self.used += cost;
        true
    }

    /// End a request, whether it waits, runs or was refused.
    pub fn leave(&mut self, ticket: u64, now_us: u64) {
        let Some(started_us) = self.entries.get(&ticket).and_then(|entry| entry.started_us) else {
            self.stop_waiting(ticket);
            return;
        };
        let entry = self.entries.remove(&ticket).expect("it has started");
        let flow = self.flows.get_mut(&entry.request.flow).expect("the flow of an entry exists");
        flow.running -= 1;
        flow.used -= entry.request.cost;
        flow.adjust_limit(&entry, started_us, now_us);
        self.used -= entry.request.cost;
        self.remove_if_unused(entry.request.flow);
    }

    fn start(&mut self, ticket: u64, now_us: u64) -> Option<Verdict<T>> {
        let (entry, flow, item) = self.stop_waiting(ticket)?;
        flow.lines[usize::from(entry.request.is_later_page)].started += 1;
        flow.running += 1;
        flow.used += entry.request.cost;
        self.used += entry.request.cost;
        self.entries.insert(ticket, Entry { started_us: Some(now_us), ..entry });
        Some(Verdict::Start(item))
    }

    fn stop_waiting(&mut self, ticket: u64) -> Option<(Entry, &mut Flow<T>, T)> {
        let entry = self.entries.remove(&ticket)?;
        self.timers.remove(&(entry.late_us(), ticket));
        let flow = self.flows.get_mut(&entry.request.flow)?;
        let (item, _) = flow.lines[usize::from(entry.request.is_later_page)].waiting.remove(&ticket)?;
        Some((entry, flow, item))
    }

    fn remove_if_unused(&mut self, key: FlowKey) {
        if self.flows.get(&key).is_some_and(|flow| flow.running == 0 && !flow.is_in_order) {
            self.flows.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests;
