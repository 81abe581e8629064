//! Measures the overhead of `ProfiledAllocator` per allocation and free, with sampling off.

#![expect(unsafe_code, reason = "calls allocators")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::time::Instant;

use profile::ProfiledAllocator;

/// The number of allocations per measurement. It is small, so that a measurement is rarely
/// interrupted.
const ALLOCATIONS: u32 = 20_000;

fn main() {
    let mut system_ns = f64::MAX;
    let mut profiled_ns = f64::MAX;
    for _ in 0..1_000 {
        system_ns = system_ns.min(mean_ns(&System));
        profiled_ns = profiled_ns.min(mean_ns(&ProfiledAllocator(System)));
    }
    println!("an allocation and its free: {system_ns:.2} ns, with counting {profiled_ns:.2} ns");
}

fn mean_ns(allocator: &impl GlobalAlloc) -> f64 {
    let start = Instant::now();
    for _ in 0..ALLOCATIONS {
        let layout = black_box(Layout::new::<[u8; 256]>());
        // SAFETY: The layout has a non-zero size.
        let memory = black_box(unsafe { allocator.alloc(layout) });
        assert!(!memory.is_null(), "the allocation failed");
        // SAFETY: `memory` was allocated by this allocator with this layout.
        unsafe { allocator.dealloc(memory, layout) };
    }
    start.elapsed().as_nanos() as f64 / f64::from(ALLOCATIONS)
}
