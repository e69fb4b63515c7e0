//! Prevents conflicts between published ports and other processes on the host.
//!
//! A process that is already listening keeps its address and port. For every other published port
//! we bind a placeholder socket, so that a later `bind` fails instead of silently receiving
//! nothing.
//!
//! The placeholders close with this process, whereas the rules stay. Any user can bind a port in that
//! gap, so we never give up a port that the rules already serve.
//!
//! The placeholders see no traffic while the DNAT rules are in place. If the rules are missing they
//! drop it, so that clients retransmit rather than being refused.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use nix::sys::resource::{Resource, getrlimit};
use overlay_linux::{nft::NftError, sockets};
use socket2::{Domain, SockFilter, Socket, Type};

use crate::{
    FailedObject, PortKey, Protocol, Report, kernel::routing_mesh::ServedPorts,
    model::topology::DesiredState,
};

/// The published ports of this host.
#[derive(Debug, Default)]
pub(crate) struct ReservedPorts {
    /// The ports that no other process uses. Beyond [`max_sockets`] they have no placeholder: they
    /// still work, but a process that binds one later sees neither an error nor any traffic.
    free: BTreeMap<PortKey, Option<Socket>>,
    /// Whether the sockets cover IPv6 too.
    is_dual_stack: bool,
    conflicts: PortConflicts,
    /// What the last pass decided to serve, or `None` before the first one.
    served: Option<ServedPorts>,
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

impl ReservedPorts {
    /// Reserves the ports that `state` publishes and releases the rest.
    pub(crate) fn reserve(&mut self, state: &DesiredState) -> Result<&PortConflicts, NftError> {
        let mut published: BTreeSet<PortKey> = state.tables.ports.keys().copied().collect();
        for workload in state
            .topology
            .workloads
            .values()
            .filter(|workload| !workload.runtime_holds_ports)
        {
            published.extend(
                workload
                    .host_ports
                    .iter()
                    .map(|port| PortKey::new(port.protocol, port.published)),
            );
        }

        // Bind IPv6 only while we serve it. Otherwise a client of `localhost` has to be refused on
        // `::1`, so that it falls back to IPv4.
        if self.is_dual_stack != state.topology.gateway.ipv6 {
            self.is_dual_stack = state.topology.gateway.ipv6;
            self.free.clear();
        }

        // Release the ports that are no longer published. A port that is not in `free` is
        // either new or was in conflict last time, and has to be bound.
        self.free.retain(|port, _| published.contains(port));

        let mut room = max_sockets().saturating_sub(self.free.values().flatten().count());
        let mut in_use = BTreeSet::new();
        for &port in &published {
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

        let (served, maybe_contested) = match self.served.take() {
            Some(served) => (served, self.conflicts.contested.clone()),
            None => {
                let served = ServedPorts::read()?;
                let ports = served.ports.clone();
                (served, ports)
            }
        };

        // A service has no endpoint while its only task is being replaced, which must not hand its port
        // to a program that has been waiting since a restart.
        for &port in maybe_contested.intersection(&state.topology.service_ports) {
            if !published.contains(&port) && is_in_use(port, self.is_dual_stack) {
                published.insert(port);
                in_use.insert(port);
            }
        }

        self.conflicts = PortConflicts::find(&in_use, &served, self.is_dual_stack);
        self.served = Some(ServedPorts {
            ports: &published - &self.conflicts.everywhere,
            kept: self.conflicts.at_addresses.clone(),
        });
        Ok(&self.conflicts)
    }

    pub(crate) const fn conflicts(&self) -> &PortConflicts {
        &self.conflicts
    }

    /// Whether the port is known, and no other program uses it.
    pub(crate) fn is_settled(&self, port: PortKey) -> bool {
        self.free.contains_key(&port)
    }

    pub(crate) fn release(&mut self, port: PortKey) {
        self.free.remove(&port);
        if let Some(served) = &mut self.served {
            served.ports.remove(&port);
        }
    }
}

impl PortConflicts {
    /// Finds the addresses on which other processes have bound these ports.
    fn find(ports: &BTreeSet<PortKey>, served: &ServedPorts, serves_ipv6: bool) -> Self {
        let mut conflicts = Self::default();
        if ports.is_empty() {
            return conflicts;
        }

        let listeners = listeners();
        for &port in ports {
            let addresses = listeners.get(&port).map_or(&[][..], Vec::as_slice);

            if served.ports.contains(&port) {
                if addresses.is_empty() {
                    conflicts.contested.insert(port);
                }
                for &addr in addresses {
                    let is_unserved = addr.is_ipv6() && !addr.is_unspecified() && !serves_ipv6;
                    if is_unserved || served.kept.contains(&(port, addr)) {
                        conflicts.at_addresses.insert((port, addr));
                    } else {
                        conflicts.contested.insert(port);
                    }
                }
                continue;
            }

            // A TCP socket that is bound but not listening does not appear in /proc, so assume the
            // worst.
            if addresses.is_empty() || addresses.iter().any(IpAddr::is_unspecified) {
                conflicts.everywhere.insert(port);
            } else {
                conflicts
                    .at_addresses
                    .extend(addresses.iter().map(|addr| (port, *addr)));
            }
        }
        conflicts
    }

