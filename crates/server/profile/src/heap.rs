//! The heap profiler: samples allocations, and tracks when the sampled ones are freed.
//!
//! Every allocated byte is equally likely to be sampled. Each sample is weighted by the inverse of
//! its probability, so the sums estimate the whole heap.

#![expect(unsafe_code, reason = "implements an allocator")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::format::Profile;
use crate::stack::{STACKS_MAX, Stack, without_sampling};
use crate::totals::HeapOperation;

/// The average number of allocated bytes between two samples, as in Go.
const PERIOD_BYTES: u32 = 512 << 10;

/// The size of `LIVE_SAMPLE_COUNTS`. It is prime, so that aligned addresses use all slots. A 1 GiB
/// heap occupies 3% of them.
const SLOTS: usize = 65_521;

static IS_SAMPLING: AtomicBool = AtomicBool::new(false);

/// The number of random sampling intervals drawn so far. It seeds the next draw.
static INTERVALS_DRAWN: AtomicU64 = AtomicU64::new(0);

/// The number of live samples per slot, where an address's slot is `address % SLOTS`. Freeing
/// memory takes no lock if its slot's count is 0.
static LIVE_SAMPLE_COUNTS: [AtomicU32; SLOTS] = [const { AtomicU32::new(0) }; SLOTS];

static SAMPLES: Mutex<HeapSamples> =
    Mutex::new(HeapSamples { sites: BTreeMap::new(), live: BTreeMap::new() });

thread_local! {
    /// The number of bytes that this thread may allocate before its next sample.
    static BYTES_UNTIL_SAMPLE: Cell<Option<usize>> = const { Cell::new(None) };
}

/// A wrapper for the global allocator that provides heap profiles and allocation totals.
#[derive(Debug)]
pub struct ProfiledAllocator<A>(pub A);

// SAFETY: Each method forwards its arguments to `A` and returns the result. Sampling does not
// access the allocated memory and does not panic.
unsafe impl<A: GlobalAlloc> GlobalAlloc for ProfiledAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        record_alloc(unsafe { self.0.alloc(layout) }, layout.size())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the same contract.
        record_alloc(unsafe { self.0.alloc_zeroed(layout) }, layout.size())
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        record_free(memory, layout.size());
        // SAFETY: The caller upholds the same contract, and `A` allocated the memory.
        unsafe { self.0.dealloc(memory, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        record_free(memory, layout.size());
        // SAFETY: The caller upholds the same contract, and `A` allocated the memory.
        let resized = unsafe { self.0.realloc(memory, layout, bytes) };
        if resized.is_null() {
            // A failed `realloc` leaves the original allocation valid.
            record_alloc(memory, layout.size());
        }
        record_alloc(resized, bytes)
    }
}

/// Enables allocation sampling for the rest of the process's life.
pub fn enable_heap_sampling() {
    IS_SAMPLING.store(true, Relaxed);
}

/// Which allocations a heap profile displays by default. The profile always contains both kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeapProfileView {
    /// All allocations since [`enable_heap_sampling`] was called.
    All,
    /// The allocations that have not been freed.
    Live,
}

/// Returns the heap profile, or `None` if [`enable_heap_sampling`] has not been called or the
/// global allocator is not a [`ProfiledAllocator`].
#[must_use]
pub fn heap_profile(default_view: HeapProfileView) -> Option<Profile> {
    // The first allocation after sampling is enabled draws an interval.
    if INTERVALS_DRAWN.load(Relaxed) == 0 {
        return None;
    }
    Some(Profile {
        columns: &[
            ("alloc_objects", "count"),
            ("alloc_space", "bytes"),
            ("inuse_objects", "count"),
            ("inuse_space", "bytes"),
        ],
        default_column: if default_view == HeapProfileView::All { 1 } else { 3 },
        period: PERIOD_BYTES.into(),
        duration: Duration::ZERO,
        is_hidden: is_allocator_frame,
        samples: without_sampling(|| lock_samples().rows())?,
        threads: Vec::new(),
    })
}

/// Returns the memory used by the stacks that the heap profiler stores.
#[must_use]
pub fn heap_profile_bytes() -> usize {
    without_sampling(|| lock_samples().sites.len()).unwrap_or(0) * size_of::<Stack>()
}

/// Returns whether a function belongs to the allocator or to the standard library's containers.
fn is_allocator_frame(function: &str) -> bool {
    let function = function.trim_start_matches('<');
    ["profile::", "alloc::", "core::"].iter().any(|module| function.starts_with(module))
        || function.contains("__rust_")
        || function.contains(" as alloc::")
}

/// The sampled allocations. An allocation site is a distinct call stack.
struct HeapSamples {
    /// For each allocation site, its ID and its estimated total allocations.
    sites: BTreeMap<Stack, (usize, AllocationEstimate)>,
    /// For the address of each live sample, its site ID and size.
    live: BTreeMap<usize, (usize, usize)>,
}

/// The estimated number and total size of the allocations that a set of samples represents.
#[derive(Clone, Copy, Default)]
struct AllocationEstimate {
    objects: f64,
    bytes: f64,
}

impl AllocationEstimate {
    fn add_sample(&mut self, bytes: usize) {
        // The probability that an allocation of this size is sampled is 1 - e^(-bytes / period).
        let probability = -(-(bytes as f64) / f64::from(PERIOD_BYTES)).exp_m1();
        self.objects += 1.0 / probability;
        self.bytes += bytes as f64 / probability;
    }
}

