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

/// What the current thread has allocated and not freed, including the overhead of glibc's allocator.
pub fn heap_size() -> isize {
    HEAP.get()
}

#[test]
fn allocations_and_their_peak_are_measured() {
    assert_eq!(count_allocations(allocate_100_bytes), 1);
    assert_eq!(measure_peak(allocate_100_bytes), ((), 100));
}

fn allocate_100_bytes() {
    std::hint::black_box(vec![7u8; 100]);
}

/// glibc adds a header of 8 bytes, and rounds up to a multiple of 16.
fn chunk_size(layout: Layout) -> isize {
    let size = (layout.size() + 8).next_multiple_of(16);
    size.max(32).cast_signed()
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct CountingAllocator;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
    static ALLOCATED: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
    static HEAP: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: all calls are forwarded unchanged to the system's allocator. The default `realloc` calls
// `alloc` and `dealloc`.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        ALLOCATED.set(ALLOCATED.get() + layout.size().cast_signed());
        PEAK.set(PEAK.get().max(ALLOCATED.get()));
        HEAP.set(HEAP.get() + chunk_size(layout));

        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.set(ALLOCATED.get() - layout.size().cast_signed());
        HEAP.set(HEAP.get() - chunk_size(layout));

        // SAFETY: as above; `pointer` was returned by `alloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}
