//! `FileAppender`. `flotta_native.pyi` documents its methods.

use crate::appender::Appender;
use pyo3::prelude::*;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[pyclass(frozen, module = "flotta_native")]
pub struct FileAppender(Appender);

#[pymethods]
impl FileAppender {
    #[new]
    #[pyo3(signature = (dir, *, queued_bytes_max, files_max))]
    fn new(dir: PathBuf, queued_bytes_max: usize, files_max: usize) -> PyResult<Self> {
        Ok(FileAppender(Appender::new(dir, queued_bytes_max, files_max)?))
    }

    fn append(&self, name: &str, head: &[u8], data: &[u8]) -> bool {
        self.0.append(name, [head, data].concat())
    }

    fn flush(&self, py: Python<'_>) {
        py.detach(|| self.0.flush());
    }

    fn take_failures(&self) -> BTreeMap<String, i32> {
        self.0.take_failures()
    }
}
