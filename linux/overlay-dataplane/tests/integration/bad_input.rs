use std::sync::Arc;

use overlay_dataplane::{Endpoint, Interface, NetNs, Network, Vni, Workload};

use crate::{
    cluster::{Cluster, block_on},
    programs::ip,
};

#[test(namespaces)]
fn bad_objects_are_refused_with_their_cause_and_change_nothing() {
    let cluster = Cluster::new(1);
    cluster.add_network(1, |_| {});
    let used = cluster.add_workload(0, 11, &[1], None);
    let free = Arc::new(NetNs::create().unwrap());

    let good = Interface::new("1", ip("10.0.1.12"));
    let subnet = "10.0.9.0/24".parse().unwrap();
    let errors = cluster.planes[0].update(|state| {
        [
            state.set_network("2", Network::new(Vni::new(4097).unwrap(), subnet)),
            state.set_network("2", Network::ingress(Vni::new(9).unwrap(), subnet)),
            state.set_endpoint("w", Endpoint::new("7", good.clone())),
            state.set_endpoint("w", Endpoint::new("0", good.clone()).member_of("db")),
            state.set_endpoint(
                "w11",
                Endpoint::new("0", Interface::new("1", ip("10.9.9.9"))),
            ),
            state.set_workload(
                "w",
                Workload::new(Arc::clone(&free), [Interface::new("2", ip("10.0.2.2"))]),
            ),
            state.set_workload(
                "w",
                Workload::new(Arc::clone(&free), [good.clone(), good.clone()]),
            ),
            state.set_workload("w", Workload::new(used, [good.clone()])),
            state.set_workload("w", Workload::new(Arc::clone(cluster.hosts[0].netns()), [])),
        ]
    });

    let expected = [
        "VNI 4097 already belongs to network 1",
        "network ingress is already the ingress network",
        "host 7 is not described; call set_host first",
        "service db is not described; call set_service first",
        "10.9.9.9 is outside the subnets of network 1",
        "network 2 is not described; call set_network first",
        "the workload has two interfaces in network 1",
        "the network namespace is already in network 1, as workload w11",
        "a workload cannot use the host's network namespace",
    ];
    assert_eq!(
        errors.map(|result| result.unwrap_err().to_string()),
        expected
    );
    cluster.planes[0].read(|state| {
        assert_eq!(state.networks().count(), 2);
        assert_eq!(state.workloads().count(), 1);
        assert!(state.uses_address("1", ip("10.0.1.11")));
    });
}

#[test(namespaces)]
fn a_data_plane_without_a_description_and_a_stopped_one_say_so() {
    let mut cluster = Cluster::new(1);
    let former = cluster.planes.remove(0);
    block_on(former.stop());
    let failure = block_on(former.sync()).check().unwrap_err();
    assert_eq!(failure.reason, "the data plane has stopped");

    let failure = block_on(cluster.start_plane(0).sync()).check().unwrap_err();
    assert_eq!(
        failure.reason,
        "nothing is described yet; call update first"
    );
}
