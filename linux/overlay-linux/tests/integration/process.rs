//! Processes and their identity.

use std::process::{Child, Command};
use std::time::Duration;

use overlay_linux::process::{PidFd, ProcessId, Signal};

fn sleeper() -> Child {
    Command::new("sleep").arg("60").spawn().unwrap()
}

#[test]
fn a_process_is_signalled_by_its_identity() {
    let mut child = sleeper();
    let id = ProcessId::of(child.id()).unwrap();
    let fd = id.open().unwrap().unwrap();
    assert!(id.is_alive() && !fd.has_ended().unwrap());
    assert!(id.kill(Signal::SIGTERM).unwrap());
    assert!(fd.wait_ended(Duration::from_secs(5)).unwrap());
    assert!(!id.is_alive(), "a zombie is not alive");
    child.wait().unwrap();
    assert!(!fd.kill(Signal::SIGTERM).unwrap());
    assert!(!id.kill(Signal::SIGTERM).unwrap());
    assert!(id.open().unwrap().is_none());
}

#[test]
fn another_process_with_the_same_number_gets_no_signal() {
    let mut child = sleeper();
    let id = ProcessId::of(child.id()).unwrap();
    let earlier = ProcessId {
        start_time: id.start_time - 1,
        ..id
    };
    assert!(!earlier.is_alive() && !earlier.kill(Signal::SIGKILL).unwrap());
    assert!(id.is_alive());
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn a_number_without_a_process_cannot_be_opened() {
    assert!(PidFd::open(u32::MAX).is_err());
}
