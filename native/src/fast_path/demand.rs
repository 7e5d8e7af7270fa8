//! The guarantee that a read asks a storage node for.

use super::refusal::{Checked, Rule};
use crate::schema::{consistency, guarantee, read_mode};

/// A field is 0 if the read does not ask for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Demand {
    /// A `flotta.storage.v1.ReadGuarantee`.
    pub guarantee: u64,
    pub session_revision: u64,
    pub staleness_ms_max: u64,
}

/// The fields of a `flotta.storage.v1.Operation` that decide its `Demand`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct DemandFields {
    pub consistency: u64,
    pub mode: u64,
    pub session_revision: u64,
    pub staleness_ms_max: u64,
}

impl DemandFields {
    pub fn check(&self) -> Checked {
        Rule::UnknownValue.at_most("consistency", self.consistency, consistency::EVENTUAL)?;
        Rule::UnknownValue.at_most("read_mode", self.mode, read_mode::LOW_LATENCY)
    }

    /// Whether a follower may serve the read.
    pub fn any_replica(&self) -> bool {
        self.consistency == consistency::EVENTUAL && !Demand::of(self).is_strong()
    }
}

impl Demand {
    pub const STRONG: Demand =
        Demand { guarantee: guarantee::LINEARIZABLE, session_revision: 0, staleness_ms_max: 0 };

    /// The weakest guarantee that fulfils the fields.
    pub fn of(fields: &DemandFields) -> Demand {
        let DemandFields { session_revision, staleness_ms_max, .. } = *fields;
        let weak = |guarantee| Demand { guarantee, session_revision: 0, staleness_ms_max };
        match (fields.consistency, fields.mode) {
            (consistency::STRONG, _) => Demand::STRONG,
            (_, read_mode::READ_YOUR_WRITES) if session_revision == 0 => Demand::STRONG,
            (_, read_mode::READ_YOUR_WRITES) => Demand { session_revision, ..weak(guarantee::SESSION) },
            (consistency::EVENTUAL, _) if staleness_ms_max == 0 => weak(guarantee::ANY),
            (consistency::EVENTUAL, _) => weak(guarantee::BOUNDED),
            _ => Demand::STRONG,
        }
    }

    /// Whether a state can answer without a read barrier. `staleness_ms`: since its newest barrier began.
    pub fn is_met_locally(&self, revision: u64, staleness_ms: Option<u64>) -> bool {
        let is_fresh =
            self.staleness_ms_max == 0 || staleness_ms.is_some_and(|ms| ms <= self.staleness_ms_max);
        !self.is_strong() && revision >= self.session_revision && is_fresh
    }

    pub fn is_strong(&self) -> bool {
        self.guarantee == guarantee::LINEARIZABLE
    }
}
