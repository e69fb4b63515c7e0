//! The sockets that make the kernel merge tunnel packets. Nothing reads them, because a rule takes the
//! datagrams before they get there.

use std::{collections::BTreeMap, io, net::SocketAddr};

use nix::sys::socket::{setsockopt, sockopt::UdpGroSegment};
use overlay_linux::keeper::SocketKeeper;
use socket2::{Domain, Socket, Type};

use crate::{FailedObject, GroPort, Report, model::topology::Topology};

#[derive(Debug, Default)]
pub(super) struct GroSockets(BTreeMap<SocketAddr, Socket>);

impl GroSockets {
    pub(super) fn sync(&mut self, topology: &Topology, keeper: &SocketKeeper, report: &mut Report) {
        if let Err(reason) = self.try_sync(topology, keeper) {
            let reason = format!("encrypted networks are slower than they could be: {reason}");
            report.add_failure(FailedObject::OtherProgram, reason);
        }
    }

    fn try_sync(&mut self, topology: &Topology, keeper: &SocketKeeper) -> Result<(), String> {
        let underlay = &topology.underlay;
        let configured = underlay
            .gro_port
            .filter(|_| topology.has_encrypted_network());

        let mut wanted = Vec::new();
        if !underlay.kernel_vxlan {
            wanted.push(SocketAddr::new(underlay.addr, topology.vxlan_port));
        }
        if let (Some(GroPort::Dedicated(_)), Some(port)) = (configured, topology.gro_port()) {
            wanted.push(SocketAddr::new(underlay.addr, port));
        }

        self.0.retain(|addr, _| wanted.contains(addr));
        wanted.retain(|addr| !self.0.contains_key(addr));
        for addr in wanted {
            let socket =
                open(addr, keeper).map_err(|error| format!("cannot bind {addr}/udp: {error}"))?;
            self.0.insert(addr, socket);
        }

        if configured.is_some() && topology.gro_port().is_none() {
            return Err("choose a GRO port other than 0, the VXLAN port and the next one".into());
        }
        Ok(())
    }
}

fn open(addr: SocketAddr, keeper: &SocketKeeper) -> io::Result<Socket> {
    // Version 0.3 received at the VXLAN port, and its socket would be in the way after an upgrade.
    if let Some((socket, _)) = keeper.claim(&format!("underlay {addr}")) {
        return Ok(socket.into());
    }

    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    setsockopt(&socket, UdpGroSegment, &true)?;

    // Keep stray datagrams from taking up memory.
    socket.set_recv_buffer_size(0)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}
