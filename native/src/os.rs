//! The system calls that differ between Linux and macOS.
//!
//! Two more differences need no code. On macOS, `File::sync_data` and `sync_all` already use `F_FULLFSYNC`, and tokio
//! and socket2 create their sockets with `SO_NOSIGPIPE`.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;

/// Wakes Python's event loop from another thread. Its descriptor is readable from the first `notify` until `clear`.
/// Python only waits on the descriptor, and never reads it.
pub struct Wakeup {
    reader: File,
    /// `None`: `reader` is an eventfd, which serves as both ends.
    writer: Option<File>,
}

impl Wakeup {
    #[cfg(target_os = "linux")]
    pub fn new() -> io::Result<Wakeup> {
        use std::os::fd::FromRawFd;
        // SAFETY: the call takes no pointers.
        match unsafe { libc::eventfd(0, libc::EFD_NONBLOCK | libc::EFD_CLOEXEC) } {
            -1 => Err(io::Error::last_os_error()),
            // SAFETY: the descriptor is open, and has no other owner.
            fd => Ok(Wakeup { reader: unsafe { File::from_raw_fd(fd) }, writer: None }),
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub fn new() -> io::Result<Wakeup> {
        Wakeup::socket_pair()
    }

    /// The portable implementation.
    pub fn socket_pair() -> io::Result<Wakeup> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Wakeup { reader: OwnedFd::from(reader).into(), writer: Some(OwnedFd::from(writer).into()) })
    }

    pub fn fd(&self) -> RawFd {
        self.reader.as_raw_fd()
    }

    pub fn notify(&self) {
        // This fails only if the counter or the socket is full, and then the descriptor is already readable.
        let _ = self.writer.as_ref().unwrap_or(&self.reader).write(&1u64.to_ne_bytes());
    }

    pub fn clear(&self) {
        // An eventfd returns its whole count in eight bytes, so it is read only once.
        let mut buffer = [0; 64];
        while (&self.reader).read(&mut buffer).is_ok_and(|bytes| bytes == buffer.len()) {}
    }
}

/// The clock of Python's `time.monotonic`. On macOS that is `mach_absolute_time`, which stops while the machine sleeps.
pub fn monotonic_ms() -> u64 {
    #[cfg(target_vendor = "apple")]
    let clock = libc::CLOCK_UPTIME_RAW;
    #[cfg(not(target_vendor = "apple"))]
    let clock = libc::CLOCK_MONOTONIC;
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: fills a live local; this clock always exists.
    unsafe { libc::clock_gettime(clock, &mut now) };
    now.tv_sec as u64 * 1000 + now.tv_nsec as u64 / 1_000_000
}

/// A seed from the system's random source, through `ring`, which knows the call for each system.
pub fn random_seed() -> io::Result<u64> {
    let mut bytes = [0; 8];
    let source = rustls::crypto::ring::default_provider().secure_random;
    source.fill(&mut bytes).map_err(|_| io::Error::other("the system's random source failed"))?;
    Ok(u64::from_le_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_readable(wakeup: &Wakeup) -> bool {
        let mut poll = libc::pollfd { fd: wakeup.fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: one live local, no waiting.
        unsafe { libc::poll(&mut poll, 1, 0) == 1 }
    }

    #[test]
    fn wakeup_is_readable_from_notify_until_clear() {
        for wakeup in [Wakeup::new().unwrap(), Wakeup::socket_pair().unwrap()] {
            wakeup.clear();
            // Eight notifications fill the buffer of `clear` exactly, and the last count overflows a socket.
            for count in [1, 8, 9, 30_000] {
                assert!(!is_readable(&wakeup));
                (0..count).for_each(|_| wakeup.notify());
                assert!(is_readable(&wakeup));
                wakeup.clear();
            }
            assert!(!is_readable(&wakeup));
        }
    }

    #[test]
    fn seeds_differ() {
        assert_ne!(random_seed().unwrap(), random_seed().unwrap());
    }
}
