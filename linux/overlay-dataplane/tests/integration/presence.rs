//! The kernel of a host tells any machine that it has the host's network.

use std::{net::IpAddr, time::Duration};

use overlay_dataplane::{Config, DataPlane, Host, NetNs, wait_for_presence};
use tokio::time::timeout;

use crate::{
    cluster::{Cluster, block_on},
    programs::ip,
};

#[test(namespaces)]
fn a_host_without_its_data_plane_answers_for_its_own_id_until_a_reboot() {
    let cluster = Cluster::new(1);
    block_on(cluster.planes[0].stop());
    let (host, state_dir) = (&cluster.hosts[0], cluster.state_dir(0));

    for addresses in [
        ["192.0.2.10", "192.0.2.11", "192.0.2.99"],
        ["fd99::10", "fd99::11", "fd99::99"],
    ] {
        let [vtep, peer, client] = addresses.map(ip);
        let config = Config::new("0", vtep, state_dir.clone());
        let plane = host.run(|| DataPlane::start(config)).unwrap().unwrap();
        plane.update(|state| state.set_host("1", Host::new(peer)));
        block_on(plane.sync());
        block_on(plane.stop());

        let answers = |id, seconds| probe(&cluster.client, client, id, vtep, seconds);
        assert!(answers("0", 20), "{vtep}");
        assert!(!answers("1", 1), "{vtep}");

        let failures = host.run(|| overlay_dataplane::remove_all(&state_dir));
        assert_eq!(failures.unwrap(), []);
        assert!(!answers("0", 2), "{vtep}");
    }
}

pub(crate) fn probe(netns: &NetNs, source: IpAddr, host: &str, vtep: IpAddr, seconds: u64) -> bool {
    let answered = netns.run(|| {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap().block_on(async {
            let answer = wait_for_presence(host, source, (vtep, 4789).into());
            timeout(Duration::from_secs(seconds), answer).await
        })
    });
    answered.unwrap().map(Result::unwrap).is_ok()
}
