//! The guarantee that a read asks a storage node for. `requests/guarantees.py` defines it.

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
#[derive(Default)]
pub struct DemandFields {
    pub consistency: u64,
    pub mode: u64,
    pub session_revision: u64,
    pub staleness_ms_max: u64,
}

impl Demand {
    pub const STRONG: Demand =
        Demand { guarantee: guarantee::LINEARIZABLE, session_revision: 0, staleness_ms_max: 0 };

    /// `None`: a field is invalid.
    pub fn of(fields: &DemandFields) -> Option<Demand> {
        let DemandFields { session_revision, staleness_ms_max, .. } = *fields;
        let is_valid = fields.consistency <= consistency::EVENTUAL
            && fields.mode <= read_mode::LOW_LATENCY
            && staleness_ms_max <= u64::from(u32::MAX);
        let weak = |guarantee| Demand { guarantee, session_revision: 0, staleness_ms_max };
        is_valid.then(|| match (fields.consistency, fields.mode) {
            (consistency::STRONG, _) => Demand::STRONG,
            (_, read_mode::READ_YOUR_WRITES) if session_revision == 0 => Demand::STRONG,
            (_, read_mode::READ_YOUR_WRITES) => Demand { session_revision, ..weak(guarantee::SESSION) },
            (consistency::EVENTUAL, _) if staleness_ms_max == 0 => weak(guarantee::ANY),
            (consistency::EVENTUAL, _) => weak(guarantee::BOUNDED),
            _ => Demand::STRONG,
        })
    }

    pub fn is_strong(&self) -> bool {
        self.guarantee == guarantee::LINEARIZABLE
    }
}
