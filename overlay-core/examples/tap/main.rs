//! Connects a TAP device to a Linux VXLAN device. Run `peer.sh` and then this program, both as root.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "an example with its own sockets"
)]

mod device;

use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::{error::Error, fs::File, net::UdpSocket, thread, time::Instant};

use overlay_core::{Encapsulation, Network, PortId, VXLAN_PORT, Verdict, Vni, Vtep};
use overlay_core::{offload::Offload, wire::Ecn};

fn main() -> Result<(), Box<dyn Error>> {
    let ours = ["10.9.0.1".parse()?, "fd09::1".parse()?];
    let theirs = ["10.9.0.2".parse()?, "fd09::2".parse()?];
    let mut network = Network::default();
    network.add_local(PORT, "02:00:00:00:00:01".parse()?, ours);
    network.add_remote("192.0.2.2".parse()?, "02:00:00:00:00:02".parse()?, theirs);
    let mut vtep = Vtep::new();
    vtep.set_network(Vni::new(42)?, network)?;

    let socket = UdpSocket::bind(("192.0.2.1", VXLAN_PORT))
        .map_err(|error| format!("cannot bind 192.0.2.1 (run peer.sh first): {error}"))?;
    let tap = device::create().map_err(|error| format!("cannot create tap0: {error}"))?;
    println!("tap0 is up; try `ping 10.9.0.2`");

    let tunnel = Arc::new(Tunnel {
        vtep: Mutex::new(vtep),
        socket,
        tap,
    });
    let receiver = Arc::clone(&tunnel);
    thread::spawn(move || receiver.decapsulate().expect("cannot read the socket"));
    Ok(tunnel.encapsulate()?)
}

/// Forwards in both directions. A failed write is packet loss, so only a failed read ends a loop.
struct Tunnel {
    vtep: Mutex<Vtep>,
    socket: UdpSocket,
    tap: File,
}

impl Tunnel {
    fn encapsulate(&self) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_LEN];
        loop {
            let len = (&self.tap).read(&mut buffer)?;
            let mut vtep = self.vtep.lock().expect("the other thread has panicked");
            let frame = &mut buffer[..len];
            match vtep.handle_frame(Instant::now(), PORT, Offload::NONE, frame) {
                Verdict::Send { outer, frame } | Verdict::Flood { outer, frame, .. } => {
                    let Encapsulation::Vxlan(header) = outer.encapsulation else {
                        unreachable!("the network is not encrypted");
                    };
                    let datagram = [&header.to_bytes()[..], frame].concat();
                    for peer in outer.vteps {
                        let _ = self.socket.send_to(&datagram, (*peer, VXLAN_PORT));
                    }
                }
                Verdict::Reply(reply) => drop((&self.tap).write_all(reply.frame())),
                // There is no second port, and `vtep.stats()` counts the drops.
                Verdict::Deliver { .. } | Verdict::Drop(_) => {}
            }
        }
    }

    fn decapsulate(&self) -> io::Result<()> {
        let mut buffer = vec![0; BUFFER_LEN];
        loop {
            let (len, from) = self.socket.recv_from(&mut buffer)?;
            let mut vtep = self.vtep.lock().expect("the other thread has panicked");
            let payload = &mut buffer[..len];
            let verdict = vtep.handle_datagram(Instant::now(), from.ip(), Ecn::NotEct, payload);
            if let Verdict::Deliver { frame, .. } = verdict {
                let _ = (&self.tap).write_all(frame);
            }
        }
    }
}

const PORT: PortId = PortId::new(1);
/// Far more than the MTU, because Linux does not segment TCP on virtual links.
const BUFFER_LEN: usize = 65_535;
