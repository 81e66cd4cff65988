//! The process's memory allocator, mimalloc, and the calls that make it return memory to the operating system.
//!
//! A request makes a few dozen small allocations on one thread, and another thread frees some of them. With glibc's
//! allocator, that pattern takes a tenth of a node's time.
#![allow(unsafe_code, reason = "an allocator cannot be written in safe code")]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

/// The alignment that every `malloc` gives to an allocation of at least this many bytes.
const MALLOC_ALIGNMENT: usize = 16;

/// A wrapper around [`MiMalloc`] that calls the plain `mi_malloc` where it can. [`MiMalloc`] always asks for an aligned
/// block, which takes three times as many instructions.
pub(crate) struct Allocator;

// SAFETY: every block comes from mimalloc, which frees and resizes plain and aligned blocks alike. A plain block is
// used only if it has the requested alignment anyway, by the rule that the standard library's own allocator uses.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let is_malloc_aligned_enough = layout.align() <= MALLOC_ALIGNMENT.min(layout.size());
        if is_malloc_aligned_enough {
            unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() }
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }
}

/// Lets the allocator return single pages. The variable `MIMALLOC_ALLOW_THP` overrides this.
///
/// By default it returns only whole huge pages of 2 MiB. A few live blocks could then pin most of a small node's
/// memory, and the node would keep refusing requests for lack of memory.
pub(crate) fn allow_giving_back_small_pages() {
    const MAY_SPLIT_HUGE_PAGES: std::ffi::c_long = 1;

    // SAFETY: the option exists, and setting it is one atomic store.
    unsafe { libmimalloc_sys::mi_option_set_default(libmimalloc_sys::mi_option_allow_thp, MAY_SPLIT_HUGE_PAGES) }
}

/// Returns freed memory to the operating system.
///
/// By itself, mimalloc returns memory only during later large allocations. An idle node makes none, and would keep
/// half of its memory. Returning each page as soon as it is free would cost a tenth of a PUT.
pub(crate) fn give_back_memory() {
    // SAFETY: `mi_collect` takes no pointer, and may be called from any thread at any time.
    unsafe { libmimalloc_sys::mi_collect(true) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn a_few_live_blocks_do_not_hold_the_freed_memory_between_them() {
        const BLOCK_BYTES: usize = 32 << 10;
        const TOTAL_BYTES: usize = 256 << 20;
        let used = || rondo_platform::resident().unwrap().anonymous as usize;
        allow_giving_back_small_pages();

        let blocks = vec![vec![1_u8; BLOCK_BYTES]; TOTAL_BYTES / BLOCK_BYTES];
        let peak = used();
        let one_in_each_huge_page = Vec::from_iter(blocks.into_iter().step_by((2 << 20) / BLOCK_BYTES));
        give_back_memory();

        let returned = peak.saturating_sub(used());
        assert!(returned > TOTAL_BYTES / 2, "{} MiB were returned", returned >> 20);
        drop(one_in_each_huge_page);
    }

    #[test]
    fn every_block_has_its_alignment() {
        for (size, align) in (1..2_100).flat_map(|size| [1, 8, 16, 32, 4_096].map(|align| (size, align))) {
            let layout = Layout::from_size_align(size, align).unwrap();
            // SAFETY: the size is not zero, and each block is freed once, with its layout.
            let blocks: [_; 4] = std::array::from_fn(|_| unsafe { Allocator.alloc(layout) });
            assert!(blocks.iter().all(|block| !block.is_null() && block.addr() % align == 0), "{layout:?}");
            blocks.into_iter().for_each(|block| unsafe { Allocator.dealloc(block, layout) });
        }
    }
}
