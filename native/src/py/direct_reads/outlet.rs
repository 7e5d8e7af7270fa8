//! The way of direct replies to their link. A few are joined into one frame, which is sent without Python. The others
//! go to the link's `Connection`, and count in the node's budget until they are sent.

use crate::fast_path::get_run::Replies;
use crate::py::row_streams::Bytes;
use pyo3::intern;
use pyo3::prelude::*;
use pyo3::types::PyBytes;

pub struct Outlet<'py> {
    pub connection: Bound<'py, PyAny>,
    frame: Vec<u8>,
    frame_bytes_max: usize,
}

impl<'py> Outlet<'py> {
    pub fn new(connection: Bound<'py, PyAny>, frame_bytes_max: usize) -> Self {
        Outlet { connection, frame: Vec::new(), frame_bytes_max }
    }

    /// `frames`: the replies to that many gets.
    pub fn send_gets(&mut self, frames: &[Replies], gets: usize) -> PyResult<()> {
        if self.fits(frames.iter().map(Replies::bytes).sum()) {
            for replies in frames {
                let at = self.frame.len();
                self.frame.resize(at + replies.bytes(), 0);
                replies.write_to(&mut self.frame[at..]);
            }
            return Ok(());
        }
        let serialised = frames.iter().map(|replies| {
            PyBytes::new_with(self.connection.py(), replies.bytes(), |frame| {
                replies.write_to(frame);
                Ok(())
            })
        });
        self.send_counted(serialised.collect::<PyResult<_>>()?, gets)
    }

    pub fn send_scan(&mut self, frame: Bytes<'py>) -> PyResult<()> {
        if self.fits(frame.as_bytes().len()) {
            self.frame.extend_from_slice(frame.as_bytes());
            return Ok(());
        }
        self.send_counted(vec![frame], 1)
    }

    /// The replies that the connection has not got, if there are any.
    pub fn into_frame(self) -> Option<Vec<u8>> {
        (!self.frame.is_empty()).then_some(self.frame)
    }

    fn fits(&self, bytes: usize) -> bool {
        self.frame.len() + bytes <= self.frame_bytes_max
    }

    fn send_counted(&self, frames: Vec<Bytes<'py>>, requests: usize) -> PyResult<()> {
        let name = intern!(self.connection.py(), "answer_frames");
        self.connection.call_method1(name, (frames, requests)).map(drop)
    }
}
