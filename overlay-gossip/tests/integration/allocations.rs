//! Decoding datagrams does not allocate memory once the buffers have grown.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    missing_docs,
    reason = "tests"
)]

mod vectors;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use overlay_gossip::Key;
use overlay_gossip::wire::{Decoder, Envelope, Message};
use vectors::Vector;

#[test]
fn decoding_a_datagram_does_not_allocate() {
    let vectors = Vector::all()
        .into_iter()
        .filter(|vector| !vector.is_stream());
    let mut count = 0;
    for vector in vectors {
        let key = vector.key().map(|key| Key::new(key).unwrap());
        let envelope = Envelope::new(key.as_slice(), vector.label());
        let mut decoder = Decoder::default();
        let mut messages = 0;
        let mut decode = || {
            for message in decoder.datagram(&envelope, &vector.payload).unwrap() {
                std::hint::black_box(Message::parse(message.unwrap()).unwrap());
                messages += 1;
            }
        };
        decode();
        assert_eq!(
            allocations(|| (0..10).for_each(|_| decode())),
            0,
            "{}",
            vector.name
        );
        assert!(messages >= 11, "{}", vector.name);
        count += 1;
    }
    assert_eq!(count, 25);
}

#[test]
fn allocations_are_counted() {
    assert_eq!(
        allocations(|| drop(std::hint::black_box(vec![7u8; 100]))),
        1
    );
}

fn allocations(work: impl FnOnce()) -> usize {
    let before = COUNT.get();
    work();
    COUNT.get() - before
}

/// Counts the allocations of each thread, because tests run in parallel.
struct CountingAllocator;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: all calls are forwarded unchanged to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: the caller guarantees what the system's allocator requires.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: as above; `pointer` was returned by `alloc`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        COUNT.set(COUNT.get() + 1);
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;
