use std::{net::IpAddr, time::Instant};

use super::{
    earliest, ecn,
    learned::Learned,
    neighbour,
    network::{Location, PortId},
    path_mtu::{self, ErrorLimit},
    reply::ReplyBuffer,
    source_guard::SourceGuard,
    source_port::source_port,
    stats::{DropReason, VtepStats},
    table::{LocationRef, Tables},
    verdict::{Encapsulation, OuterHeaders, Ports, Verdict},
};
use crate::{
    MacAddr, Vni,
    offload::{Offload, complete_checksum},
    wire::{Ecn, EtherType, EthernetFrame, EthernetHeader},
};

/// The state needed to forward a single frame within its network.
pub(super) struct Forwarder<'a, 's> {
    pub(super) now: Instant,
    pub(super) vni: Vni,
    pub(super) tables: &'a mut Tables,
    pub(super) reply: &'a mut ReplyBuffer,
    pub(super) stats: &'s mut VtepStats,
    /// The VTEP's next timeout, brought forward if a newly learned entry expires sooner.
    pub(super) deadline: &'s mut Option<Instant>,
    pub(super) keeps_partial_checksums: bool,
}

/// The port that sent a frame.
pub(super) struct Sender<'p> {
    pub(super) port: PortId,
    pub(super) source_guard: Option<&'p SourceGuard>,
    pub(super) error_limit: &'p mut ErrorLimit,
}

