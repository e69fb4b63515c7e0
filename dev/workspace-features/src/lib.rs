//! Lets `cargo test --workspace` reuse everything that `cargo run --bin swarm-bin` has compiled.
//!
//! Cargo enables the features of dev-dependencies only when it builds tests, and one more feature
//! in `tokio` means compiling nearly every crate again. This crate has no code, but its manifest
//! asks for those features as ordinary dependencies. `dev/scripts/layers.sh` reports a missing one.
//!
//! Builds that select a package, such as `cargo build -p swarm-bin` and `cargo install`, are not
//! affected.
