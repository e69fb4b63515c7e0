//! Turns the results of the [probes](super::path_mtu) and [samples](super::samples) into findings.
//! Peers with the same symptom and the same cause share one finding.

use std::{collections::BTreeMap, net::IpAddr};

use overlay_core::mtu::MIN_IPV6;
use overlay_linux::{
    link::{Netlink, Vxlan},
    proc_net::DropCounters,
    shell,
};

use super::{
    cluster_view::{ClusterView, host_name},
    evidence::{Evidence, ProvenCause},
    names::list_names,
    samples::Loss,
};
use crate::{Cause, Finding, HostId, Tunnel, TunnelState, Vni, model::topology::Topology};

/// Tracks the faulty tunnels. It counts rounds instead of time, so that a pause of this process does
/// not look like a long outage.
#[derive(Clone, Debug, Default)]
pub(crate) struct TunnelChecks(BTreeMap<HostId, Record>);

#[derive(Clone, Debug, Default)]
struct Record {
    /// The number of consecutive rounds without an answer.
    unanswered: u8,
    /// The number of consecutive rounds with a small path MTU.
    small_mtu: u8,
    loss: Option<Loss>,
    /// The host's drop counters when the tunnel was first examined.
    baseline: Option<DropCounters>,
    evidence: Evidence,
    rounds_since_evidence: u32,
}

/// What the probes have observed, regardless of its cause.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Symptom {
    /// This host's packets do not reach the peer.
    Outbound,
    /// The peer's packets do not reach this host.
    Inbound,
    /// Some of this host's samples do not reach the peer.
    LostSamples,
    /// The samples reach the peer, but much of the real traffic does not.
    LostTraffic,
    /// This host's packets do not reach the peer if they are larger than `mtu`.
    SmallMtu { mtu: u16, interface_mtu: u16 },
}

/// The hosts at one end of some tunnels, formatted as lists.
struct End {
    names: String,
    addresses: String,
}

/// The tunnels that share a finding. The details in its text are those of the first one.
struct Group<'a> {
    view: &'a dyn ClusterView,
    topology: &'a Topology,
    own: End,
    peers: End,
    first: End,
    record: &'a Record,
    cause: Option<ProvenCause>,
}

impl TunnelChecks {
    pub(crate) fn round(&mut self, tunnels: &BTreeMap<HostId, Tunnel>) {
        // Rebuild the map, so that the records of recovered tunnels and removed hosts are dropped.
        let mut previous = std::mem::take(&mut self.0);

        for (host, tunnel) in tunnels {
            if outage(tunnel).or(small_mtu(tunnel)).is_none() && tunnel.loss.is_none() {
                continue;
            }
            let mut record = previous.remove(host).unwrap_or_default();
            record.unanswered = outage(tunnel).map_or(0, |_| record.unanswered.saturating_add(1));
            record.small_mtu = small_mtu(tunnel).map_or(0, |_| record.small_mtu.saturating_add(1));
            record.loss = tunnel.loss;
            record.rounds_since_evidence = record.rounds_since_evidence.saturating_add(1);
            self.0.insert(host.clone(), record);
        }
    }

    pub(crate) fn needs_evidence(&self) -> bool {
        self.0.values().any(Record::loses_packets)
    }

    /// Refreshes the evidence of the faulty tunnels that have waited longest. Blocks the calling thread.
    pub(crate) fn collect_evidence(&mut self, topology: &Topology) {
        let Ok(netlink) = Netlink::open() else {
            return;
        };
        let counters = DropCounters::read();

        let mut records: Vec<_> = self
            .0
            .iter_mut()
            .filter(|(_, record)| record.loses_packets())
            .collect();
        records.sort_by_key(|(_, record)| std::cmp::Reverse(record.rounds_since_evidence));
        for (host, record) in records.into_iter().take(EXAMINED_PER_ROUND) {
            let Some(peer) = topology.peers.get(host) else {
                continue;
            };

            // The counters are cumulative, so only their growth since the fault began is relevant.
            let drops = counters.since(record.baseline.get_or_insert_with(|| counters.clone()));
            let port = match record.loss {
                Some(Loss::Samples { lost, .. }) => lost.source_port,
                Some(Loss::Traffic { .. }) | None => Vxlan::SOURCE_PORTS.start,
            };
            record.evidence = Evidence::collect(&netlink, topology, peer.vtep, port, drops);
            record.rounds_since_evidence = 0;
        }
    }

    pub(crate) fn explain(
        &self,
        tunnels: &BTreeMap<HostId, Tunnel>,
        topology: &Topology,
        view: &dyn ClusterView,
    ) -> Vec<Finding> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (host, record) in &self.0 {
            let Some((tunnel, peer)) = tunnels.get(host).zip(topology.peers.get(host)) else {
                continue;
            };
            for symptom in self.symptoms(host, tunnel, view) {
                let key = (symptom, record.cause_of(symptom));
                groups.entry(key).or_default().push((host, peer.vtep));
            }
        }

