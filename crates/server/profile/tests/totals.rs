//! Tests the heap totals. The test runs in its own process, because other tests would change them.

use std::alloc::System;
use std::thread;

use profile::{ProfiledAllocator, heap_totals};

#[global_allocator]
static ALLOCATOR: ProfiledAllocator<System> = ProfiledAllocator(System);

#[test]
fn allocations_of_short_lived_threads_are_counted() {
    // Round to millions of bytes and tens of thousands of objects, to hide the unflushed batches of
    // live threads.
    let live = || {
        let totals = heap_totals().expect("the profiled allocator is installed");
        ((totals.live_bytes + 500_000) / 1_000_000, (totals.live_objects + 5_000) / 10_000)
    };
    let allocate = || {
        let mut blocks = [(); 100].map(|()| vec![0_u8; 100]);
        blocks.iter_mut().for_each(|block| block.reserve_exact(276));
        Box::new(blocks)
    };
    let allocate_on_new_thread = |_| thread::spawn(allocate).join().expect("the thread succeeds");
    let blocks: Vec<_> = (0..500).map(allocate_on_new_thread).collect();
    assert_eq!(live(), (20, 5));
    drop(blocks);
    assert_eq!(live(), (0, 0));
}
