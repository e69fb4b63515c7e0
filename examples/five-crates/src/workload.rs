//! What would be a container or a VM: something that sends and receives Ethernet frames.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use overlay_core::wire::{
    EtherType, EthernetFrame, EthernetHeader, Ipv4Header, Ipv4Packet, UdpDatagram, UdpHeader,
    protocol,
};
use overlay_core::{MacAddr, tokio::Port};
use tokio::time::timeout;

use crate::Result;

pub(crate) struct Workload {
    pub(crate) addr: Ipv4Addr,
    pub(crate) port: Port,
}

impl Workload {
    /// Answers every datagram, until the node stops.
    pub(crate) async fn serve(mut self) -> Result<()> {
        loop {
            let (from, to) = self.receive().await?;
            self.send(to, from).await?;
        }
    }

    /// Sends a datagram, and returns who answered it.
    pub(crate) async fn request(
        &mut self,
        from: SocketAddrV4,
        to: SocketAddrV4,
    ) -> Result<SocketAddrV4> {
        // The server's node drops our frames until gossip has told it about us, so retry like any UDP client.
        for _ in 0..ATTEMPTS {
            self.send(from, to).await?;
            while let Ok(received) = timeout(RETRY_INTERVAL, self.receive()).await {
                let (sender, receiver) = received?;
                if receiver == from {
                    return Ok(sender);
                }
            }
        }
        Err(format!("{to} does not answer").into())
    }

    /// Sends an empty UDP datagram. MAC addresses follow from IP addresses, so it needs no ARP.
    async fn send(&self, from: SocketAddrV4, to: SocketAddrV4) -> Result<()> {
        let mut ethernet = [0; EthernetHeader::LEN];
        EthernetHeader {
            destination: MacAddr::from_ipv4(*to.ip()),
            source: MacAddr::from_ipv4(*from.ip()),
            ethertype: EtherType::IPV4,
        }
        .emit(&mut ethernet);

        let mut udp = [0; UdpHeader::LEN];
        UdpHeader {
            source_port: from.port(),
            destination_port: to.port(),
            payload_len: 0,
            checksum: UdpHeader::NO_CHECKSUM,
        }
        .emit(&mut udp);

        let mut ip = [0; Ipv4Header::LEN];
        Ipv4Header::new(*from.ip(), *to.ip(), protocol::UDP, udp.len().try_into()?).emit(&mut ip);

        self.port.send([&ethernet[..], &ip, &udp].concat()).await?;
        Ok(())
    }

    /// Returns the source and the destination of the next datagram, and skips all other frames.
    async fn receive(&mut self) -> Result<(SocketAddrV4, SocketAddrV4)> {
        loop {
            let frame = self.port.receive().await.ok_or("the node has stopped")?;
            if let Some(addresses) = udp_addresses(&frame) {
                return Ok(addresses);
            }
        }
    }
}

fn udp_addresses(frame: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let ip = Ipv4Packet::parse(EthernetFrame::parse(frame).ok()?.payload).ok()?;
    let udp = UdpDatagram::parse(ip.payload).ok()?;

    let from = SocketAddrV4::new(ip.header.source, udp.header.source_port);
    let to = SocketAddrV4::new(ip.header.destination, udp.header.destination_port);
    (ip.header.protocol == protocol::UDP).then_some((from, to))
}

const ATTEMPTS: usize = 50;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
