//! Prevents conflicts between published ports and other processes on the host.
//!
//! A process that is already listening keeps its address and port. For every other published port
//! we bind a placeholder socket, so that a later `bind` fails instead of silently receiving
//! nothing. The port of a service is reserved whether or not it has an endpoint.
//!
//! The placeholders close with this process, and any user can bind a port until the next one starts. So we never
//! give up a port that was ours, which the rules show after a restart, and the [history](PortHistory) after a boot.
//!
//! The placeholders see no traffic while the DNAT rules are in place. If the rules are missing they
//! drop it, so that clients retransmit rather than being refused.

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Instant,
};

use nix::sys::resource::{Resource, getrlimit};
use overlay_linux::{nft::NftError, sockets};
use socket2::{Domain, SockFilter, Socket, Type};

use crate::{
    FailedObject, PortKey, Protocol, PublishedPort, Report,
    kernel::{port_history::PortHistory, routing_mesh::ServedPorts},
    model::topology::DesiredState,
};

/// The published ports of this host.
#[derive(Debug)]
pub(crate) struct ReservedPorts {
    /// The ports that no other process uses. Beyond [`max_sockets`] they have no placeholder: they
    /// still work, but a process that binds one later sees neither an error nor any traffic.
    free: BTreeMap<PortKey, Option<Socket>>,
    /// Whether the sockets cover IPv6 too.
    is_dual_stack: bool,
    conflicts: PortConflicts,
    /// What the last pass decided to serve, or `None` before the first one.
    served: Option<ServedPorts>,
    history: PortHistory,
}

/// The published ports that other programs use.
#[derive(Debug, Default)]
pub(crate) struct PortConflicts {
    /// Ports bound on the wildcard address.
    everywhere: BTreeSet<PortKey>,
    /// Ports bound on specific addresses. We still serve them on all other addresses.
    at_addresses: BTreeSet<(PortKey, IpAddr)>,
    /// Ports that were bound when we already served them, and that we go on serving.
    contested: BTreeSet<PortKey>,
}

/// The sockets that are bound on this host.
#[derive(Default)]
struct Listeners {
    /// Their addresses, as far as we serve that IP version.
    addresses: BTreeMap<PortKey, Vec<IpAddr>>,
    /// The ports whose sockets receive on `::1`.
    on_ipv6_loopback: BTreeSet<PortKey>,
}

impl ReservedPorts {
    pub(crate) fn new(history: PortHistory) -> Self {
        Self {
            free: BTreeMap::new(),
            is_dual_stack: false,
            conflicts: PortConflicts::default(),
            served: None,
            history,
        }
    }

    /// Reserves the ports that `state` publishes and releases the rest.
    pub(crate) fn reserve(&mut self, now: Instant, state: &DesiredState) -> Result<(), NftError> {
        let topology = &state.topology;
        let mut served = match self.served.take() {
            Some(served) => served,
            None => self.history.load(now, ServedPorts::read()?),
        };
        let awaited = self.history.make_room_for_awaited(now, &mut served);

        // Bind IPv6 only while we serve it. Otherwise a client of `localhost` has to be refused on
        // `::1`, so that it falls back to IPv4.
        let is_dual_stack = topology.gateway.ipv6;
        if self.is_dual_stack != is_dual_stack {
            self.is_dual_stack = is_dual_stack;
            self.free.clear();
        }

        // A port whose program may be about to bind it gets no placeholder, not even for a moment.
        let published = published_ports(state);
        let mut in_use = self.bind_all(&(&published - &awaited));
        let listeners = LazyCell::new(|| Listeners::read(is_dual_stack));
        in_use.extend(
            awaited
                .intersection(&published)
                .filter(|port| listeners.addresses.contains_key(port)),
        );

        // Our own control plane must stay reachable, whatever a service has published.
        served
            .ports
            .retain(|port| !topology.control_ports.contains(port));

        self.conflicts = PortConflicts::default();
        for port in in_use {
            let addresses = listeners
                .addresses
                .get(&port)
                .map_or(&[][..], Vec::as_slice);
            self.conflicts.add(port, addresses, &served);
        }

        // Without a placeholder on `::1`, a failed `bind` does not tell us about a program there.
        if !is_dual_stack {
            for &port in topology
                .service_ports
                .difference(&self.conflicts.everywhere)
            {
                let loopback = (port, Ipv6Addr::LOCALHOST.into());
                let may_keep = !self.history.has(port) || served.kept.contains(&loopback);
                if may_keep && listeners.on_ipv6_loopback.contains(&port) {
                    self.conflicts.at_addresses.insert(loopback);
                }
            }
        }

        let PortConflicts {
            everywhere,
            at_addresses,
            ..
        } = &self.conflicts;
        self.history
            .record(now, &topology.service_ports, everywhere, at_addresses);
        self.served = Some(ServedPorts {
            ports: &published - everywhere,
            kept: at_addresses.clone(),
        });
        Ok(())
    }

