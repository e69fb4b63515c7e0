//! Signal handling for processes that have not started any threads yet.

use std::io;

use nix::sys::signal::Signal;
use nix::sys::signalfd::{SfdFlags, SigSet, SignalFd};

/// Unblocks all signals. The process that started this one may have blocked SIGTERM, and every task
/// would inherit that. Call it before there are threads.
pub fn unblock_all() {
    let _ = SigSet::empty().thread_set_mask(); // fails only for an invalid argument
}

/// Blocks these signals and returns a non-blocking descriptor from which they are read. Call it
/// before there are threads.
///
/// # Errors
///
/// The process has too many open files.
pub fn open_signalfd(signals: &[Signal]) -> io::Result<SignalFd> {
    let mut set = SigSet::empty();
    for signal in signals {
        set.add(*signal);
    }

    // A signal that is not blocked is delivered as usual and never reaches the descriptor.
    set.thread_block()?;
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    Ok(SignalFd::with_flags(&set, flags)?)
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::raise;

    use super::*;

    #[test]
    fn a_blocked_signal_is_read_from_the_descriptor() {
        let fd = open_signalfd(&[Signal::SIGUSR1]).unwrap();
        raise(Signal::SIGUSR1).unwrap(); // to this thread
        let read = fd.read_signal().unwrap().unwrap();
        assert_eq!(i32::try_from(read.ssi_signo), Ok(Signal::SIGUSR1 as i32));
        assert!(fd.read_signal().unwrap().is_none());
        unblock_all();
        assert!(!SigSet::thread_get_mask().unwrap().contains(Signal::SIGUSR1));
    }
}
