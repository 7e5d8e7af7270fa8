//! Sends the requests for a page of a scan. The scanner retries a failed page, so it is left half of the call's time.

use super::{are_admitted, Arrival, Charges, Router};
use crate::fast_path::job::{Job, Part, Work};
use crate::fast_path::request::{Kind, Method, Request};
use crate::fast_path::routed_page::{group_by_node, Layout, RoutedPage, HEADROOM};
use crate::fast_path::routes::Route;
use crate::fast_path::scan_call::read_scan;
use bytes::Bytes;
use std::sync::Arc;

impl<T> Router<T> {
    /// Send the requests of a page. `None`: the page needs the scanner.
    pub(super) fn begin_scan(
        &mut self,
        method: Method,
        arrival: &Arrival<'_>,
        now_us: u64,
    ) -> Option<Job<T>> {
        let is_query = method.kind == Some(Kind::ScanIndex);
        let completed = if is_query { self.pages.ranges.complete(arrival.message) } else { None };
        let message = completed.as_deref().unwrap_or(arrival.message);
        let (name, page, mut request) =
            read_scan(method, message, self.bounds.requests, self.pages.limits, &self.tables)?;
        let meter = self.permissions.find(arrival.authorization, name, Kind::Scan, now_us)?.meter;
        let table = self.tables.get(name)?;
        let stalled = &self.stalled_shards;
        let is_stalled = |route: &Arc<Route>| !stalled.is_empty() && stalled.contains(route.shard_id());
        let tags = if table.has_tags { &page.tags[..] } else { &[] };
        let mut layout = Layout::new();
        let targets: Vec<(u64, Arc<Route>, f64)> = if table.places.len() == 1 || tags.len() == 1 {
            let route = table
                .route(tags.first().map_or(&[][..], Vec::as_slice))
                .filter(|route| !is_stalled(route))?;
            request.kind = page.kind;
            vec![(self.links.choose(&request, route)?, route.clone(), 1.0)]
        } else if !tags.is_empty() || table.routes.iter().any(is_stalled) {
            return None; // the scanner asks only the shards of these tags, and waits for a stalled one
        } else if page.count_only && page.tokens.continues() {
            return None; // it has had too many keys to read, so the nodes would most likely stop again
        } else {
            let nodes;
            (nodes, layout) = group_by_node(table, &request, &mut self.links)?;
            let route = |head| Arc::new(Route { head, ..Route::default() });
            let share = |shards: usize| shards as f64 / layout.len() as f64;
            nodes.into_iter().map(|node| (node.link, route(node.head), share(node.shards))).collect()
        };
        let reply_bytes = targets.iter().map(|(.., share)| page.bytes_for(share * HEADROOM)).sum();
        let _reserved = self.pages.reserve(reply_bytes)?;
        let with_range = |(link, route, share)| (link, route, page.request(share, HEADROOM));
        let targets: Vec<_> = targets.into_iter().map(with_range).collect();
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
        let tenant = request.caller.tenant.into();
        let principal = request.caller.principal.into();
        let page = RoutedPage { page, layout, tenant, principal, _reserved };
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
