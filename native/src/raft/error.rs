//! Errors of the host: an `OpenError` stops the start, a `Fatal` error ends the host.

use std::fmt;
use std::io;

#[derive(Debug)]
pub enum OpenError {
    /// The log is corrupt before its end; the text names file and offset.
    Corruption(String),
    Io(io::Error),
    /// An invalid option, or applied indexes that contradict the log.
    Invalid(String),
    Fatal(Fatal),
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        OpenError::Io(error)
    }
}

impl From<Fatal> for OpenError {
    fn from(fatal: Fatal) -> Self {
        OpenError::Fatal(fatal)
    }
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Corruption(text) | OpenError::Invalid(text) => f.write_str(text),
            OpenError::Io(error) => write!(f, "{error}"),
            OpenError::Fatal(fatal) => write!(f, "{fatal}"),
        }
    }
}

/// The host cannot continue. A failed write or sync is not retried, since its effect on the disk is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fatal {
    Disk(String),
    /// The log lacks entries that this replica has acknowledged.
    Outdated(String),
    /// A panic in the Raft core, or a broken invariant of the host.
    Broken(String),
    /// Manual mode: a failpoint has ended the simulated process.
    Failpoint(&'static str),
    /// No failure: the host was asked to stop, and takes no more calls.
    Stopped,
}

impl Fatal {
    pub fn disk(what: &str, error: &io::Error) -> Fatal {
        Fatal::Disk(format!("{what}: {error}"))
    }
}

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fatal::Disk(text) => write!(f, "the log cannot be written: {text}"),
            Fatal::Outdated(text) => write!(
                f,
                "this data directory is an older copy: {text}; start the newest data directory, or replace this node"
            ),
            Fatal::Broken(text) => write!(f, "broken invariant: {text}"),
            Fatal::Failpoint(name) => write!(f, "failpoint {name} was reached"),
            Fatal::Stopped => f.write_str("the host is stopped"),
        }
    }
}
