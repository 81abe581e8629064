//! Measures what `ProfiledAllocator` adds to an allocation and its free, without sampling.

#![expect(unsafe_code, reason = "calls allocators")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::time::Instant;

use profile::ProfiledAllocator;

/// The allocations of one measurement. It is so short that it is seldom interrupted.
const ALLOCATIONS: u32 = 20_000;

fn main() {
    let (mut plain, mut counted) = (f64::MAX, f64::MAX);
    for _ in 0..1_000 {
        plain = plain.min(mean_ns(&System));
        counted = counted.min(mean_ns(&ProfiledAllocator(System)));
    }
    println!("an allocation and its free: {plain:.2} ns, with counting {counted:.2} ns");
}

fn mean_ns(allocator: &impl GlobalAlloc) -> f64 {
    let start = Instant::now();
    for _ in 0..ALLOCATIONS {
        let layout = black_box(Layout::new::<[u8; 256]>());
        // SAFETY: The layout is not empty.
        let memory = black_box(unsafe { allocator.alloc(layout) });
        assert!(!memory.is_null(), "there is no memory");
        // SAFETY: This allocator has returned the memory for this layout.
        unsafe { allocator.dealloc(memory, layout) };
    }
    start.elapsed().as_nanos() as f64 / f64::from(ALLOCATIONS)
}
