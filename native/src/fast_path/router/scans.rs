//! Sends the requests for a page of a scan. Python begins a failed page again, so it is left half of the call's time.

use super::{are_admitted, Arrival, Charges, Router, DEFAULT_TABLE};
use crate::fast_path::job::{Job, Part, Work};
use crate::fast_path::page_merge::group_by_node;
use crate::fast_path::request::{Kind, Method, Request};
use crate::fast_path::routes::Route;
use crate::fast_path::scan_call::read_scan;
use bytes::Bytes;
use std::sync::Arc;

impl<T> Router<T> {
    /// Send the requests of a page. `None`: Python has to send them.
    pub(super) fn begin_scan(
        &mut self,
        method: Method,
        arrival: &Arrival<'_>,
        now_us: u64,
    ) -> Option<Job<T>> {
        let (name, mut page, mut request) =
            read_scan(method, arrival.message, self.bounds.requests, &self.pages, &self.tables)?;
        let name = name.unwrap_or(DEFAULT_TABLE);
        let meter = self.permissions.find(arrival.authorization, name, Kind::Scan, now_us)?.meter;
        let table = self.tables.get(name)?;
        let stalled = &self.stalled_shards;
        let is_stalled = |route: &Arc<Route>| !stalled.is_empty() && stalled.contains(route.shard_id());
        let targets: Vec<(u64, Arc<Route>, Vec<u8>)> = if page.is_in_one_shard(table) {
            let route = table.route(&page.start).filter(|route| !is_stalled(route))?;
            let link = self.links.choose(&request, route)?;
            request.kind = page.kind();
            vec![(link, route.clone(), page.range(1.0))]
        } else if table.routes.iter().any(is_stalled) {
            return None;
        } else {
            request.kind = page.merged_kind();
            let (nodes, layout) = group_by_node(table, &request, &mut self.links)?;
            let ranges = page.spread(&nodes, layout, &self.pages)?;
            let route = |head| Arc::new(Route { head, ..Route::default() });
            nodes.into_iter().zip(ranges).map(|(node, range)| (node.link, route(node.head), range)).collect()
        };
        let bytes = targets.iter().map(|(_, _, range)| range.len()).sum();
        let time_us = (self.allowed_us(arrival, bytes)? / 2).min(self.bounds.attempt_us);
        let addresses = targets.iter().map(|(link, ..)| {
            let link = self.links.get(*link)?;
            self.bounds.link_has_capacity(link, targets.len(), bytes).then(|| link.address.clone())
        });
        let addresses: Vec<_> = addresses.collect::<Option<_>>()?;
        let mut charges = Charges::default();
        charges.add(meter.clone(), &request);
        if !are_admitted(&mut self.rates, &charges, &[request], now_us) {
            return None;
        }
        self.bytes += bytes;
        let mut job = Job::new(Work::Scan(Box::new(page)), arrival.method, now_us);
        for ((link, route, range), address) in targets.into_iter().zip(addresses) {
            let kind = Kind::Scan;
            let number = self.next_number;
            let bytes = range.len();
            self.next_number += 2;
            self.attempts.insert(number, (arrival.call, job.parts.len()));
            self.links.put(
                link,
                &Request { value: &range, ..request },
                &route,
                number,
                time_us.div_ceil(1_000),
            );
            job.parts.push(Part {
                kind,
                key: Bytes::new(),
                bytes,
                link,
                address,
                route,
                number,
                delivery: None,
            });
        }
        Some(Job { until_us: now_us + time_us, left: job.parts.len(), meter, ..job })
    }
}
