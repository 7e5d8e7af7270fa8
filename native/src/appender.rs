//! Appends to files on a thread of its own, so that a slow or frozen disk cannot block the caller.
//!
//! Invariants: appends happen in order. The bytes that wait and the open files are bounded.

use crate::locks::lock;
use std::collections::{BTreeMap, HashMap};
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{channel, Receiver, Sender};
use std::sync::{Arc, Mutex};

enum Job {
    Append(String, Vec<u8>),
    /// Close all files, and then drop the sender.
    Flush(Sender<()>),
}

#[derive(Default)]
struct Shared {
    queued_bytes: AtomicUsize,
    /// The first `errno` of each file, by name.
    failures: Mutex<BTreeMap<String, i32>>,
}

/// The thread ends once this is dropped, and all appends are done.
pub struct Appender {
    jobs: Sender<Job>,
    shared: Arc<Shared>,
    queued_bytes_max: usize,
}

impl Appender {
    pub fn new(dir: PathBuf, queued_bytes_max: usize, files_max: usize) -> io::Result<Appender> {
        let (jobs, receiver) = channel();
        let shared = Arc::<Shared>::default();
        let writer = Writer { dir, files: HashMap::new(), files_max, shared: shared.clone() };
        std::thread::Builder::new().name("flotta-append".into()).spawn(move || writer.run(receiver))?;
        Ok(Appender { jobs, shared, queued_bytes_max })
    }

    /// False: too many bytes wait already, and these are not written. An empty queue takes any number.
    pub fn append(&self, name: &str, bytes: Vec<u8>) -> bool {
        let queued_bytes = self.shared.queued_bytes.load(Relaxed);
        if queued_bytes > 0 && queued_bytes + bytes.len() > self.queued_bytes_max {
            return false;
        }
        self.shared.queued_bytes.fetch_add(bytes.len(), Relaxed);
        self.jobs.send(Job::Append(name.to_owned(), bytes)).is_ok()
    }

    /// Wait until all earlier appends are done or have failed, and their files are closed. It syncs nothing.
    pub fn flush(&self) {
        let (sender, done) = channel();
        if self.jobs.send(Job::Flush(sender)).is_ok() {
            let _ = done.recv();
        }
    }

    /// The files with a failed append since the last call, and the `errno` of each.
    pub fn take_failures(&self) -> BTreeMap<String, i32> {
        std::mem::take(&mut *lock(&self.shared.failures))
    }
}

struct Writer {
    dir: PathBuf,
    files: HashMap<String, File>,
    files_max: usize,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(mut self, jobs: Receiver<Job>) {
        for job in jobs {
            match job {
                Job::Append(name, bytes) => {
                    if let Err(error) = self.append(&name, &bytes) {
                        lock(&self.shared.failures)
                            .entry(name)
                            .or_insert(error.raw_os_error().unwrap_or(libc::EIO));
                    }
                    self.shared.queued_bytes.fetch_sub(bytes.len(), Relaxed);
                }
                Job::Flush(done) => {
                    self.files.clear();
                    drop(done);
                }
            }
        }
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = self.files.get_mut(name) {
            return file.write_all(bytes);
        }
        let mut file = OpenOptions::new().append(true).create(true).mode(0o600).open(self.dir.join(name))?;
        file.write_all(bytes)?;
        if self.files.len() < self.files_max {
            self.files.insert(name.to_owned(), file);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_files_share_few_descriptors() {
        let dir = std::env::temp_dir().join(format!("flotta-appender-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let mut writer =
            Writer { dir: dir.clone(), files: HashMap::new(), files_max: 2, shared: Arc::default() };
        for name in ["a", "b", "c", "a", "b", "c"] {
            writer.append(name, name.as_bytes()).unwrap();
            assert!(writer.files.len() <= 2);
        }
        let contents = ["a", "b", "c"].map(|name| std::fs::read_to_string(dir.join(name)).unwrap());
        std::fs::remove_dir_all(dir).unwrap();
        assert_eq!(contents, ["aa", "bb", "cc"]);
    }
}
