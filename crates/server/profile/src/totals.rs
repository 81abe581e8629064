//! Counts all allocations and frees.
//!
//! An atomic addition would take as long as the allocation. So each thread counts in a variable of
//! its own, and adds it to the totals after [`BATCH_BYTES`] and when the thread ends.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The totals lack less than this for each thread. A batch has a few hundred allocations.
const BATCH_BYTES: u64 = 64 << 10;

/// A batch is one number, so that one addition counts an object and its bytes. These low bits are
/// the objects. They do not overflow, because each object has at least one byte.
const OBJECT_BITS: u32 = BATCH_BYTES.ilog2() + 1;

/// Makes a batch look full. It is set while no destructor would add the batch to the totals.
const UNBATCHED: u64 = 1 << 63;

/// For each [`HeapOperation`], the objects and their bytes.
static TOTALS: [[AtomicU64; 2]; 2] = [const { [const { AtomicU64::new(0) }; 2] }; 2];

thread_local! {
    static BATCHES: [Cell<u64>; 2] = const { [const { Cell::new(UNBATCHED) }; 2] };
    static FLUSH_ON_EXIT: FlushOnExit = const { FlushOnExit };
}

/// What a program has allocated and freed since its start. Resizing counts as both.
#[derive(Clone, Copy, Debug)]
pub struct HeapTotals {
    /// The number of allocations.
    pub allocations: u64,
    /// The bytes of all allocations.
    pub allocated_bytes: u64,
    /// The number of allocations that were freed.
    pub frees: u64,
    /// The number of allocations that are not freed.
    pub live_objects: u64,
    /// The bytes that are not freed.
    pub live_bytes: u64,
}

/// The totals; `None` without a [`ProfiledAllocator`](crate::ProfiledAllocator).
#[must_use]
pub fn heap_totals() -> Option<HeapTotals> {
    let read = |operation: HeapOperation| {
        TOTALS[operation as usize].each_ref().map(|total| total.load(Relaxed))
    };
    let [frees, freed_bytes] = read(HeapOperation::Freed);
    let [allocations, allocated_bytes] = read(HeapOperation::Allocated);
    (allocations > 0).then_some(HeapTotals {
        allocations,
        allocated_bytes,
        frees,
        live_objects: allocations.saturating_sub(frees),
        live_bytes: allocated_bytes.saturating_sub(freed_bytes),
    })
}

/// What happens to an object.
#[derive(Clone, Copy)]
pub(crate) enum HeapOperation {
    Allocated,
    Freed,
}

impl HeapOperation {
    #[inline]
    pub(crate) fn count(self, bytes: usize) {
        BATCHES.with(|batches| {
            let batch = &batches[self as usize];
            batch.set(batch.get().wrapping_add((bytes as u64) << OBJECT_BITS | 1));
            if batch.get() >= BATCH_BYTES << OBJECT_BITS {
                self.flush_batch();
            }
        });
    }

    #[cold]
    #[inline(never)]
    fn flush_batch(self) {
        // The first access registers the destructor, without using the global allocator. Accesses
        // fail as soon as the destructor runs.
        let next = FLUSH_ON_EXIT.try_with(|_| 0).unwrap_or(UNBATCHED);
        let batch = BATCHES.with(|batches| batches[self as usize].replace(next)) & !UNBATCHED;
        let [objects, bytes] = &TOTALS[self as usize];
        objects.fetch_add(batch % (1 << OBJECT_BITS), Relaxed);
        bytes.fetch_add(batch >> OBJECT_BITS, Relaxed);
    }
}

struct FlushOnExit;

impl Drop for FlushOnExit {
    fn drop(&mut self) {
        HeapOperation::Allocated.flush_batch();
        HeapOperation::Freed.flush_batch();
    }
}
