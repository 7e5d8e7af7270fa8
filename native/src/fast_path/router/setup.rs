//! The methods, tables and links that Python gives the router, and the counts that Python reads for metrics.

use super::super::counts::{Counts, Times};
use super::super::links::Links;
use super::super::overdue::Overdue;
use super::super::rates::Rates;
use super::super::request::Method;
use super::super::routed_page::Pages;
use super::super::routes::Table;
use super::{Bounds, Home, Router};
use crate::fast_path::permissions::Permissions;
use std::collections::{HashMap, HashSet};

const HOMES_MAX: usize = 10_000;
const SUSPECTS_MAX: usize = 100_000;

impl<T> Router<T> {
    pub fn new(bounds: Bounds) -> Router<T> {
        Router {
            rates: Rates::new(bounds.tenant_rate, bounds.principal_rate),
            bounds,
            methods: Vec::new(),
            times: Vec::new(),
            permissions: Permissions::default(),
            pages: Pages::default(),
            tables: HashMap::new(),
            map_version: 0,
            homes: HashMap::new(),
            suspects: HashSet::new(),
            stalled_shards: HashSet::new(),
            links: Links::default(),
            jobs: HashMap::new(),
            attempts: HashMap::new(),
            overdue: Overdue::default(),
            late: Vec::new(),
            next_number: 1,
            bytes: 0,
            done: Vec::new(),
            changed: Vec::new(),
            given: 0,
            due_us: u64::MAX,
            needs_turn: false,
            counts: Counts::default(),
        }
    }

    /// Set the methods of the server. A method is known by its position.
    pub fn serve<'a>(&mut self, paths: impl Iterator<Item = &'a str>) {
        self.methods = paths.map(|path| (path.into(), Method::of(path))).collect();
        let slots = vec![0; self.bounds.slots_us.len() + 1];
        self.times = vec![Times { slots, ..Times::default() }; self.methods.len()];
    }

    pub fn set_table(&mut self, name: &str, table: Table) {
        let requests = self.tables.get(name).map_or(0, |before| before.requests);
        self.tables.insert(name.into(), Table { requests, ..table });
    }

    pub fn set_home(&mut self, group: u64, home: Home) {
        if self.homes.len() >= HOMES_MAX {
            self.homes.clear();
        }
        self.homes.insert(group, home);
    }

    pub fn set_suspect(&mut self, group: u64, is_suspect: bool) {
        if self.suspects.len() >= SUSPECTS_MAX {
            self.suspects.clear();
        }
        if is_suspect {
            self.suspects.insert(group);
        } else {
            self.suspects.remove(&group);
        }
    }

    pub fn is_suspect(&self, group: u64) -> bool {
        self.suspects.contains(&group)
    }

    pub fn drop_table(&mut self, name: &str) {
        if let Some(table) = self.tables.remove(name).filter(|table| table.requests > 0) {
            self.counts.tables.push((name.to_owned(), table.requests));
        }
    }

    /// Forget a link that is down. Returns whether the node has answered a request of the router on it.
    pub fn remove_link(&mut self, link: u64, now_us: u64) -> bool {
        self.lose_link(link, "the connection is closed", now_us);
        self.links.remove(link).is_some_and(|link| link.has_answered)
    }

    /// The open calls without those that Python has.
    pub fn calls(&self) -> usize {
        self.jobs.len() - self.given
    }

    pub fn take_counts(&mut self) -> Counts {
        for (name, table) in &mut self.tables {
            if table.requests > 0 {
                self.counts.tables.push((name.to_string(), std::mem::take(&mut table.requests)));
            }
        }
        for ((path, _), times) in self.methods.iter().zip(&mut self.times) {
            if times.slots.iter().any(|count| *count > 0) {
                self.counts.methods.push((path.to_string(), times.clone()));
                *times = Times { slots: vec![0; times.slots.len()], ..Times::default() };
            }
        }
        std::mem::take(&mut self.counts)
    }
}
