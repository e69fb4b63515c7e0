//! A global allocator that measures what the current thread allocates.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The number of allocations and reallocations that `work` makes.
pub fn count_allocations(work: impl FnOnce()) -> usize {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}

/// The result of `work`, and the most bytes that it had allocated at one time.
pub fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, isize) {
    let before = ALLOCATED.get();
    PEAK.set(before);
    let result = work();
    (result, PEAK.get() - before)
}

#[test]
fn allocations_and_their_peak_are_measured() {
    assert_eq!(count_allocations(allocate_100_bytes), 1);
    assert_eq!(measure_peak(allocate_100_bytes), ((), 100));
}

fn allocate_100_bytes() {
    std::hint::black_box(vec![7u8; 100]);
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: all calls are forwarded unchanged to the system's allocator. The default `realloc` calls
// `alloc` and `dealloc`.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        ALLOCATED.set(ALLOCATED.get() + layout.size().cast_signed());
        PEAK.set(PEAK.get().max(ALLOCATED.get()));

        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get() - layout.size().cast_signed());

        // SAFETY: as above; `pointer` was returned by `alloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}