    /// Holds placeholders for exactly these ports. Returns those that other programs have bound.
    fn bind_all(&mut self, ports: &BTreeSet<PortKey>) -> BTreeSet<PortKey> {
        self.free.retain(|port, _| ports.contains(port));

        let mut room = max_sockets().saturating_sub(self.free.values().flatten().count());
        let mut in_use = BTreeSet::new();
        for &port in ports {
            // A port that is not in `free` is either new or was in conflict last time.
            if self.free.contains_key(&port) {
                continue;
            }

            match bind(port, self.is_dual_stack) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    in_use.insert(port);
                }
                Ok(socket) if room > 0 => {
                    room -= 1;
                    self.free.insert(port, Some(socket));
                }
                // The port works without a reservation.
                Ok(_) | Err(_) => {
                    self.free.insert(port, None);
                }
            }
        }
        in_use
    }

    pub(crate) const fn conflicts(&self) -> &PortConflicts {
        &self.conflicts
    }

    /// Whether [`reserve`](Self::reserve) has nothing to do for a change. Ports that other programs hold are
    /// tried again whenever the topology changes.
    pub(crate) fn are_unaffected(&self, before: &DesiredState, after: &DesiredState) -> bool {
        let (old, new) = (&before.topology, &after.topology);
        let changed_ports = before.tables.ports.changed_keys(&after.tables.ports);
        let changes_only_backends = changed_ports
            .iter()
            .all(|port| self.free.contains_key(port) && new.service_ports.contains(port));

        let has_same_ports = || {
            self.conflicts.is_empty()
                && !self.awaits_program()
                && old.service_ports == new.service_ports
                && !new.changes_since(old).host_wide
                && new
                    .changed_workloads(old)
                    .all(|workload| workload.host_ports.is_empty())
        };
        changes_only_backends && (old == new || has_same_ports())
    }

    /// Whether a program may come back to its port, which only a pass would notice.
    pub(crate) fn awaits_program(&self) -> bool {
        self.history.awaits_program()
    }
}

impl PortConflicts {
    fn is_empty(&self) -> bool {
        self.everywhere.is_empty() && self.at_addresses.is_empty() && self.contested.is_empty()
    }

    /// Decides who gets a port that other processes have bound at these addresses.
    fn add(&mut self, port: PortKey, addresses: &[IpAddr], served: &ServedPorts) {
        if served.ports.contains(&port) {
            if addresses.is_empty() {
                self.contested.insert(port);
            }
            for &addr in addresses {
                if served.kept.contains(&(port, addr)) {
                    self.at_addresses.insert((port, addr));
                } else {
                    self.contested.insert(port);
                }
            }
            return;
        }

        // A TCP socket that is bound but not listening is not listed, so assume the worst.
        if addresses.is_empty() || addresses.iter().any(IpAddr::is_unspecified) {
            self.everywhere.insert(port);
        } else {
            self.at_addresses
                .extend(addresses.iter().map(|addr| (port, *addr)));
        }
    }

    /// Returns `state` without the ports that other processes hold.
    pub(crate) fn apply(&self, state: &DesiredState) -> DesiredState {
        let mut state = state.clone();
        if self.is_empty() {
            return state;
        }

        for port in &self.everywhere {
            state.tables.ports.set(*port, None);
        }

        let topology = Arc::make_mut(&mut state.topology);
        topology.kept_ports.clone_from(&self.at_addresses);
        topology.contested_ports.clone_from(&self.contested);
        topology.service_ports = &topology.service_ports - &self.everywhere;

        let is_taken = |port: &PublishedPort| self.everywhere.contains(&port.key());
        for (id, workload) in &topology.workloads.clone() {
            if workload.host_ports.iter().any(is_taken) {
                let mut workload = Arc::clone(workload);
                Arc::make_mut(&mut workload)
                    .host_ports
                    .retain(|port| !is_taken(port));
                topology.workloads.set(id.clone(), Some(workload));
            }
        }
        state
    }

