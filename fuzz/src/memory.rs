//! A global allocator that measures a thread's peak memory use.
#![expect(unsafe_code, reason = "the trait of allocators is unsafe")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::thread;

/// Runs a function, and returns its result and its peak heap usage in bytes.
pub(crate) fn with_peak<T>(run: impl FnOnce() -> T) -> (T, usize) {
    LIVE_AND_PEAK.set((0, 0));
    (run(), LIVE_AND_PEAK.get().1)
}

thread_local! {
    static LIVE_AND_PEAK: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: `System` does the work. The counters neither allocate nor panic.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // Do not count the backtraces of panics that the YAML parser catches, which take megabytes.
        let bytes = if thread::panicking() { 0 } else { layout.size() };
        let (live, peak) = LIVE_AND_PEAK.get();
        let live = live.saturating_add(bytes);
        LIVE_AND_PEAK.set((live, peak.max(live)));
        // SAFETY: the caller upholds the same contract that `System::alloc` requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        let (live, peak) = LIVE_AND_PEAK.get();
        LIVE_AND_PEAK.set((live.saturating_sub(layout.size()), peak));
        // SAFETY: the caller got the pointer from `alloc` with this layout, and so from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }
}
