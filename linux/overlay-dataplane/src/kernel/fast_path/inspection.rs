//! Attaches the programs, and looks for anything of the administrator's that they would bypass.
//!
//! The leases already stop the fast path when all packets to a peer are dropped or rerouted. This finds
//! what affects only some packets, and gives the operator a reason in either case.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    ops::Range,
};

use overlay_linux::{
    fast_path::{Program, Programs, TrafficControl},
    firewall::{Blocker, Device, Firewall, FlowState, Packet, Transport},
    link::{Interface, IpVersion, Netlink, RouteQuery, Vxlan},
    nft::{Hook, Nft},
};

use crate::{
    FastPath, FastPathObstacle as Obstacle, Host, Protocol,
    kernel::host::is_own_link,
    model::{
        link_names::FAST_PATH_ANCHOR,
        topology::Topology,
        underlay::{Card, Underlay},
    },
};

/// What the programs are needed for.
pub(super) struct Needs {
    pub(super) attachments: BTreeSet<(u32, Option<Program>)>,
    /// The VTEPs that have destinations.
    pub(super) vteps: BTreeSet<IpAddr>,
}

/// What has to be left out on a host that can use the fast path.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    pub(super) excluded_links: BTreeSet<u32>,
    /// The peers that have destinations and are not down, by VTEP.
    pub(super) peers: BTreeMap<IpAddr, Result<(), Obstacle>>,
}

/// Remembers where the programs of the uplink are.
#[derive(Debug, Default)]
pub(crate) struct Inspector {
    /// The link that alone may have them. The outer `None` means that any might, as after a restart.
    uplink: Option<Option<u32>>,
}

impl Inspector {
    pub(super) fn run(
        &mut self,
        programs: &Programs,
        setting: FastPath,
        topology: &Topology,
        needs: &Needs,
    ) -> io::Result<Result<Inspection, Obstacle>> {
        let netlink = Netlink::open()?;
        let interfaces = netlink.interfaces().map_err(io::Error::other)?;
        let mut control = TrafficControl::read()?;

        let uplink = check_uplink(setting, &topology.underlay).and_then(|()| {
            let name = topology.underlay.interface.as_deref();
            interfaces
                .iter()
                .find(|interface| Some(interface.name.as_str()) == name)
                .ok_or(Obstacle::NotEthernet)
        });
        self.leave_former_uplinks(&mut control, &interfaces, uplink.clone().ok())?;
        let uplink = match uplink {
            Ok(uplink) => uplink,
            Err(obstacle) => return Ok(Err(obstacle)),
        };

        let hooked = Nft::open()
            .and_then(|mut nft| nft.foreign_device_hooks())
            .map_err(io::Error::other)?;
        if let Some(table) = hooked.get(uplink.name.as_str()) {
            let rule = format!("the nftables table {table} on {}", uplink.name);
            return Ok(Err(Obstacle::Firewall { rule }));
        }

        // The program on the anchor never runs, but the next data plane finds our maps through it.
        let Some(anchor) = interfaces
            .iter()
            .find(|link| link.name.as_str() == FAST_PATH_ANCHOR)
        else {
            return Ok(Err(Obstacle::Starting));
        };
        control.prepare(anchor.index)?;
        control.attach(programs, Program::FromWorkload, anchor.index)?;
        programs.set_anchor(anchor.index)?;

        let names = BTreeMap::from_iter(
            interfaces
                .iter()
                .map(|link| (link.index, link.name.as_str())),
        );
        let mut inspection = Inspection::default();
        for &(link, program) in &needs.attachments {
            // A pass may have deleted the link in the meantime.
            let Some(name) = names.get(&link) else {
                continue;
            };
            if hooked.contains_key(*name)
                || control.is_used_by_others(link)?
                || program.is_some_and(|program| control.attach(programs, program, link).is_err())
            {
                inspection.excluded_links.insert(link);
            }
        }

        // The host's other traffic need not pass our programs before there is something to tunnel.
        if needs.vteps.is_empty() {
            return Ok(Ok(inspection));
        }
        for program in [Program::ToUplink, Program::FromUplink] {
            control
                .attach(programs, program, uplink.index)
                .map_err(|error| io::Error::other(format!("{}: {error}", uplink.name)))?;
        }

        let tunnels = Tunnels {
            topology,
            uplink,
            source_ports: representative_ports(&netlink)?,
            netlink,
            firewall: Firewall::read()?,
        };
        for peer in topology.peers.values() {
            if !peer.is_down && needs.vteps.contains(&peer.vtep) {
                inspection.peers.insert(peer.vtep, tunnels.check(peer));
            }
        }
        Ok(Ok(inspection))
    }