        let findings = groups.into_iter().filter_map(|((symptom, cause), peers)| {
            let first = *peers.first()?;
            let group = Group {
                view,
                topology,
                own: End::new(&[(&topology.host, topology.vtep)], view),
                peers: End::new(&peers, view),
                first: End::new(&[first], view),
                record: self.0.get(first.0)?,
                cause,
            };
            Some(match symptom {
                Symptom::Outbound => group.explain_outage(&group.own, &group.peers),
                Symptom::Inbound => group.explain_outage(&group.peers, &group.own),
                Symptom::LostSamples | Symptom::LostTraffic => {
                    group.explain_loss(group.record.loss?)
                }
                Symptom::SmallMtu { mtu, interface_mtu } => explain_mtu(
                    &group.own.names,
                    &group.peers.names,
                    mtu,
                    interface_mtu,
                    group.interface(),
                ),
            })
        });
        findings.collect()
    }

    fn symptoms(&self, host: &HostId, tunnel: &Tunnel, view: &dyn ClusterView) -> Vec<Symptom> {
        let Some(record) = self.0.get(host) else {
            return Vec::new();
        };
        let is_long_outage = record.unanswered > ROUNDS_OF_A_RESTART;

        // A daemon that is stopped or restarting looks just like a blocked tunnel. Ask the control plane whether the
        // peer was running, and if it cannot tell, wait for longer than a restart takes.
        if let Some(symptom) = outage(tunnel)
            && view.has_kept_running(host).unwrap_or(is_long_outage)
        {
            return vec![symptom];
        }

        let mut symptoms = Vec::new();
        if tunnel.is_lossy && !is_long_outage {
            symptoms.extend(record.loss.map(|loss| match loss {
                Loss::Samples { .. } => Symptom::LostSamples,
                Loss::Traffic { .. } => Symptom::LostTraffic,
            }));
        }

        // The measurement lags for a moment after the MTU of an interface has changed.
        if record.small_mtu > 1 {
            symptoms.extend(small_mtu(tunnel));
        }
        symptoms
    }
}

impl Record {
    const fn loses_packets(&self) -> bool {
        self.unanswered > 0 || self.loss.is_some()
    }

    /// The proven cause, provided that it can produce this symptom.
    fn cause_of(&self, symptom: Symptom) -> Option<ProvenCause> {
        let cause = self.evidence.cause;
        match (symptom, self.loss) {
            (Symptom::LostSamples, Some(Loss::Samples { lost, .. }))
                if lost.have_bad_checksums() =>
            {
                Some(ProvenCause::BadChecksums)
            }
            (Symptom::LostSamples | Symptom::Outbound, _) => {
                cause.filter(|cause| *cause == ProvenCause::NoRoute)
            }
            (Symptom::Inbound, _) => cause,
            // The route lookup was made for a packet that may differ from the lost ones.
            (Symptom::LostTraffic | Symptom::SmallMtu { .. }, _) => None,
        }
    }
}

/// Every host probes all others, so silence from a running peer means that its packets are being lost.
const fn outage(tunnel: &Tunnel) -> Option<Symptom> {
    match tunnel.state {
        TunnelState::Unknown | TunnelState::Up => None,
        TunnelState::ReceiveOnly => Some(Symptom::Outbound),
        TunnelState::Silent => Some(Symptom::Inbound),
    }
}

fn small_mtu(tunnel: &Tunnel) -> Option<Symptom> {
    let (mtu, interface_mtu) = tunnel.mtu.zip(tunnel.interface_mtu)?;
    let is_small = tunnel.state == TunnelState::Up && mtu < interface_mtu;
    is_small.then_some(Symptom::SmallMtu { mtu, interface_mtu })
}

impl End {
    fn new(hosts: &[(&HostId, IpAddr)], view: &dyn ClusterView) -> Self {
        Self {
            names: list_names(hosts.iter().map(|(host, _)| host_name(view, host))),
            addresses: list_names(hosts.iter().map(|(_, vtep)| vtep.to_string())),
        }
    }
}

