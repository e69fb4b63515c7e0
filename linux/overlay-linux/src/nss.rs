//! Lookups of hosts, users and groups in a statically linked program.

/// Makes this process ignore `/etc/nsswitch.conf`, and use only the files in `/etc` and DNS.
///
/// Even a static glibc loads the NSS modules that the host has configured. They were built for the
/// host's glibc and can crash a program that contains another version, whereas `files` and `dns`
/// have been built in since glibc 2.34. Call this at the start of `main`. It does nothing with
/// other C libraries.
pub fn use_builtin_services() {
    #[cfg(target_env = "gnu")]
    for (database, services) in [
        (c"hosts", c"files dns"),
        (c"passwd", c"files"),
        (c"group", c"files"),
    ] {
        use std::ffi::{c_char, c_int};

        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
        }

        // SAFETY: both arguments are static, NUL-terminated strings. The call fails only for an
        // unknown database or a syntax error, so its result needs no check.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}
