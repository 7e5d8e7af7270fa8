//! `LinkHub`: links to other processes of the cluster. `send_many` takes many frames at once, and `poll` returns many.

use super::host::RaftHost;
use super::tls::ClientTls;
use crate::link::hub::{Event, EventKind, Hub};
use crate::link::options::Options;
use crate::link::queue::Body;
use crate::link::{dial, wire};
use crate::memory::LARGE_BYTES;
use bytes::Bytes;
use pyo3::exceptions::{PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use pyo3::types::{PyBool, PyBytes, PyList, PyString, PyTuple};
use std::sync::Arc;
use std::time::Duration;

pub const LINK_HELLO: u8 = 0;
pub const LINK_UP: u8 = 1;
pub const LINK_REFUSED: u8 = 2;
pub const LINK_FRAME: u8 = 3;
pub const LINK_DOWN: u8 = 4;
pub const LINK_SILENT: u8 = 5;

#[pyclass(frozen, module = "flotta_native")]
pub struct LinkHub {
    pub hub: Arc<Hub>,
}

#[pyclass(frozen, get_all, module = "flotta_native")]
pub struct LinkStats {
    links: u64,
    frames_in: u64,
    frames_out: u64,
    bytes_in: u64,
    bytes_out: u64,
    not_taken: u64,
    raft_frames_in: u64,
    raft_frames_out: u64,
    raft_frames_lost: u64,
    turned_away: u64,
    wakes: u64,
}

fn checked_greeting<'a>(name: &str, bytes: &'a Bound<'_, PyBytes>) -> PyResult<&'a [u8]> {
    let bytes = bytes.as_bytes();
    let max = wire::GREETING_BYTES_MAX;
    if bytes.len() > max {
        return Err(PyValueError::new_err(format!("{name} has {} bytes, allowed are {max}", bytes.len())));
    }
    Ok(bytes)
}

pub fn event_tuple<'py>(py: Python<'py>, event: &Event) -> PyResult<Bound<'py, PyTuple>> {
    let (kind, data) = match &event.what {
        EventKind::Hello { purpose, hello } => {
            let data = (purpose, PyBytes::new(py, hello), event.link.peer.clone());
            (LINK_HELLO, data.into_pyobject(py)?.into_any())
        }
        EventKind::Up(greeting) => (LINK_UP, PyBytes::new(py, greeting).into_any()),
        EventKind::Refused(reason) => (LINK_REFUSED, PyString::new(py, reason).into_any()),
        EventKind::Frame(body) => (LINK_FRAME, PyBytes::new(py, body).into_any()),
        EventKind::Silent(is_silent) => (LINK_SILENT, PyBool::new(py, *is_silent).to_owned().into_any()),
        EventKind::Down(reason) => (LINK_DOWN, PyString::new(py, reason).into_any()),
    };
    (kind, event.link.number, data).into_pyobject(py)
}