impl Group<'_> {
    fn explain_outage(&self, from: &End, to: &End) -> Finding {
        let port = self.topology.vxlan_port;
        let link = format!("{port}/udp from {} to {}", from.names, to.names);
        let seen = format!(
            "{link} does not get through, so tasks on these nodes cannot reach each other and some \
             connections to published ports fail"
        );
        let checks = format!(
            "Check the routes of both hosts, and that firewalls, cloud security groups and NAT gateways \
             pass {port}/udp from {} to {}",
            from.addresses, to.addresses,
        );
        self.finding(Cause::BlockedTunnel, seen, &checks)
            .about(link)
    }

    fn explain_loss(&self, loss: Loss) -> Finding {
        let interface = self.interface();
        let (detail, mut checks) = match loss {
            Loss::Samples { vni, lost } => (
                format!(" in network {}, {lost}", self.network_name(vni)),
                lost.what_to_check(interface),
            ),
            Loss::Traffic { percent } => (
                format!(
                    ", {percent} % of the bytes that workloads sent were lost, although test packets arrive"
                ),
                format!(
                    "Check the firewalls and traffic control of both hosts, and any device between them \
                     that inspects VXLAN. To rule out the sender's network card, try \"{}\"",
                    shell!(
                        "ethtool -K {interface} tx-udp_tnl-segmentation off \
                         tx-udp_tnl-csum-segmentation off tx-checksum-ip-generic off",
                        interface
                    )
                ),
            ),
        };

        if let (Loss::Traffic { .. }, Some(port)) = (loss, self.topology.gro_port()) {
            checks += &format!(". Encrypted networks also send bulk traffic to {port}/udp");
        }

        let port = self.topology.vxlan_port;
        let link = format!("{port}/udp from {} to {}", self.own.names, self.peers.names);
        let seen = format!(
            "{link} loses packets, so connections between their tasks can be slow or fail. On the way \
             to {}{detail}",
            self.first.names,
        );
        self.finding(Cause::LossyTunnel, seen, &checks).about(link)
    }

    fn network_name(&self, vni: Vni) -> String {
        match self
            .topology
            .networks()
            .find(|(_, network)| network.vni == vni)
        {
            Some((id, _)) => self.view.network_name(id).unwrap_or_else(|| id.to_string()),
            None => vni.to_string(),
        }
    }

    /// Builds a finding from the symptom (`seen`) and the proven cause. If there is no proven cause, it suggests
    /// `checks` instead.
    fn finding(&self, kind: Cause, seen: String, checks: &str) -> Finding {
        let own = &self.own.names;
        let peer = &self.first.names;
        let interface = self.interface();

        let (cause, remedy) = match self.cause {
            None => {
                let is_outage = self.record.unanswered > 0;
                let observations = self
                    .record
                    .evidence
                    .observations(own, peer, interface, is_outage);
                let remedy = format!("The cause is unknown. {observations}{checks}");
                return Finding::new(kind, seen, remedy);
            }
            Some(ProvenCause::NoRoute) => (
                format!(
                    "{own} has no usable route for tunnel packets to {}",
                    self.peers.addresses
                ),
                format!(
                    "Correct the routing tables of {own}; see \"ip rule\" and \"ip route show table all\""
                ),
            ),
            Some(ProvenCause::ReversePathFilter) => (
                format!(
                    "The reverse path filter of {own} drops these packets, because its route back to {peer} does not use {interface}"
                ),
                format!(
                    "Make the routes symmetric, or run \"{}\" on {own}",
                    shell!("sysctl -w net/ipv4/conf/{interface}/rp_filter=2", interface)
                ),
            ),
            Some(ProvenCause::BadChecksums) => (
                format!("They reach {peer} with a bad UDP checksum (UdpInCsumErrors)"),
                format!(
                    "Faulty checksum offload is the most common reason, so try \"{}\" on the sender. If \
                     that does not help, check the devices between the hosts",
                    shell!(
                        "ethtool -K {interface} tx-checksum-ip-generic off",
                        interface
                    )
                ),
            ),
        };
        Finding::new(kind, format!("{seen}. {cause}"), remedy)
    }

    fn interface(&self) -> &str {
        self.topology
            .underlay
            .interface
            .as_deref()
            .unwrap_or("INTERFACE")
    }
}

fn explain_mtu(own: &str, peers: &str, mtu: u16, interface_mtu: u16, interface: &str) -> Finding {
    let link = format!("the path MTU from {own} to {peers} is {mtu}");
    let problem = format!(
        "{link}, but the interfaces have {interface_mtu}: larger packets are dropped on the way. \
         The overlay networks have adapted, but other connections between these hosts can hang"
    );

    // A smaller MTU would turn IPv6 off on the interface.
    let mut remedy = format!("Raise the MTU of the network between the hosts to {interface_mtu}");
    if mtu >= MIN_IPV6 {
        let command = shell!("ip link set dev {interface} mtu {mtu}", interface, mtu);
        remedy += &format!(", or run \"{command}\" on {own}");
    }
    Finding::new(Cause::SmallPathMtu, problem, remedy).about(link)
}

/// A peer may be unreachable for this many rounds while it restarts, or until it is marked as down.
const ROUNDS_OF_A_RESTART: u8 = 10;
/// Bounds the work during a partition, when many tunnels fail at once.
const EXAMINED_PER_ROUND: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::cluster_view::DefaultView;

    #[test]
    fn only_an_uninterrupted_outage_that_is_longer_than_a_restart_is_a_fault() {
        let host = HostId::from("peer");
        let mut checks = TunnelChecks::default();

        for (rounds, state, expected) in [
            (ROUNDS_OF_A_RESTART, TunnelState::Silent, None),
            (1, TunnelState::Up, None),
            (ROUNDS_OF_A_RESTART, TunnelState::Silent, None),
            (1, TunnelState::Silent, Some(Symptom::Inbound)),
            (1, TunnelState::ReceiveOnly, Some(Symptom::Outbound)),
        ] {
            let tunnel = Tunnel {
                state,
                ..Tunnel::default()
            };
            for _ in 0..rounds {
                checks.round(&BTreeMap::from([(host.clone(), tunnel)]));
            }
            assert_eq!(
                checks.symptoms(&host, &tunnel, &DefaultView),
                expected.as_slice()
            );
        }
    }
}
