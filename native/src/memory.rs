//! Large buffers: which ones are not worth copying, and when their memory returns to the system.
//!
//! By default mimalloc returns free pages after 10 ms. The next large value then faults them in again, which costs
//! several times as much as a copy. So a process with sockets keeps them longer. mimalloc has no thread of its own, so
//! the threads that allocate most call `release`.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use mimalloc::MiMalloc;

/// A frame or entry of this size has a buffer of its own, which is passed on instead of copied.
pub const LARGE_BYTES: usize = 128 << 10;
pub const RELEASE_EVERY: Duration = Duration::from_secs(5);
/// `mi_option_purge_delay` in mimalloc.h. The Rust binding has no name for it.
const PURGE_DELAY: c_int = 15;
/// Filling a buffer of this size costs much more than a collection.
const COLLECT_BYTES: usize = 1 << 20;

static IS_RETAINING: AtomicBool = AtomicBool::new(false);

unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
}

/// Keep free pages for reuse until the next `release`.
pub fn retain() {
    IS_RETAINING.store(true, Relaxed);
    mi_option_set_default(PURGE_DELAY, RELEASE_EVERY.as_millis() as c_long);
}

/// Return the free pages of this thread, and those of no thread, to the system.
pub fn release() {
    if IS_RETAINING.load(Relaxed) {
        mi_collect(true);
    }
}

/// mimalloc, with a collection before each large allocation.
///
/// A large buffer that another thread frees goes back to the thread that allocated it, which looks for such buffers
/// only on every 100th slow allocation (`_mi_malloc_generic`). Python's thread makes few others than the frames that it
/// passes to the I/O thread, so it would keep up to 100 of them.
pub struct Allocator;

#[inline]
fn collect_before(size: usize) {
    if size >= COLLECT_BYTES {
        mi_collect(false);
    }
}

// SAFETY: each call is passed on unchanged, and a collection touches only freed blocks.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        collect_before(layout.size());
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        collect_before(new_size);
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}
