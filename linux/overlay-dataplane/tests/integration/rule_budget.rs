//! Every base chain slows down all packets at its hook, so a new one should be a deliberate choice.

use overlay_dataplane::{NetNs, Protocol, Service};

use crate::{
    cluster::Cluster,
    programs::{ip, shell},
};

#[test(namespaces, programs("nft"))]
fn established_connections_pass_only_these_base_chains() {
    let cluster = Cluster::new(2);
    cluster.add_network(1, |_| {});
    let service = Service::new("web")
        .with_vip("1", ip("10.0.1.100"))
        .with_port(Protocol::Tcp, 8080, 80);
    cluster.update_all(|state| state.set_service("web", service.clone()));
    let server = cluster.add_workload(0, 11, &[0, 1], Some("web"));
    let client = cluster.add_workload(1, 12, &[1], None);

    // A user namespace may not have the two chains that show the firewall Docker's destination.
    let mut of_host = base_chains(cluster.hosts[0].netns());
    of_host.retain(|chain| {
        !["forward: before-firewall", "forward: after-firewall"].contains(&&**chain)
    });
    assert_eq!(
        of_host,
        [
            "forward: forward",
            "ingress: from-ov001001",
            "ingress: from-swarm-csum",
            "ingress: from-swarm-csum-in",
            "ingress: from-swarm-gso",
            "ingress: from-swarm-gso-in",
            "ingress: from-swarm-ingress",
            "ingress: from-ve",
            "ingress: from-vg",
            "input: input",
            "output: outgoing",
            "output: sockets",
            "postrouting: departure",
            "prerouting: arrival",
            "prerouting: steer",
        ]
    );
    assert_eq!(base_chains(&client), ["forward: refuse-forwarded"]);
    assert_eq!(
        base_chains(&server),
        [
            "forward: refuse-forwarded",
            "ingress: published",
            "output: replies",
            "prerouting: incoming",
        ]
    );
}

/// The hook and name of each chain for IPv4. NAT chains are left out, because they see only the first
/// packet of a connection.
fn base_chains(netns: &NetNs) -> Vec<String> {
    let list = r#"nft list chains | awk '
        $1 == "table" { family = $2 }
        $1 == "chain" { split($2, name, ".") }
        $1 == "type" && $2 != "nat" && family != "ip6" { print $4 ": " name[1] }'"#;

    let mut chains = Vec::from_iter(shell(netns, list).lines().map(str::to_owned));
    chains.sort_unstable();
    chains
}