impl HeapSamples {
    fn add(&mut self, stack: &Stack, address: usize, bytes: usize) {
        let next_site_id = self.sites.len();
        let has_capacity = next_site_id < STACKS_MAX || self.sites.contains_key(stack);
        let site = self.sites.entry(if has_capacity { *stack } else { Stack::EMPTY });
        let (site_id, total) = site.or_insert((next_site_id, AllocationEstimate::default()));
        total.add_sample(bytes);
        if self.live.insert(address, (*site_id, bytes)).is_none() {
            LIVE_SAMPLE_COUNTS[address % SLOTS].fetch_add(1, Relaxed);
        }
    }

    /// Returns each allocation site with its values, in the column order of [`heap_profile`].
    fn rows(&self) -> Vec<(Stack, Vec<i64>)> {
        let mut live = vec![AllocationEstimate::default(); self.sites.len()];
        for (site_id, bytes) in self.live.values() {
            live[*site_id].add_sample(*bytes);
        }
        let rows = self.sites.iter().map(|(stack, (site_id, total))| {
            let values = [total.objects, total.bytes, live[*site_id].objects, live[*site_id].bytes];
            (*stack, values.map(|value| value.round() as i64).into())
        });
        rows.collect()
    }
}

/// Locks the samples. Must be called inside [`without_sampling`], because the maps allocate while
/// the lock is held.
fn lock_samples() -> MutexGuard<'static, HeapSamples> {
    SAMPLES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[inline]
fn record_alloc(memory: *mut u8, bytes: usize) -> *mut u8 {
    if !memory.is_null() {
        HeapOperation::Allocated.count(bytes);
        if IS_SAMPLING.load(Relaxed) {
            sample_if_due(memory.addr(), bytes);
        }
    }
    memory
}

/// Records that an allocation is freed. Call this before freeing the memory, because another thread
/// can allocate the same address afterwards.
#[inline]
fn record_free(memory: *mut u8, bytes: usize) {
    HeapOperation::Freed.count(bytes);
    if IS_SAMPLING.load(Relaxed) {
        remove_if_sampled(memory.addr());
    }
}

/// Counts an allocation against the thread's sampling interval, and samples it if the interval is
/// used up.
#[cold]
#[inline(never)]
fn sample_if_due(address: usize, bytes: usize) {
    let bytes_left =
        BYTES_UNTIL_SAMPLE.get().unwrap_or_else(draw_sample_interval).checked_sub(bytes);
    BYTES_UNTIL_SAMPLE.set(bytes_left);
    if bytes_left.is_none() {
        without_sampling(|| {
            // The address of a local variable identifies this stack frame.
            let stack = Stack::capture_above((&raw const bytes_left).addr());
            lock_samples().add(&stack, address, bytes);
        });
    }
}

#[cold]
#[inline(never)]
fn remove_if_sampled(address: usize) {
    let slot = &LIVE_SAMPLE_COUNTS[address % SLOTS];
    if slot.load(Relaxed) > 0
        && without_sampling(|| lock_samples().live.remove(&address)).flatten().is_some()
    {
        slot.fetch_sub(1, Relaxed);
    }
}

/// Draws the number of bytes until the next sample from an exponential distribution. A fixed
/// interval could always miss the same allocation in a loop.
fn draw_sample_interval() -> usize {
    // The factor spreads consecutive seeds over all bits.
    let seed = INTERVALS_DRAWN.fetch_add(1, Relaxed).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let uniform = 1.0 - fastrand::Rng::with_seed(seed).f64();
    (-uniform.ln() * f64::from(PERIOD_BYTES)) as usize
}

#[cfg(test)]
mod tests {
    use std::alloc::System;

    use super::*;
    use crate::stack::resolve_address;

    #[global_allocator]
    static ALLOCATOR: ProfiledAllocator<System> = ProfiledAllocator(System);

    /// Allocates 128 MiB, and then grows the allocations to 256 MiB.
    #[inline(never)]
    fn allocate_blocks() -> Vec<Vec<u8>> {
        let mut blocks: Vec<Vec<u8>> = (0..4_096).map(|_| Vec::with_capacity(32 << 10)).collect();
        blocks.iter_mut().for_each(|block| block.reserve_exact(64 << 10));
        std::hint::black_box(blocks)
    }

    /// Returns the total and the live MiB that the profile attributes to `allocate_blocks`.
    fn attributed_mib() -> [i64; 2] {
        let mut rows = heap_profile(HeapProfileView::Live).expect("sampling is on").samples;
        rows.retain(|(stack, _)| {
            stack
                .addresses()
                .flat_map(resolve_address)
                .any(|location| location.function.ends_with("::allocate_blocks"))
        });
        [1, 3].map(|column| rows.iter().map(|(_, values)| values[column]).sum::<i64>() >> 20)
    }

    #[test]
    fn samples_estimate_allocated_and_live_memory() {
        drop(allocate_blocks());
        assert!(heap_profile(HeapProfileView::Live).is_none());
        enable_heap_sampling();
        let blocks = allocate_blocks();
        let [total, live] = attributed_mib();
        // The bounds are six standard deviations away.
        assert!((300..470).contains(&total) && (190..325).contains(&live), "{total}, {live}");
        std::thread::spawn(move || drop(blocks)).join().expect("freeing does not panic");
        assert_eq!(attributed_mib(), [total, 0]);
    }
}
