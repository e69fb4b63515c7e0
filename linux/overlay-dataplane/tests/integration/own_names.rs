//! A workload resolves its own names before anyone else does.

use overlay_dataplane::{Endpoint, Phase, Service};

use crate::{
    attachments::{attach, attachment, new_netns},
    cluster::{Cluster, Kind},
    dns::lookup,
    programs::ip,
};

#[test(namespaces)]
fn a_workload_resolves_its_own_names_in_every_phase() {
    let cluster = Cluster::new(1);
    cluster.add_dual_stack_network(1, Kind::Kernel);
    let other = new_netns();
    let mut neighbour = attachment(&other, 12, 1, "eth0");
    neighbour.dns_addr = [127, 0, 0, 11].into();
    attach(&cluster, 12, &neighbour);

    let netns = new_netns();
    let mut workload = attachment(&netns, 11, 1, "eth0");
    workload.name = Some("early".to_owned());
    cluster.update_all(|state| {
        state.set_service(
            "queue",
            Service::new("queue").with_vip("1", ip("10.0.1.100")),
        );
        state.set_workload("w11", workload.clone()).unwrap();
    });
    assert_eq!(lookup(&netns, "early"), "10.0.1.11");

    let mut endpoint = Endpoint::new("0", workload.interfaces[0].clone()).member_of("queue");
    endpoint.hostnames = vec!["box".to_owned(), "queue".to_owned()];
    for phase in [Phase::Starting, Phase::Draining] {
        endpoint.phase = phase;
        cluster.update_all(|state| state.set_endpoint("w11", endpoint.clone()).unwrap());
        for name in ["W11", "box"] {
            assert_eq!(lookup(&netns, name), "10.0.1.11", "{name}");
            assert_eq!(lookup(&other, name), "nothing", "{name}");
        }
        assert_eq!(lookup(&netns, "queue"), "10.0.1.100");
        assert_eq!(lookup(&netns, "tasks.queue"), "nothing");
    }

    // A replacement must not take its predecessor's address for its own.
    endpoint.name = Some("w12".to_owned());
    cluster.update_all(|state| state.set_endpoint("w11", endpoint.clone()).unwrap());
    assert_eq!(lookup(&netns, "w12"), "10.0.1.11");
    assert_eq!(lookup(&other, "w12"), "10.0.1.12");
}
