//! The executable. Its code is in the library of this crate.
#![forbid(unsafe_code)]

fn main() -> std::process::ExitCode {
    swarm_bin::main()
}
