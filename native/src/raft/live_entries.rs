//! The segments in which each group's needed entries are. All segments before the oldest of them can be deleted.
//!
//! A run is a range of a group's entries that are in one segment. Runs are ordered by index. Their segments may have
//! another order, since old entries are rewritten into new segments.

use std::collections::BTreeMap;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    first: u64,
    segment: u64,
}

#[derive(Debug, Default, Clone)]
struct Runs {
    runs: Vec<Run>,
    last: u64,
}

/// A change of the needed entries. It is noted with its record, and applied when the record's frame is in a segment.
/// `Appended` replaces all entries from `first` on, `Rewritten` only those up to `last`. After `Compacted`, the entries
/// up to and including `index` are no longer needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Appended { group: u64, first: u64, last: u64 },
    Rewritten { group: u64, first: u64, last: u64 },
    Compacted { group: u64, index: u64 },
    Cleared { group: u64 },
}

#[derive(Debug, Default)]
pub struct LiveIndex {
    groups: BTreeMap<u64, Runs>,
}

impl LiveIndex {
    pub fn apply(&mut self, change: Change, segment: u64) {
        match change {
            Change::Appended { group, first, last } => {
                let runs = self.groups.entry(group).or_default();
                runs.runs.retain(|run| run.first < first);
                if runs.runs.last().is_none_or(|run| run.segment != segment) {
                    runs.runs.push(Run { first, segment });
                }
                runs.last = last;
            }
            Change::Rewritten { group, first, last } => self.rewritten(group, first, last, segment),
            Change::Compacted { group, index } => {
                if let Some(runs) = self.groups.get_mut(&group) {
                    if index >= runs.last {
                        self.groups.remove(&group);
                    } else {
                        let covered = runs.runs.iter().take_while(|run| run.first <= index + 1).count();
                        runs.runs.drain(..covered.saturating_sub(1));
                        // Cut the run, or its removed entries would remain when the others are rewritten or replaced.
                        if let Some(run) = runs.runs.first_mut() {
                            run.first = run.first.max(index + 1);
                        }
                    }
                }
            }
            Change::Cleared { group } => {
                self.groups.remove(&group);
            }
        }
    }

    fn rewritten(&mut self, group: u64, first: u64, last: u64, segment: u64) {
        let runs = self.groups.entry(group).or_default();
        let after = runs.runs.iter().rev().find(|run| run.first <= last + 1).map(|run| run.segment);
        let mut rebuilt: Vec<Run> = runs.runs.iter().filter(|run| run.first < first).copied().collect();
        rebuilt.push(Run { first, segment });
        if let Some(after) = after.filter(|_| last < runs.last) {
            rebuilt.push(Run { first: last + 1, segment: after });
        }
        rebuilt.extend(runs.runs.iter().filter(|run| run.first > last + 1));
        rebuilt.dedup_by(|next, run| next.segment == run.segment);
        runs.runs = rebuilt;
        runs.last = runs.last.max(last);
    }

    /// The oldest segment with a needed entry.
    pub fn oldest(&self) -> Option<u64> {
        self.groups.values().flat_map(|runs| &runs.runs).map(|run| run.segment).min()
    }

    /// (group, first, last) for each run in a segment.
    pub fn in_segment(&self, segment: u64) -> Vec<(u64, u64, u64)> {
        let mut found = Vec::new();
        for (group, runs) in &self.groups {
            for (at, run) in runs.runs.iter().enumerate().filter(|(_, run)| run.segment == segment) {
                let last = runs.runs.get(at + 1).map_or(runs.last, |next| next.first - 1);
                found.push((*group, run.first, last));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appends_compactions_and_overwrites_move_the_oldest_segment() {
        let mut live = LiveIndex::default();
        live.apply(Change::Appended { group: 1, first: 2, last: 10 }, 1);
        live.apply(Change::Appended { group: 1, first: 11, last: 20 }, 2);
        assert_eq!(live.oldest(), Some(1));
        live.apply(Change::Compacted { group: 1, index: 9 }, 2);
        assert_eq!(live.oldest(), Some(1));
        live.apply(Change::Compacted { group: 1, index: 10 }, 2);
        assert_eq!(live.oldest(), Some(2));
        live.apply(Change::Appended { group: 1, first: 11, last: 11 }, 3);
        assert_eq!(live.oldest(), Some(3));
        live.apply(Change::Compacted { group: 1, index: 11 }, 3);
        assert_eq!(live.oldest(), None);
    }

    #[test]
    fn partly_compacted_run_pins_nothing_after_a_rewrite() {
        let rewritten = Change::Rewritten { group: 1, first: 7, last: 10 };
        let replaced = Change::Appended { group: 1, first: 7, last: 8 };
        for moved in [rewritten, replaced] {
            let mut live = LiveIndex::default();
            live.apply(Change::Appended { group: 1, first: 2, last: 10 }, 1);
            live.apply(Change::Compacted { group: 1, index: 6 }, 1);
            live.apply(moved, 2);
            assert_eq!(live.oldest(), Some(2), "{moved:?}");
        }
    }

    #[test]
    fn rewriting_moves_a_part_and_keeps_the_rest_where_it_is() {
        let mut live = LiveIndex::default();
        live.apply(Change::Appended { group: 1, first: 2, last: 10 }, 1);
        live.apply(Change::Appended { group: 1, first: 11, last: 20 }, 2);
        live.apply(Change::Rewritten { group: 1, first: 2, last: 5 }, 3);
        assert_eq!(live.in_segment(1), vec![(1, 6, 10)]);
        assert_eq!(live.in_segment(2), vec![(1, 11, 20)]);
        live.apply(Change::Rewritten { group: 1, first: 6, last: 10 }, 3);
        assert_eq!(live.in_segment(1), vec![]);
        assert_eq!(live.in_segment(3), vec![(1, 2, 10)]);
        live.apply(Change::Cleared { group: 1 }, 3);
        assert_eq!(live.oldest(), None);
    }
}
