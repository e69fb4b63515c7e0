//! The executable. Its code is in the library of this crate.
#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    // This check has to be here: a release build passes `crt-static` to this file alone.
    if cfg!(target_feature = "crt-static") {
        overlay_linux::nss::use_builtin_services();
    }

    swarm_bin::run()
}
