//! Entering a namespace without a thread.

use std::panic::catch_unwind;
use std::thread;

use overlay_linux::netns::{NetNs, visit};

#[test(namespaces)]
fn a_visit_uses_the_calling_thread_and_returns_even_after_a_panic() {
    let [home, other] = [(); 2].map(|()| NetNs::create().unwrap());
    home.run(|| {
        let whereabouts = || (thread::current().id(), NetNs::current().unwrap().inode());
        let (caller, _) = whereabouts();

        assert_eq!(visit(&other, whereabouts).unwrap(), (caller, other.inode()));
        assert_eq!(whereabouts(), (caller, home.inode()));

        let unwind = || std::panic::resume_unwind(Box::new(()));
        assert!(catch_unwind(|| visit::<()>(&other, unwind)).is_err());
        assert_eq!(whereabouts(), (caller, home.inode()));
    })
    .unwrap();
}
