//! The kernel of a host returns echoes for as long as it has the host's network.

use std::time::Duration;

use overlay_dataplane::{DataPlane, Host};
use test_harness::wait_until;

use crate::cluster::{Cluster, Kind, block_on};

#[test(namespaces)]
fn a_host_answers_without_its_data_plane_but_not_after_a_reboot() {
    // The hosts get the keys of the ingress network at different times.
    for kinds in [
        [Kind::Kernel, Kind::Kernel],
        [Kind::Kernel, Kind::Encrypted],
        [Kind::Encrypted, Kind::Kernel],
        [Kind::Encrypted, Kind::Encrypted],
    ] {
        let cluster = Cluster::new(2);
        for (host, kind) in kinds.into_iter().enumerate() {
            cluster.set_ingress(host, kind);
        }

        block_on(cluster.planes[1].stop());
        wait_for_echo(&cluster, Some(true));

        let state_dir = cluster.state_dir(1);
        let failures = cluster.hosts[1].run(|| overlay_dataplane::remove_all(&state_dir));
        assert_eq!(failures.unwrap(), []);
        assert_eq!(echo_returns(&cluster.planes[0], "1"), Some(false));
    }
}

#[test(namespaces)]
fn another_host_with_the_same_address_does_not_answer() {
    let cluster = Cluster::new(3);
    wait_for_echo(&cluster, Some(true));

    let moved = Host::new(cluster.addr(2)).with_ingress_addr([10, 0, 0, 2].into());
    cluster.planes[0].update(|state| state.set_host("1", moved));
    wait_for_echo(&cluster, Some(false));
}

#[test(namespaces)]
fn no_echo_is_possible_without_an_ingress_network() {
    let cluster = Cluster::new(2);
    wait_for_echo(&cluster, Some(true));

    cluster.update_all(|state| state.remove_network("ingress"));
    wait_for_echo(&cluster, None);
}

fn wait_for_echo(cluster: &Cluster, expected: Option<bool>) {
    let limit = Duration::from_secs(20);
    wait_until(&format!("the echo is {expected:?}"), limit, || {
        echo_returns(&cluster.planes[0], "1") == expected
    });
}

/// `None` if no echo can be sent.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn echo_returns(plane: &DataPlane, host: &str) -> Option<bool> {
    match tokio::time::timeout(Duration::from_millis(500), plane.echo(host)).await {
        Ok(round_trip) => round_trip.map(|_| true),
        Err(_) => Some(false),
    }
}