    fn leave_former_uplinks(
        &mut self,
        control: &mut TrafficControl,
        interfaces: &[Interface],
        uplink: Option<&Interface>,
    ) -> io::Result<()> {
        let uplink = uplink.map(|uplink| uplink.index);
        if self.uplink == Some(uplink) {
            return Ok(());
        }

        for interface in interfaces
            .iter()
            .filter(|interface| !is_own_link(interface) && Some(interface.index) != uplink)
        {
            control.detach(interface.index, false)?;
        }
        self.uplink = Some(uplink);
        Ok(())
    }
}

/// Whether the setting allows the fast path on the host's uplink.
pub(super) const fn check_uplink(setting: FastPath, underlay: &Underlay) -> Result<(), Obstacle> {
    match (setting, underlay.card) {
        (FastPath::Off, _) => Err(Obstacle::Off),
        (_, Card::Other) => Err(Obstacle::NotEthernet),
        (FastPath::Auto, Card::OffloadsTunnels) => Err(Obstacle::TunnelOffload),
        (FastPath::Auto, Card::Plain) | (FastPath::On, _) => Ok(()),
    }
}

/// The ordinary path of the tunnels.
struct Tunnels<'a> {
    topology: &'a Topology,
    uplink: &'a Interface,
    source_ports: BTreeSet<u16>,
    netlink: Netlink,
    firewall: Firewall,
}

impl Tunnels<'_> {
    fn check(&self, peer: &Host) -> Result<(), Obstacle> {
        // The user-space data plane insists on an outer UDP checksum.
        if peer.profile.lacks_kernel_vxlan {
            return Err(Obstacle::UserSpacePeer);
        }
        if !self.has_single_route(peer.vtep) {
            return Err(Obstacle::Route);
        }
        match self.find_rule(peer.vtep) {
            Some(rule) => Err(Obstacle::Firewall {
                rule: rule.to_string(),
            }),
            None => Ok(()),
        }
    }

    /// The programs know one next hop per peer, whereas multipath routes and policy rules can select it by
    /// the source port.
    fn has_single_route(&self, vtep: IpAddr) -> bool {
        let destination = SocketAddr::new(vtep, self.topology.vxlan_port);
        let mut gateways = BTreeSet::new();
        for &port in &self.source_ports {
            let source = SocketAddr::new(self.topology.underlay.addr, port);
            let query = RouteQuery::flow(Protocol::Udp.number(), source, destination);
            match self.netlink.next_hop_of(&query) {
                Ok(Some((link, gateway))) if link == self.uplink.index => gateways.insert(gateway),
                _ => return false,
            };
        }
        gateways.len() == 1
    }

    fn find_rule(&self, vtep: IpAddr) -> Option<Blocker> {
        let own = self.topology.underlay.addr;
        let outbound = Packet {
            output: Some(Device::named(self.uplink.name.as_str())),
            source: Some(own),
            destination: Some(vtep),
            state: FlowState::Untracked,
            ..Packet::new(
                IpVersion::of(vtep),
                Transport::Udp,
                self.topology.vxlan_port,
            )
        };
        let inbound = Packet {
            input: outbound.output.clone(),
            output: None,
            source: Some(vtep),
            destination: Some(own),
            ..outbound
        };

        let hooks = [
            (Hook::Prerouting, &inbound),
            (Hook::Input, &inbound),
            (Hook::Output, &outbound),
            (Hook::Postrouting, &outbound),
        ];
        hooks.iter().find_map(|(hook, packet)| {
            let blocker = self.firewall.find_drop(hook, packet);
            blocker.or_else(|| self.firewall.find_selective_rule(hook, packet))
        })
    }
}

/// A source port from each group that the policy rules can tell apart. On most hosts, that is a single port.
fn representative_ports(netlink: &Netlink) -> io::Result<BTreeSet<u16>> {
    let Range { start, end } = Vxlan::SOURCE_PORTS;
    let mut ports = BTreeSet::from([start]);

    // A value outside our range is folded into it, because with a mask it can still match by its low bits.
    for selected in netlink.source_ports_in_rules().map_err(io::Error::other)? {
        for boundary in [*selected.start(), selected.end().wrapping_add(1)] {
            ports.insert(start + boundary.wrapping_sub(start) % (end - start));
        }
    }
    Ok(ports)
}
