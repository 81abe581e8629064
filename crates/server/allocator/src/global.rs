//! Wraps mimalloc, and installs it.

#![expect(unsafe_code, reason = "implements an allocator")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_malloc, mi_realloc};
use mimalloc::MiMalloc;

/// The alignment that mimalloc guarantees: every block is word-aligned, and a whole number of words
/// long.
const BLOCK_ALIGN: usize = size_of::<usize>();

#[cfg(feature = "profile")]
#[global_allocator]
static ALLOCATOR: profile::ProfiledAllocator<Allocator> = profile::ProfiledAllocator(Allocator);

/// Without the `profile` feature, allocations are neither counted nor sampled.
#[cfg(not(feature = "profile"))]
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Like [`MiMalloc`], but makes an aligned allocation only if the default alignment is not enough.
/// Aligned allocations often take a slow path, and use the next larger size class.
struct Allocator;

// SAFETY: All blocks come from mimalloc, which resizes and frees aligned and ordinary blocks alike.
// An ordinary block is used only if `BLOCK_ALIGN` satisfies the layout.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= BLOCK_ALIGN {
            // SAFETY: `mi_malloc` accepts any size.
            return unsafe { mi_malloc(layout.size()) }.cast();
        }
        // SAFETY: The caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the `GlobalAlloc` contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        // SAFETY: The caller upholds the `GlobalAlloc` contract, and mimalloc allocated the memory.
        unsafe { MiMalloc.dealloc(ptr, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, ptr: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if layout.align() <= BLOCK_ALIGN {
            // SAFETY: mimalloc has allocated the memory, and the caller has not freed it.
            return unsafe { mi_realloc(ptr.cast(), bytes) }.cast();
        }
        // SAFETY: The caller upholds the `GlobalAlloc` contract, and mimalloc allocated the memory.
        unsafe { MiMalloc.realloc(ptr, layout, bytes) }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn blocks_are_aligned_and_realloc_preserves_their_contents() {
        for align in [1, 2, 4, 8, 16, 64, 4096] {
            let blocks = (1..300).chain([5_000, 1 << 20]).map(|size| {
                let layout = |size| Layout::from_size_align(size, align).unwrap();
                let checked = |block: *mut u8| {
                    let is_aligned = black_box(block).addr().is_multiple_of(align);
                    assert!(
                        !block.is_null() && is_aligned,
                        "a block of {size} bytes must be non-null and aligned to {align}"
                    );
                    block
                };
                // SAFETY: No size is 0, and the accessed byte is within both blocks.
                unsafe {
                    let small = checked(Allocator.alloc(layout(size)));
                    small.add(size - 1).write(7);
                    let large = checked(Allocator.realloc(small, layout(size), 3 * size));
                    assert_eq!(large.add(size - 1).read(), 7);
                    (large, layout(3 * size))
                }
            });
            // Allocate all blocks before freeing any, so that each has a different address.
            for (block, layout) in blocks.collect::<Vec<_>>() {
                // SAFETY: The block has this layout, and is freed once.
                unsafe { Allocator.dealloc(block, layout) };
            }
        }
    }
}