    /// Returns `state` without the ports that other processes hold.
    pub(crate) fn apply(&self, state: &DesiredState) -> DesiredState {
        let mut state = state.clone();
        if self.everywhere.is_empty() && self.at_addresses.is_empty() && self.contested.is_empty() {
            return state;
        }

        for port in &self.everywhere {
            state.tables.ports.set(*port, None);
        }

        let topology = Arc::make_mut(&mut state.topology);
        topology.kept_ports.clone_from(&self.at_addresses);
        topology.contested_ports.clone_from(&self.contested);
        for workload in topology.workloads.values_mut() {
            Arc::make_mut(workload).host_ports.retain(|port| {
                !self
                    .everywhere
                    .contains(&PortKey::new(port.protocol, port.published))
            });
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

fn is_in_use(port: PortKey, is_dual_stack: bool) -> bool {
    bind(port, is_dual_stack).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Binds a placeholder socket on the wildcard address that discards all traffic.
fn bind(port: PortKey, is_dual_stack: bool) -> io::Result<Socket> {
    let kind = match port.protocol {
        Protocol::Tcp => Type::STREAM,
        Protocol::Udp => Type::DGRAM,
        Protocol::Sctp => return Err(io::ErrorKind::Unsupported.into()),
    };
    let any: IpAddr = if is_dual_stack {
        Ipv6Addr::UNSPECIFIED.into()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    };
    let address = SocketAddr::new(any, port.port);

    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if is_dual_stack {
        socket.set_only_v6(false)?;
    }

    // The socket is never read, so a minimal buffer is enough to drop datagrams. A filter would
    // cost more, because the kernel compiles each one and a service may have thousands of UDP
    // ports.
    if port.protocol == Protocol::Udp {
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

/// The addresses of the listening TCP sockets and of the UDP sockets in this thread's namespace.
fn listeners() -> BTreeMap<PortKey, Vec<IpAddr>> {
    let lists = [
        (Protocol::Tcp, sockets::tcp_listeners()),
        (Protocol::Udp, sockets::udp_sockets()),
    ];

    let mut listeners: BTreeMap<PortKey, Vec<IpAddr>> = BTreeMap::new();
    for (protocol, list) in lists {
        for socket in list.unwrap_or_default() {
            let port = PortKey::new(protocol, socket.port());
            listeners.entry(port).or_default().push(socket.ip());
        }
    }
    listeners
}

/// The classic BPF instruction `BPF_RET | BPF_K`, whose argument is the number of bytes to accept.
const BPF_RETURN: u16 = 0x06;
