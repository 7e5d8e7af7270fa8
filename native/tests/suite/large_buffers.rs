//! Large buffers that one thread allocates and another frees, as Python's thread and the I/O thread do.

use std::collections::HashSet;
use std::sync::mpsc::sync_channel;
use std::thread;

const BUFFERS: usize = 80;

#[test]
fn buffers_that_another_thread_has_freed_are_reused() {
    let (buffers, to_free) = sync_channel::<Vec<u8>>(0);
    let (confirm, freed) = sync_channel(0);
    let freeing = thread::spawn(move || {
        for buffer in to_free {
            drop(buffer);
            confirm.send(()).unwrap();
        }
    });
    let mut addresses = HashSet::new();
    for _ in 0..BUFFERS {
        let buffer = Vec::<u8>::with_capacity(8 << 20);
        addresses.insert(buffer.as_ptr());
        buffers.send(buffer).unwrap();
        freed.recv().unwrap();
    }
    drop(buffers);
    freeing.join().unwrap();
    assert!(addresses.len() < BUFFERS / 4, "{} different addresses", addresses.len());
}