#[pymethods]
impl LinkHub {
    #[new]
    #[pyo3(signature = (
        *, frame_bytes_max=64 << 20, unsent_bytes_max=64 << 20, unread_bytes_max=32 << 20, connections_max=1_024,
        hello_timeout_ms=5_000, keepalive_ms=10_000, keepalive_timeout_ms=5_000, suspect_ms=None,
    ))]
    #[allow(clippy::too_many_arguments)]
    fn new(
        frame_bytes_max: usize,
        unsent_bytes_max: usize,
        unread_bytes_max: usize,
        connections_max: usize,
        hello_timeout_ms: u64,
        keepalive_ms: u64,
        keepalive_timeout_ms: u64,
        suspect_ms: Option<u64>,
    ) -> PyResult<Self> {
        let options = Options {
            frame_bytes_max,
            unsent_bytes_max,
            unread_bytes_max,
            connections_max,
            hello_timeout: Duration::from_millis(hello_timeout_ms),
            keepalive: Duration::from_millis(keepalive_ms),
            keepalive_timeout: Duration::from_millis(keepalive_timeout_ms),
            suspect_after: suspect_ms.map(Duration::from_millis),
        };
        options.check().map_err(PyValueError::new_err)?;
        Ok(LinkHub { hub: Hub::new(options)? })
    }

    fn notify_fd(&self) -> i32 {
        self.hub.event.fd()
    }

    fn poll<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyList>> {
        let events = py.detach(|| self.hub.poll());
        let list = PyList::empty(py);
        for event in &events {
            list.append(event_tuple(py, event)?)?;
        }
        Ok(list)
    }

    #[pyo3(signature = (address, purpose, hello, *, timeout_ms, tls=None))]
    fn connect(
        &self,
        py: Python<'_>,
        address: &str,
        purpose: &str,
        hello: &Bound<'_, PyBytes>,
        timeout_ms: u64,
        tls: Option<&Bound<'_, ClientTls>>,
    ) -> PyResult<u64> {
        if purpose.len() > wire::PURPOSE_BYTES_MAX {
            let bytes = purpose.len();
            let max = wire::PURPOSE_BYTES_MAX;
            return Err(PyValueError::new_err(format!("purpose has {bytes} bytes, allowed are {max}")));
        }
        let hello = checked_greeting("hello", hello)?;
        let within = Duration::from_millis(timeout_ms);
        let tls = tls.map(|tls| tls.get().tls.clone());
        Ok(py.detach(|| dial::connect(&self.hub, address, tls, purpose, hello, within)))
    }

    fn accept(&self, link: u64, greeting: &Bound<'_, PyBytes>) -> PyResult<()> {
        self.hub.accept(link, checked_greeting("greeting", greeting)?);
        Ok(())
    }

    fn refuse(&self, link: u64, reason: &str) {
        self.hub.refuse(link, reason);
    }

    fn send_many(&self, py: Python<'_>, frames: Vec<(u64, Bound<'_, PyBytes>)>) -> Vec<u64> {
        let bodies = frames.iter().map(|(link, frame)| match frame.as_bytes() {
            small if small.len() < LARGE_BYTES => (*link, Body::Borrowed(small)),
            // The I/O thread drops it without the GIL, so Python frees it during a later native call.
            _ => (*link, Body::Shared(Bytes::from_owner(PyBackedBytes::from(frame.clone())))),
        });
        let bodies = bodies.collect();
        py.detach(|| self.hub.send_many(bodies)).into_iter().map(|place| frames[place].0).collect()
    }

    fn unsent_bytes(&self, link: u64) -> usize {
        self.hub.link(link).map_or(0, |link| link.unsent_bytes())
    }

    fn close(&self, link: u64, reason: &str) {
        self.hub.close(link, reason);
    }

    fn shut_down(&self, py: Python<'_>) {
        py.detach(|| self.hub.shut_down());
    }

    fn attach_raft(&self, py: Python<'_>, host: &Bound<'_, RaftHost>) -> PyResult<()> {
        let host = host.get();
        if host.manual {
            return Err(PyRuntimeError::new_err("a host in manual mode is driven by hand, its frames too"));
        }
        let mailbox = host.runner.mailbox.clone();
        if py.detach(|| self.hub.raft.attach(&self.hub, mailbox)) {
            return Ok(());
        }
        Err(PyRuntimeError::new_err("another host is attached"))
    }

    fn detach_raft(&self, py: Python<'_>) {
        py.detach(|| self.hub.raft.detach(&self.hub, "it takes no Raft messages any more"));
    }

    fn bind_raft(&self, py: Python<'_>, link: u64, node_num: u32) -> PyResult<()> {
        py.detach(|| self.hub.raft.bind(&self.hub, link, node_num)).map_err(PyRuntimeError::new_err)
    }

    fn accept_raft(
        &self,
        py: Python<'_>,
        link: u64,
        greeting: &Bound<'_, PyBytes>,
        node_num: u32,
    ) -> PyResult<()> {
        let greeting = checked_greeting("greeting", greeting)?;
        py.detach(|| self.hub.raft.accept(&self.hub, link, greeting, node_num))
            .map_err(PyRuntimeError::new_err)
    }

    fn peer_clocks(&self) -> Vec<(u32, u64, u64)> {
        self.hub.raft.clocks()
    }

    fn set_clock_offset(&self, ahead_of_monotonic_ms: u64) {
        self.hub.set_clock_offset(ahead_of_monotonic_ms);
    }

    fn stats(&self) -> LinkStats {
        let counters = &self.hub.counters;
        LinkStats {
            links: self.hub.links() as u64,
            frames_in: counters.frames_in.get(),
            frames_out: counters.frames_out.get(),
            bytes_in: counters.bytes_in.get(),
            bytes_out: counters.bytes_out.get(),
            not_taken: counters.not_taken.get(),
            raft_frames_in: counters.raft_frames_in.get(),
            raft_frames_out: counters.raft_frames_out.get(),
            raft_frames_lost: counters.raft_frames_lost.get(),
            turned_away: counters.turned_away.get(),
            wakes: counters.wakes.get(),
        }
    }
}

impl Drop for LinkHub {
    fn drop(&mut self) {
        self.hub.shut_down();
    }
}
