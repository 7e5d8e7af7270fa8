//! The I/O thread of a process: a tokio runtime that the gRPC server and the links share.
//!
//! One thread suits the few cores of a node, and Python is woken for a whole turn of the runtime, not for each event.
//! Nothing may block this thread: long computations, like the compression of large messages, go to the blocking pool of
//! the runtime. The thread lives as long as the process. A forked child has no such thread, and must not use this
//! module.

use crate::memory;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::OnceLock;
use tokio::runtime::{Builder, Handle};

static HANDLE: OnceLock<Handle> = OnceLock::new();
static IS_ASLEEP: AtomicBool = AtomicBool::new(false);

/// Whether the thread sleeps, and would have to be woken. The answer may be outdated already.
pub fn is_asleep() -> bool {
    IS_ASLEEP.load(Ordering::Relaxed)
}

/// The runtime of this process. The first caller starts it. Panics if the thread cannot be started, because the
/// process can serve nothing without it.
pub fn handle() -> &'static Handle {
    HANDLE.get_or_init(|| {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .max_blocking_threads(4)
            .thread_name("flotta-io-work")
            .on_thread_park(|| IS_ASLEEP.store(true, Ordering::Relaxed))
            .on_thread_unpark(|| IS_ASLEEP.store(false, Ordering::Relaxed))
            .build()
            .expect("the I/O runtime can be made");
        let handle = runtime.handle().clone();
        std::thread::Builder::new()
            .name("flotta-io".to_owned())
            .spawn(move || runtime.block_on(release_memory()))
            .expect("the I/O thread can be started");
        handle
    })
}

async fn release_memory() {
    memory::retain();
    loop {
        tokio::time::sleep(memory::RELEASE_EVERY).await;
        memory::release();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn tasks_run_on_the_io_thread() {
        let (sender, receiver) = std::sync::mpsc::channel();
        for _ in 0..2 {
            let sender = sender.clone();
            super::handle()
                .spawn(async move { sender.send(std::thread::current().name().map(str::to_owned)) });
        }
        let names: Vec<_> = receiver.iter().take(2).collect();
        assert_eq!(names, vec![Some("flotta-io".to_owned()); 2]);
    }
}
