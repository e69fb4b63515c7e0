//! Opens the [`GroPort`], and tells the user-space data plane which peers have it too.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
};

use nix::sys::socket::{setsockopt, sockopt::UdpGroSegment};
use overlay_linux::userspace::UserPlane;
use socket2::{Domain, Socket, Type};

use crate::{FailedObject, GroPort, Report, model::topology::Topology};

/// What was last applied.
#[derive(Debug, Default)]
pub(super) struct AppliedGroPort {
    /// Only makes the kernel merge datagrams. A rule takes them before they get here.
    socket: Option<Socket>,
    peers: BTreeSet<IpAddr>,
}

impl AppliedGroPort {
    pub(super) fn sync(&mut self, plane: &UserPlane, topology: &Topology, report: &mut Report) {
        let peers = topology.gro_peers();
        if peers != self.peers {
            plane.set_gro_peers(peers.clone());
            self.peers = peers;
        }

        if let Err(reason) = self.sync_socket(topology) {
            let reason = format!("encrypted networks are slower than they could be: {reason}");
            report.add_failure(FailedObject::OtherProgram, reason);
        }
    }

    fn sync_socket(&mut self, topology: &Topology) -> Result<(), String> {
        let configured = topology.underlay.gro_port;
        let Some(port) = configured.filter(|_| topology.has_encrypted_network()) else {
            self.socket = None;
            return Ok(());
        };
        if topology.gro_port().is_none() {
            return Err("choose a GRO port other than 0, the VXLAN port and the next one".into());
        }

        if let (GroPort::Dedicated(port), None) = (port, &self.socket) {
            let addr = SocketAddr::new(topology.underlay.addr, port);
            let socket = open(addr).map_err(|error| format!("cannot bind {addr}/udp: {error}"))?;
            self.socket = Some(socket);
        }
        Ok(())
    }
}

fn open(addr: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
    setsockopt(&socket, UdpGroSegment, &true)?;

    // Nothing reads this socket, so keep stray datagrams from taking up memory.
    socket.set_recv_buffer_size(0)?;
    socket.bind(&addr.into())?;
    Ok(socket)
}
