//! A data plane explains faults of its host and its tunnels, without help from a control plane.

use std::{fs, process::Command, time::Duration};

use overlay_dataplane::{Cause, Finding, HostId, PortKey, Protocol, health::ClusterView};
use test_harness::wait_until;

use crate::{cluster::Cluster, programs::shell};

const CONTROL_PORT: u16 = 7000;
const TIMEOUT: Duration = Duration::from_secs(90);

/// A control plane that names its hosts, has a server on each, and sees that they all run.
struct View;

impl ClusterView for View {
    fn host_name(&self, host: &HostId) -> Option<String> {
        Some(format!("host-{host}"))
    }

    fn must_be_reachable(&self, _host: &HostId, port: PortKey) -> bool {
        port.port == CONTROL_PORT
    }

    fn has_kept_running(&self, _host: &HostId) -> Option<bool> {
        Some(true)
    }
}

#[test(slow, namespaces, programs("nft"))]
fn a_firewall_that_blocks_the_tunnel_is_found_by_both_hosts() {
    let cluster = Cluster::new(2);
    let ports = [CONTROL_PORT, 22].map(|port| PortKey::new(Protocol::Tcp, port));
    cluster.update_all(|state| state.set_control_ports(ports));
    let [open, guarded] = [&cluster.planes[0], &cluster.planes[1]];

    nft(
        &cluster,
        "table inet guard {
            chain early {
                type filter hook prerouting priority -200;
                udp dport 4789 drop; tcp dport { 22, 7000 } drop;
            }
        }",
    );
    wait_until("the rule is found", TIMEOUT, || {
        !guarded.findings().is_empty()
    });
    assert_eq!(
        objects(guarded.findings(), Cause::HostFirewall),
        ["4789/udp from peers"]
    );
    assert_eq!(
        objects(guarded.findings_with(&View), Cause::HostFirewall),
        ["4789/udp from peers", "7000/tcp from peers"]
    );

    // Without a view, the other host first allows for a restart of its peer.
    let with_view = || objects(open.findings_with(&View), Cause::BlockedTunnel);
    wait_until("the probes are lost", TIMEOUT, || !with_view().is_empty());
    assert_eq!(open.findings(), []);

    wait_until("both hosts report the tunnel", TIMEOUT, || {
        let findings = [open.findings(), guarded.findings()];
        findings.iter().all(|findings| {
            findings
                .iter()
                .any(|finding| finding.cause == Cause::BlockedTunnel)
        })
    });
    assert_eq!(with_view(), ["4789/udp from host-0 to host-1"]);
    for plane in [open, guarded] {
        assert_eq!(
            objects(plane.findings(), Cause::BlockedTunnel),
            ["4789/udp from 0 to 1"]
        );
    }

    nft(&cluster, "delete table inet guard");
    wait_until("the findings end", TIMEOUT, || {
        open.findings().is_empty() && guarded.findings().is_empty()
    });
}

#[test(namespaces)]
fn an_uplink_that_does_not_forward_is_found() {
    let cluster = Cluster::new(1);
    let plane = &cluster.planes[0];

    let written =
        cluster.hosts[0].run(|| fs::write("/proc/sys/net/ipv4/conf/eth1/forwarding", "0"));
    written.unwrap().unwrap();

    wait_until("the sysctl is found", TIMEOUT, || {
        !plane.findings().is_empty()
    });
    assert_eq!(
        objects(plane.findings(), Cause::ForwardingDisabled),
        ["eth1"]
    );
}

#[test(slow, namespaces, programs("ip"))]
fn a_second_owner_of_the_hosts_address_is_found_with_both_ip_versions() {
    let clusters = [
        (Cluster::new(1), "192.0.2.10"),
        (Cluster::with_ipv6_underlay(1), "fd99::10"),
    ];
    for (cluster, addr) in &clusters {
        shell(
            &cluster.client,
            &format!("ip address add {addr} dev eth1 nodad"),
        );
    }

    for (cluster, addr) in &clusters {
        let duplicates = || objects(cluster.planes[0].findings(), Cause::DuplicateAddress);
        wait_until("it is found", TIMEOUT, || duplicates() == [*addr]);

        shell(&cluster.client, "ip address flush dev eth1");
        wait_until("the finding ends", TIMEOUT, || duplicates().is_empty());
    }
}

fn objects(findings: Vec<Finding>, cause: Cause) -> Vec<String> {
    let with_cause = findings
        .into_iter()
        .filter(|finding| finding.cause == cause);
    with_cause.map(|finding| finding.object).collect()
}

/// Runs `nft` on host 1.
fn nft(cluster: &Cluster, script: &str) {
    let output = cluster.hosts[1].run(|| Command::new("nft").arg(script).output());
    let output = output.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
}
