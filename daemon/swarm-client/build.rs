//! Stops a build for another operating system before the compiler lists everything that it lacks.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=this crate needs Linux; on macOS or Windows, build it in a Linux VM"
        );
    }
}
