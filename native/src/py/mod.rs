//! The Python module `flotta_native`. `flotta_native.pyi` documents it, and a test compares the two.
//!
//! Each attribute or method of a Python object that this code looks up is declared there by a `Protocol`. Write its name
//! with `intern!`, or as a field of a `FromPyObject` struct, where `tests/unit/native/test_native_protocols.py` finds it.

mod admission;
mod appender;
mod applier;
mod block_counter;
mod block_counts;
mod changes;
mod checks;
mod commit;
mod direct_reads;
mod disk;
mod hash;
mod host;
mod index;
mod lanes;
mod link;
mod node_scan;
mod owned_keys;
mod page;
mod polled;
mod proposals;
mod quota;
mod read_lane;
mod router;
mod row_streams;
mod rpc;
mod rpc_values;
mod scan;
mod scan_reader;
mod scan_tally;
mod shard_view;
mod snappy;
mod tls;
mod values;
mod watchdog;

use crate::peer::Peer;
use crate::raft::catch_up::FollowerStatus;
use crate::raft::error::{Fatal, OpenError};
use crate::raft::failpoints;
use crate::raft::host::{GroupStatus, Membership};
use crate::raft::log::LogStats;
use crate::raft::out::Reason;
use pyo3::exceptions::{PyException, PyOSError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::PyTuple;

pyo3::create_exception!(flotta_native, LogCorruption, PyException, "The log is corrupt before its end.");
pyo3::create_exception!(flotta_native, HostFailed, PyException, "The host has ended.");
pyo3::create_exception!(flotta_native, FailpointReached, PyException, "The simulated process died here.");

const APPLY_NORMAL: u8 = 0;
const APPLY_EMPTY: u8 = 1;
const APPLY_CONF: u8 = 2;
const APPLY_SNAPSHOT: u8 = 3;
const APPLY_ANSWERED: u8 = 4;
const APPLY_FAST_PATH: u8 = 5;
const APPLY_RUN: u8 = 6;

fn open_error(error: OpenError) -> PyErr {
    match error {
        OpenError::Corruption(text) => LogCorruption::new_err(text),
        OpenError::Io(error) => error.into(),
        OpenError::Invalid(text) => PyValueError::new_err(text),
        // A failing disk is an ordinary error during the start, since nothing is acknowledged yet.
        OpenError::Fatal(Fatal::Disk(text)) => PyOSError::new_err(text),
        OpenError::Fatal(fatal) => fatal_error(fatal),
    }
}

fn fatal_error(fatal: Fatal) -> PyErr {
    match fatal {
        Fatal::Failpoint(_) => FailpointReached::new_err(fatal.to_string()),
        _ => HostFailed::new_err(fatal.to_string()),
    }
}

/// The native half of Flotta.
#[pymodule]
fn flotta_native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    let py = module.py();
    let numbers = [
        ("APPLY_NORMAL", APPLY_NORMAL),
        ("APPLY_EMPTY", APPLY_EMPTY),
        ("APPLY_CONF", APPLY_CONF),
        ("APPLY_SNAPSHOT", APPLY_SNAPSHOT),
        ("APPLY_ANSWERED", APPLY_ANSWERED),
        ("APPLY_FAST_PATH", APPLY_FAST_PATH),
        ("APPLY_RUN", APPLY_RUN),
        ("DROP_NOT_LEADER", Reason::NotLeader as u8),
        ("DROP_OVERLOADED", Reason::Overloaded as u8),
        ("DROP_UNKNOWN_GROUP", Reason::UnknownGroup as u8),
        ("DROP_CONF_PENDING", Reason::ConfPending as u8),
        ("DROP_LOST", Reason::Lost as u8),
        ("DROP_NO_LEADER", Reason::NoLeader as u8),
        ("DROP_INVALID", Reason::Invalid as u8),
        ("ROLE_FOLLOWER", 0),
        ("ROLE_CANDIDATE", 1),
        ("ROLE_LEADER", 2),
        ("ROLE_PRE_CANDIDATE", 3),
        ("EVENT_OPEN", rpc::EVENT_OPEN),
        ("EVENT_MESSAGE", rpc::EVENT_MESSAGE),
        ("EVENT_HALF_CLOSE", rpc::EVENT_HALF_CLOSE),
        ("EVENT_CANCELLED", rpc::EVENT_CANCELLED),
        ("EVENT_DRAINED", rpc::EVENT_DRAINED),
        ("LINK_HELLO", link::LINK_HELLO),
        ("LINK_UP", link::LINK_UP),
        ("LINK_REFUSED", link::LINK_REFUSED),
        ("LINK_FRAME", link::LINK_FRAME),
        ("LINK_DOWN", link::LINK_DOWN),
        ("LINK_SILENT", link::LINK_SILENT),
    ];
    for (name, number) in numbers {
        module.add(name, number)?;
    }
    module.add("LINK_NOT_SPOKEN", crate::link::connection::NOT_SPOKEN)?;
    module.add("TIME_BOUNDS_US", PyTuple::new(py, crate::metrics::BOUNDS_US)?)?;
    module.add("FAILPOINTS", PyTuple::new(py, failpoints::ALL)?)?;
    module.add("LogCorruption", py.get_type::<LogCorruption>())?;
    module.add("Refused", py.get_type::<checks::Refused>())?;
    module.add("HostFailed", py.get_type::<HostFailed>())?;
    module.add("FailpointReached", py.get_type::<FailpointReached>())?;
    module.add_function(wrap_pyfunction!(hash::key_hashes, module)?)?;
    module.add_function(wrap_pyfunction!(snappy::snappy_pack, module)?)?;
    module.add_function(wrap_pyfunction!(snappy::snappy_unpack, module)?)?;
    module.add_function(wrap_pyfunction!(scan::read_rows, module)?)?;
    module.add_function(wrap_pyfunction!(scan::armada_rows, module)?)?;
    module.add_function(wrap_pyfunction!(changes::encode_changes, module)?)?;
    module.add_function(wrap_pyfunction!(tls::chain_problem, module)?)?;
    module.add_class::<Membership>()?;
    module.add_class::<FollowerStatus>()?;
    module.add_class::<GroupStatus>()?;
    module.add_class::<LogStats>()?;
    module.add_class::<polled::Polled>()?;
    module.add_class::<appender::FileAppender>()?;
    module.add_class::<watchdog::LoopWatchdog>()?;
    module.add_class::<disk::SimDisk>()?;
    module.add_class::<index::IndexEncoder>()?;
    module.add_class::<row_streams::RowStream>()?;
    module.add_class::<scan_tally::ScanTally>()?;
    module.add_class::<node_scan::NodeScan>()?;
    module.add_class::<page::Page>()?;
    module.add_class::<scan_reader::ScanReader>()?;
    module.add_class::<block_counts::BlockCounts>()?;
    module.add_class::<checks::RequestRules>()?;
    module.add_class::<Peer>()?;
    module.add_class::<applier::Applier>()?;
    module.add_class::<applier::AppliedRun>()?;
    module.add_class::<tls::ServerTls>()?;
    module.add_class::<tls::ClientTls>()?;
    module.add_class::<rpc_values::RpcStats>()?;
    module.add_class::<rpc::RpcServer>()?;
    module.add_class::<link::LinkStats>()?;
    module.add_class::<link::LinkHub>()?;
    module.add_class::<admission::Admission>()?;
    module.add_class::<quota::Quota>()?;
    module.add_class::<router::FastPathRouter>()?;
    module.add_class::<commit::CommitAttempt>()?;
    module.add_class::<lanes::FastPathLanes>()?;
    module.add_class::<direct_reads::DirectReads>()?;
    module.add_class::<host::RaftHost>()
}
