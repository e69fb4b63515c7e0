//! The texts that depend on which program the node runs in.
//!
//! Advice has to name something that its reader can use. By default that is the API of `swarm-node`, and a
//! program with commands of its own [installs](install) other words. Like a locale or a log subscriber, they
//! belong to the process. Findings travel between nodes as text, so they keep the words of the node that raised them.

mod command;
mod errors;
mod kernel;
mod remedies;

use std::sync::OnceLock;

use swarm_state::{RequestError, RequestErrorKind};

pub use command::Command;
pub use errors::{Errors, Setting};
pub use kernel::explain_kernel_failures;
pub use remedies::Remedies;

/// The words of one program. The provided methods are those of the library.
pub trait Wording: Errors + Remedies + Sync {}

/// Replaces the library's words in this process. Only the first call has an effect.
pub fn install(wording: &'static dyn Wording) {
    INSTALLED.get_or_init(|| wording);
}

/// Returns the words of this process.
pub fn wording() -> &'static dyn Wording {
    INSTALLED.get().copied().unwrap_or(&Library)
}

/// Creates an error that may be sent to another node. It also has the library's text, because that node may
/// run in another program.
pub fn request_error(
    kind: RequestErrorKind,
    text: impl Fn(&dyn Wording) -> String,
) -> RequestError {
    let error = RequestError::new(kind, text(&Library));
    match INSTALLED.get() {
        Some(installed) => error.for_docker(text(*installed)),
        None => error,
    }
}

struct Library;

impl Errors for Library {}
impl Remedies for Library {}
impl Wording for Library {}

static INSTALLED: OnceLock<&dyn Wording> = OnceLock::new();
