//! The C library's allocator, which the whole process shares.

/// Makes all threads share at most this many of glibc's heaps, unless `MALLOC_ARENA_MAX` is set.
///
/// By default, glibc gives threads up to eight heaps per CPU. Each keeps what has been freed in it for its own
/// threads, so a burst of work on many threads leaves much unused memory behind. Call this before any thread is
/// started. It does nothing with other C libraries.
pub fn limit_arenas(count: u8) {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        // SAFETY: The call only changes a setting of the allocator, under its lock.
        unsafe { nix::libc::mallopt(nix::libc::M_ARENA_MAX, count.into()) };
    }

    #[cfg(not(target_env = "gnu"))]
    let _ = count;
}

/// Returns the free pages of glibc's heaps to the kernel. It otherwise keeps all that lie below a block in use.
pub fn release_free_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: The call only touches free blocks, under the allocator's locks.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
