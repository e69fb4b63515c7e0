//! The plugin's entry point, which selects between the CNI and netavark protocols.

use std::env;
use std::path::Path;
use std::process::ExitCode;

use crate::{cni, netavark};

/// The plugin's file name, which is also its CNI `type` and its Podman driver name.
pub const PLUGIN_NAME: &str = "overlay";

/// Whether this process was started through a link named [`PLUGIN_NAME`].
pub fn is_plugin() -> bool {
    let program = env::args_os().next().unwrap_or_default();
    Path::new(&program).file_name() == Some(PLUGIN_NAME.as_ref())
}

/// Handles a single plugin request.
pub fn run() -> ExitCode {
    let args: Vec<String> = env::args_os()
        .skip(1)
        .map(|arg| arg.to_string_lossy().into_owned())
        .collect();

    // CNI passes everything in variables; netavark passes its command as an argument.
    if args.is_empty() {
        cni::main()
    } else {
        netavark::main(&args)
    }
}