    pub(crate) fn add_to(&self, report: &mut Report) {
        report.ports_in_use.clone_from(&self.everywhere);
        for PortKey { protocol, port, .. } in &self.everywhere {
            let reason = format!(
                "published port {port}/{protocol}: another program on this node is already using it"
            );
            report.add_failure(FailedObject::OtherProgram, reason);
        }

        for PortKey { protocol, port, .. } in &self.contested {
            let reason = format!(
                "published port {port}/{protocol}: another program on this node has bound it too, but gets no clients"
            );
            report.add_failure(FailedObject::OtherProgram, reason);
        }

        // Loopback conflicts, such as a resolver on 127.0.0.53:53, are normal and do not affect
        // outside clients.
        for (PortKey { protocol, port, .. }, addr) in &self.at_addresses {
            if !addr.is_loopback() {
                let reason = format!(
                    "published port {port}/{protocol}: another program on this node is already using it at {addr}"
                );
                report.add_failure(FailedObject::OtherProgram, reason);
            }
        }
    }
}

impl Listeners {
    /// Lists the listening TCP sockets and the UDP sockets in this thread's namespace.
    fn read(serves_ipv6: bool) -> Self {
        let lists = [
            (Protocol::Tcp, sockets::tcp_listeners()),
            (Protocol::Udp, sockets::udp_sockets()),
        ];

        let mut listeners = Self::default();
        for (protocol, list) in lists {
            for socket in list.unwrap_or_default() {
                let port = PortKey::new(protocol, socket.port());
                let addr = socket.ip().to_canonical();

                // A socket on `::` may receive IPv4 too.
                if serves_ipv6 || addr.is_ipv4() || addr.is_unspecified() {
                    listeners.addresses.entry(port).or_default().push(addr);
                }
                if addr.is_ipv6() && (addr.is_loopback() || addr.is_unspecified()) {
                    listeners.on_ipv6_loopback.insert(port);
                }
            }
        }
        listeners
    }
}

/// The ports of the services, and the host ports that no runtime holds for us.
fn published_ports(state: &DesiredState) -> BTreeSet<PortKey> {
    let mut published = state.topology.service_ports.clone();
    published.extend(state.tables.ports.keys());
    for workload in state.topology.workloads.values() {
        if !workload.runtime_holds_ports {
            published.extend(workload.host_ports.iter().map(PublishedPort::key));
        }
    }
    published
}

/// Binds a placeholder socket on the wildcard address that discards all traffic.
fn bind(port: PortKey, is_dual_stack: bool) -> io::Result<Socket> {
    let kind = match port.protocol {
        Protocol::Tcp | Protocol::Sctp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
    };
    let protocol = i32::from(port.protocol.number()).into();
    let any: IpAddr = if is_dual_stack {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    };
    let address = SocketAddr::new(any, port.port);

    let socket = Socket::new(Domain::for_address(address), kind, Some(protocol))?;
    if is_dual_stack {
        socket.set_only_v6(false)?;
    }

    // The socket is never read, so a minimal buffer is enough to drop datagrams. A filter would
    // cost more, because the kernel compiles each one and a service may have thousands of UDP
    // ports. SCTP has no `TIME_WAIT`, so its socket holds the port without listening too.
    if port.protocol != Protocol::Tcp {
        socket.set_recv_buffer_size(0)?;
        socket.bind(&address.into())?;
        return Ok(socket);
    }

    // With `SO_REUSEADDR`, connections in `TIME_WAIT` are not a conflict, but a listener still is.
    socket.set_reuse_address(true)?;

    // The filter drops every SYN, so that no handshake completes with a socket that nobody serves.
    socket.attach_filter(&[SockFilter::new(BPF_RETURN, 0, 0, 0)])?;
    socket.bind(&address.into())?;
    socket.listen(1)?;
    Ok(socket)
}

/// Limits placeholders to a quarter of the open-file limit.
fn max_sockets() -> usize {
    let (limit, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    usize::try_from(limit / 4).unwrap_or(usize::MAX)
}

/// The classic BPF instruction `BPF_RET | BPF_K`, whose argument is the number of bytes to accept.
const BPF_RETURN: u16 = 0x06;
