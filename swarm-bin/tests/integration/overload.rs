//! A manager that is too busy to answer slows a join down, but does not make it fail.

use crate::machine::Site;

#[test(slow, root)]
fn a_join_waits_for_a_manager_that_does_not_answer_for_a_while() {
    let site = Site::new();
    let [manager, worker] = ["host1", "host2"].map(|name| site.add_machine(name, &[]));
    manager.start_daemon();
    worker.start_daemon();
    manager.sh("swarm-bin swarm init --advertise-addr eth1");
    let token = manager.sh("swarm-bin swarm join-token -q worker");

    // The kernel still accepts connections. The pause is longer than the timeout of a handshake.
    manager.sh("kill -STOP $(cat /run/daemon.started)");
    manager.start(
        "thaw",
        "sh -c 'sleep 7; kill -CONT $(cat /run/daemon.started)'",
    );
    worker.sh(&format!(
        "swarm-bin swarm join --token {token} {}:2377",
        manager.addr
    ));

    manager.eventually("test $(swarm-bin node ls | grep -c Ready) = 2");
    assert_eq!(manager.sh("swarm-bin node ls -q").lines().count(), 2);
}
