//! Counts all allocations and frees.
//!
//! An atomic addition would take as long as the allocation itself. So each thread counts in a
//! thread-local batch, and flushes it to the totals after [`BATCH_BYTES`] and when the thread
//! exits.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// The number of bytes after which a batch is flushed. It bounds how far the totals lag behind each
/// thread. A batch covers a few hundred allocations.
const BATCH_BYTES: u64 = 64 << 10;

/// The number of low bits of a batch that hold the object count. The bits above hold the byte
/// count, so one addition updates both. The object count cannot overflow, because each object has
/// at least one byte.
const OBJECT_BITS: u32 = BATCH_BYTES.ilog2() + 1;

/// A flag that makes a batch look full, so that the next operation flushes it. It is set while the
/// thread has no [`FlushOnExit`] destructor registered, because batched counts could otherwise be
/// lost.
const UNBATCHED: u64 = 1 << 63;

/// For each [`HeapOperation`], the number of objects and of bytes.
static TOTALS: [[AtomicU64; 2]; 2] = [const { [const { AtomicU64::new(0) }; 2] }; 2];

thread_local! {
    static BATCHES: [Cell<u64>; 2] = const { [const { Cell::new(UNBATCHED) }; 2] };
    static FLUSH_ON_EXIT: FlushOnExit = const { FlushOnExit };
}

/// The allocations and frees since the process started. A reallocation counts as both.
#[derive(Clone, Copy, Debug)]
pub struct HeapTotals {
    /// The number of allocations.
    pub allocations: u64,
    /// The total size of all allocations.
    pub allocated_bytes: u64,
    /// The number of allocations that were freed.
    pub frees: u64,
    /// The number of allocations that have not been freed.
    pub live_objects: u64,
    /// The total size of the allocations that have not been freed.
    pub live_bytes: u64,
}

/// Returns the totals, or `None` if the global allocator is not a
/// [`ProfiledAllocator`](crate::ProfiledAllocator).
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

/// An operation that the totals count.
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
        // The first access registers the destructor, without using the global allocator. Access
        // fails once the destructor has started, and from then on every operation is flushed
        // immediately.
        let next = FLUSH_ON_EXIT.try_with(|_| 0).unwrap_or(UNBATCHED);
        let batch = BATCHES.with(|batches| batches[self as usize].replace(next)) & !UNBATCHED;
        let [objects, bytes] = &TOTALS[self as usize];
        objects.fetch_add(batch % (1 << OBJECT_BITS), Relaxed);
        bytes.fetch_add(batch >> OBJECT_BITS, Relaxed);
    }
}

/// Flushes a thread's batches when the thread exits.
struct FlushOnExit;

impl Drop for FlushOnExit {
    fn drop(&mut self) {
        HeapOperation::Allocated.flush_batch();
        HeapOperation::Freed.flush_batch();
    }
}