impl<'a> Forwarder<'a, '_> {
    /// Forwards a frame from a port of this node.
    #[inline]
    pub(super) fn forward_frame(
        self,
        sender: Sender<'_>,
        offload: Offload,
        frame: &'a mut [u8],
    ) -> Result<Verdict<'a>, DropReason> {
        let ethernet = parse(frame)?;

        // The checks below, and those of the receiver, are void if the headers can still change.
        if let Some(checksum) = offload.checksum
            && !checksum.spares_headers_of(frame)
        {
            return Err(DropReason::Malformed);
        }

        // This goes for local receivers too, whose kernel may segment the frame on the caller's thread.
        if let Some(segmentation) = offload.segmentation
            && segmentation.is_excessive_for(frame)
        {
            return Err(DropReason::TooManySegments);
        }

        // A port may send only from a MAC address that is configured for it.
        if self.tables.configured(ethernet.header.source) != Some(&Location::Port(sender.port)) {
            return Err(DropReason::SpoofedMac);
        }
        if let Some(source_guard) = sender.source_guard {
            source_guard.check(self.tables, frame, &ethernet)?;
        }

        // ARP requests and neighbour solicitations are answered here, so they need no flooding.
        if neighbour::reply(self.tables, self.reply, offload, &ethernet)? {
            return Ok(Verdict::Reply(self.reply.get()));
        }

        let destination = ethernet.header.destination;
        let outer = OuterHeaders {
            encapsulation: Encapsulation::new(self.vni, self.tables.encrypted),
            source_port: source_port(&ethernet),
            ecn: ecn::encapsulate(&ethernet),
            vteps: &[],
        };
        if destination.is_multicast() {
            return self.forward_multicast(sender.port, outer, offload, frame);
        }

        let Self { now, tables, .. } = self;
        let mtu = tables.mtu;
        let tables = &*tables;
        let location = tables.find(now, destination);
        match location {
            None if !tables.floods_unknown() || tables.vteps().is_empty() => {
                return Err(DropReason::UnknownDestination);
            }
            Some(LocationRef::Port(to)) if *to == sender.port => return Err(DropReason::Hairpin),
            None | Some(_) => {}
        }

        if let Some(mtu) = mtu {
            if path_mtu::is_exceeded(mtu, offload, frame)? {
                // The ICMP error would appear to come from the destination, which may not even
                // exist.
                if location.is_none() {
                    return Err(DropReason::TooBig);
                }
                path_mtu::write_error(self.reply, sender.error_limit, now, mtu, frame)?;
                return Ok(Verdict::Reply(self.reply.get()));
            }

            if path_mtu::clamp_mss(mtu, offload, frame) {
                self.stats.mss_clamped += 1;
            }
        }

        Ok(match location {
            Some(LocationRef::Port(to)) => Verdict::Deliver {
                ports: Ports::one(to),
                frame,
            },
            Some(LocationRef::Vtep(to)) => Verdict::Send {
                outer: OuterHeaders {
                    vteps: std::slice::from_ref(to),
                    ..outer
                },
                frame,
            },
            // The MAC addresses of all local ports are configured, so an unknown one is remote.
            None => Verdict::Flood {
                ports: Ports::all(&[], None),
                outer: OuterHeaders {
                    vteps: tables.vteps(),
                    ..outer
                },
                frame,
            },
        })
    }

    fn forward_multicast(
        self,
        port: PortId,
        outer: OuterHeaders<'a>,
        offload: Offload,
        frame: &'a [u8],
    ) -> Result<Verdict<'a>, DropReason> {
        let tables = self.tables;
        if !tables.flood {
            return Err(DropReason::Multicast);
        }
        if let Some(mtu) = tables.mtu
            && path_mtu::is_exceeded(mtu, offload, frame)?
        {
            return Err(DropReason::TooBig);
        }

        let ports = Ports::all(tables.ports(), Some(port));
        let vteps = tables.vteps();
        let has_receiver = !vteps.is_empty() || ports.clone().next().is_some();
        if !has_receiver {
            return Err(DropReason::Multicast);
        }

        Ok(Verdict::Flood {
            ports,
            outer: OuterHeaders { vteps, ..outer },
            frame,
        })
    }

    /// Forwards a frame from another VTEP.
    #[inline]
    pub(super) fn forward_datagram(
        mut self,
        from: IpAddr,
        ecn: Ecn,
        frame: &'a mut [u8],
    ) -> Result<Verdict<'a>, DropReason> {
        // A dual-stack socket reports an IPv4 sender as an IPv4-mapped IPv6 address.
        let from = from.to_canonical();
        if !self.tables.has_vtep(from) {
            return Err(DropReason::UnknownVtep);
        }

        let EthernetHeader {
            destination,
            source,
            ..
        } = parse(frame)?.header;

        // Configured locations always win: another node can neither claim the MAC address of a
        // local port, nor move a static entry by sending from it.
        match self.tables.configured(source) {
            Some(Location::Port(_)) => return Err(DropReason::SpoofedMac),
            Some(Location::Vtep(_)) => {}
            None => self.learn(source, from),
        }

        ecn::decapsulate(ecn, frame)?;
        if !destination.is_multicast()
            && let Some(mtu) = self.tables.mtu
            && path_mtu::clamp_received_mss(mtu, frame)
        {
            self.stats.mss_clamped += 1;
        }

        // This is the last change to the frame, because clamping does not update a partial checksum.
        if !self.keeps_partial_checksums {
            complete_checksum(frame);
        }

        let Self { now, tables, .. } = self;
        let tables: &'a Tables = tables;

        // A peer without a neighbour table, such as a plain Linux VXLAN device, has to ask for our
        // MAC addresses. That needs no flooding, because we know which port will answer.
        if destination.is_multicast() && !tables.flood {
            let port = neighbour::requested_port(tables, &parse(frame)?)?;
            return Ok(Verdict::Deliver {
                ports: Ports::one(port),
                frame,
            });
        }

        // The sender has already flooded the frame to every VTEP, so only deliver it locally.
        if destination.is_multicast() {
            if tables.ports().is_empty() {
                return Err(DropReason::Multicast);
            }
            return Ok(Verdict::Deliver {
                ports: Ports::all(tables.ports(), None),
                frame,
            });
        }

        let location = tables
            .find(now, destination)
            .ok_or(DropReason::UnknownDestination)?;
        match location {
            LocationRef::Port(to) => Ok(Verdict::Deliver {
                ports: Ports::one(to),
                frame,
            }),
            // Never forward from one tunnel to another: two nodes that disagree about a location
            // would bounce the frame between them.
            LocationRef::Vtep(_) => Err(DropReason::Hairpin),
        }
    }

    #[inline]
    fn learn(&mut self, mac: MacAddr, vtep: IpAddr) {
        let Some(table) = &mut self.tables.learned else {
            return;
        };

        match table.learn(self.now, mac, vtep) {
            Learned::Refreshed => {}
            Learned::New => {
                self.stats.learned += 1;
                *self.deadline = earliest(*self.deadline, table.sweep_at());
            }
            Learned::Moved => self.stats.moved += 1,
            Learned::TableFull => self.stats.not_learned += 1,
        }
    }
}

#[inline]
fn parse(frame: &[u8]) -> Result<EthernetFrame<'_>, DropReason> {
    let ethernet = EthernetFrame::parse(frame).map_err(|_| DropReason::Malformed)?;
    match ethernet.header.ethertype {
        EtherType::VLAN | EtherType::SERVICE_VLAN => Err(DropReason::VlanTag),
        _ => Ok(ethernet),
    }
}
