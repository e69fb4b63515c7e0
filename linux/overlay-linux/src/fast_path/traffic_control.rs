//! Attaches the programs to links, without getting in the way of other programs' qdiscs and filters.
//!
//! | the link | attached as | because |
//! |---|---|---|
//! | has an `ingress` or `clsact` qdisc | its last filter | tcx would run before the other filters |
//! | has neither | a tcx program | adding a qdisc drops packets for a moment, and keeps others from adding theirs |
//! | has neither, before Linux 6.6 | the filter of a new `clsact` qdisc | there is no tcx |
//!
//! [`ToUplink`](Program::ToUplink) only watches, so it uses tcx whenever it can.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    os::fd::AsRawFd,
};

use netlink_packet_core::{Emitable, NLM_F_CREATE, NLM_F_EXCL, Parseable};
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpf, TcFilterBpfOption, TcFilterFlags, TcHandle, TcHeader,
    TcMessage, TcOption,
};
use nix::libc::{self, TCA_KIND};

use super::{
    entries::Traffic,
    object::{NAME_PREFIX, Program},
    programs::{self, Programs},
    sys::{Loaded, Tcx},
};
use crate::{
    link::IpVersion,
    netlink::{Fields, Malformed, Socket, text},
};

/// The qdiscs of a network namespace at one moment. Links are given by their indexes.
#[derive(Debug)]
pub struct TrafficControl {
    socket: Socket,
    /// The kind of each link's qdisc for filters: `clsact` or `ingress`.
    hooks: BTreeMap<u32, String>,
    /// The links whose packets wait in a qdisc.
    queueing: BTreeSet<u32>,
}

/// The filters in one direction of a link.
#[derive(Default)]
struct Filters {
    /// The id of our program.
    own: Option<u32>,
    /// Whether our filter's name says that we have added the qdisc.
    owns_qdisc: bool,
    /// The priority of the last filter of another program.
    last_foreign: Option<u32>,
}

impl TrafficControl {
    /// Whether the kernel has tcx. Distributions backport it, so the kernel's version would not tell.
    ///
    /// # Errors
    ///
    /// [`PermissionDenied`](io::ErrorKind::PermissionDenied) if the process may not use eBPF, or another
    /// error if the kernel has none.
    pub fn has_tcx() -> io::Result<bool> {
        let loopback = Tcx {
            link: 1,
            is_egress: false,
        };
        match loopback.query() {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Reads the qdiscs of the calling thread's namespace.
    ///
    /// # Errors
    ///
    /// Netlink fails.
    pub fn read() -> io::Result<Self> {
        let mut socket = Socket::open(libc::NETLINK_ROUTE)?;
        let mut hooks = BTreeMap::new();
        let mut queueing = BTreeSet::new();

        let request = emit(&TcMessage::default())?;
        socket.list(libc::RTM_GETQDISC, &[&request], |message| {
            // Parsing the whole message would fail on options or statistics that the library misreads.
            let (header, fields) = Fields::after_header::<HEADER_LEN>(message.body)?;
            let header = TcHeader::parse(&header).map_err(|_| Malformed)?;
            let kind = text(fields.get(TCA_KIND).ok_or(Malformed)?);

            let link = header.index.cast_unsigned();
            if header.parent == TcHandle::CLSACT {
                hooks.insert(link, kind);
            } else if kind != "noqueue" {
                queueing.insert(link);
            }
            Ok(())
        })?;
        Ok(Self {
            socket,
            hooks,
            queueing,
        })
    }

    /// Gives a link a qdisc for filters, unless it has one. Do this for new links before they carry traffic,
    /// because each use of tcx stalls all link changes on the host for an RCU grace period.
    ///
    /// # Errors
    ///
    /// The link is gone, or the kernel lacks `clsact`.
    pub fn prepare(&mut self, link: u32) -> io::Result<()> {
        if self.has_hook(link, false) {
            return Ok(());
        }

        let flags = NLM_F_CREATE | NLM_F_EXCL;
        self.change(libc::RTM_NEWQDISC, flags, &clsact_qdisc(link))?;
        self.hooks.insert(link, CLSACT.to_owned());
        Ok(())
    }

    /// Attaches a program unless it is in place. It replaces that of any other instance.
    ///
    /// # Errors
    ///
    /// The link is gone, or another program's qdisc or filter leaves no room for ours.
    pub fn attach(&mut self, programs: &Programs, program: Program, link: u32) -> io::Result<()> {
        let loaded = programs.program(program);
        let is_egress = program.is_egress();
        let tcx = Tcx { link, is_egress };

        if let Some(ids) = tcx.programs() {
            let uses_tcx = program == Program::ToUplink || !self.has_hook(link, is_egress);
            let nearest = if is_egress { ids.first() } else { ids.last() };
            if uses_tcx && nearest == Some(&loaded.id) {
                return Ok(());
            }

            detach_tcx(tcx)?;
            if uses_tcx {
                return tcx.attach(loaded);
            }
        }
        self.attach_filter(loaded, link, is_egress)
    }

    /// Removes the programs of all instances from a link, and the qdisc if it is ours and nobody else uses it.
    ///
    /// [`attach`](Self::attach) records that it has added a qdisc, but an empty one cannot be labelled. So the
    /// caller says whether it has [prepared](Self::prepare) the link.
    ///
    /// # Errors
    ///
    /// The kernel rejects a change.
    pub fn detach(&mut self, link: u32, was_prepared: bool) -> io::Result<()> {
        let mut owns_qdisc = was_prepared && self.has_hook(link, true);
        let mut is_shared = false;
        for is_egress in [false, true] {
            detach_tcx(Tcx { link, is_egress })?;

            let filters = self.filters(link, is_egress)?;
            owns_qdisc |= filters.owns_qdisc;
            is_shared |= filters.last_foreign.is_some();
            if filters.own.is_some() {
                self.change(libc::RTM_DELTFILTER, 0, &own_filter(link, is_egress))?;
            }
        }

        if owns_qdisc && !is_shared {
            self.change(libc::RTM_DELQDISC, 0, &clsact_qdisc(link))?;
            self.hooks.remove(&link);
        }
        Ok(())
    }

    /// Whether another program queues or filters the packets of a link, in either direction.
    ///
    /// # Errors
    ///
    /// Netlink fails.
    pub fn is_used_by_others(&mut self, link: u32) -> io::Result<bool> {
        for is_egress in [false, true] {
            let ids = Tcx { link, is_egress }.programs().unwrap_or_default();
            let has_foreign_tcx = ids.into_iter().any(|id| own_program(id).is_none());
            if has_foreign_tcx || self.filters(link, is_egress)?.last_foreign.is_some() {
                return Ok(true);
            }
        }
        Ok(self.queueing.contains(&link))
    }

    /// Suspends the instance whose [`FromWorkload`](Program::FromWorkload) is attached to a link, if
    /// there is one, and returns its counters by VTEP.
    ///
    /// # Errors
    ///
    /// The process lacks `CAP_SYS_ADMIN`.
    pub fn retire(
        &mut self,
        link: u32,
        version: IpVersion,
    ) -> io::Result<BTreeMap<IpAddr, Traffic>> {
        match self.filters(link, false)?.own {
            Some(id) => programs::retire(&Loaded::by_id(id)?, version),
            None => Ok(BTreeMap::new()),
        }
    }

    fn attach_filter(&mut self, program: &Loaded, link: u32, is_egress: bool) -> io::Result<()> {
        let filters = self.filters(link, is_egress)?;
        if filters.last_foreign >= Some(PRIORITY) {
            let reason = format!("another tc filter has a priority of {PRIORITY} or more");
            return Err(io::Error::other(reason));
        }
        if filters.own == Some(program.id) {
            return Ok(());
        }

        let needs_qdisc = !self.hooks.contains_key(&link);
        self.prepare(link)?;
        if !self.has_hook(link, is_egress) {
            return Err(io::Error::other(
                "it has an ingress qdisc; replace that with clsact",
            ));
        }

        let name = if needs_qdisc || filters.owns_qdisc {
            OWNER_NAME
        } else {
            FILTER_NAME
        };
        let options = [
            TcFilterBpfOption::ProgFd(program.fd.as_raw_fd().cast_unsigned()),
            TcFilterBpfOption::ProgName(name.to_owned()),
            TcFilterBpfOption::Flags(TcBpfFlags::DirectAction),
            TcFilterBpfOption::FlagsGeneric(TcFilterFlags::SkipHw),
        ];
        let options = TcAttribute::Options(options.map(TcOption::Bpf).into());

        let mut filter = own_filter(link, is_egress);
        filter.attributes.push(options);
        self.change(libc::RTM_NEWTFILTER, NLM_F_CREATE, &filter)
    }

    /// An `ingress` qdisc would treat a request for egress as one for ingress.
    fn has_hook(&self, link: u32, is_egress: bool) -> bool {
        self.hooks
            .get(&link)
            .is_some_and(|kind| kind == CLSACT || !is_egress)
    }

    fn filters(&mut self, link: u32, is_egress: bool) -> io::Result<Filters> {
        let mut filters = Filters::default();
        if !self.has_hook(link, is_egress) {
            return Ok(filters);
        }

        let request = emit(&all_filters(link, is_egress))?;
        self.socket
            .list(libc::RTM_GETTFILTER, &[&request], |message| {
                filters.add(message.body)
            })?;
        Ok(filters)
    }

    fn change(&mut self, kind: u16, flags: u16, message: &TcMessage) -> io::Result<()> {
        let request = emit(message)?;
        Ok(self.socket.request(kind, flags, &[&request], |_| Ok(()))?)
    }
}

impl Filters {
    fn add(&mut self, message: &[u8]) -> Result<(), Malformed> {
        let header = TcHeader::parse(message).map_err(|_| Malformed)?;
        let priority = header.info >> 16;

        // Each priority starts with an entry that has no handle and is not a filter.
        if header.handle == TcHandle::UNSPEC {
            return Ok(());
        }

        // The library cannot parse every filter of other programs, but it can parse ours.
        if priority == PRIORITY
            && header.handle == HANDLE
            && let Ok(filter) = TcMessage::parse(message)
        {
            self.add_own(&filter);
        } else {
            self.last_foreign = self.last_foreign.max(Some(priority));
        }
        Ok(())
    }

    fn add_own(&mut self, filter: &TcMessage) {
        for attribute in &filter.attributes {
            let TcAttribute::Options(options) = attribute else {
                continue;
            };

            for option in options {
                if let TcOption::Bpf(TcFilterBpfOption::ProgId(id)) = option {
                    self.own = Some(*id);
                }
                if let TcOption::Bpf(TcFilterBpfOption::ProgName(name)) = option {
                    self.owns_qdisc = name == OWNER_NAME;
                }
            }
        }
    }
}

fn detach_tcx(tcx: Tcx) -> io::Result<()> {
    for program in tcx.programs().into_iter().flatten().filter_map(own_program) {
        tcx.detach(&program)?;
    }
    Ok(())
}

fn own_program(id: u32) -> Option<Loaded> {
    Loaded::by_id(id)
        .ok()
        .filter(|program| program.name.starts_with(NAME_PREFIX))
}

fn clsact_qdisc(link: u32) -> TcMessage {
    let mut qdisc = TcMessage::with_index(link.cast_signed());
    qdisc.header.handle = TcHandle::new(TcHandle::CLSACT.major, 0);
    qdisc.header.parent = TcHandle::CLSACT;
    qdisc.attributes = vec![TcAttribute::Kind(CLSACT.to_owned())];
    qdisc
}

fn own_filter(link: u32, is_egress: bool) -> TcMessage {
    let mut filter = all_filters(link, is_egress);
    filter.header.handle = HANDLE;
    filter.header.info = (PRIORITY << 16) | u32::from(ALL_PROTOCOLS.to_be());
    filter.attributes = vec![TcAttribute::Kind(TcFilterBpf::KIND.to_owned())];
    filter
}

fn all_filters(link: u32, is_egress: bool) -> TcMessage {
    let mut filters = TcMessage::with_index(link.cast_signed());
    filters.header.parent = if is_egress { EGRESS } else { INGRESS };
    filters
}

fn emit(message: &TcMessage) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

// Other versions recognise our filters by these. A filter that is added without a priority goes before ours.
const PRIORITY: u32 = 65_534;
const HANDLE: TcHandle = TcHandle::new(0, 0x5357);
const FILTER_NAME: &str = "swarm_fast_path";
const OWNER_NAME: &str = "swarm_fast_path+clsact";

const CLSACT: &str = "clsact";
const INGRESS: TcHandle = TcHandle::new(TcHandle::CLSACT.major, TcHandle::MIN_INGRESS);
const EGRESS: TcHandle = TcHandle::new(TcHandle::CLSACT.major, TcHandle::MIN_EGRESS);
const ALL_PROTOCOLS: u16 = 3;
/// The size of `struct tcmsg`.
const HEADER_LEN: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Attributes;

    #[test]
    fn a_filter_that_version_0_3_installed_is_ours() {
        for (name, owns_qdisc) in [("swarm_fast_path", false), ("swarm_fast_path+clsact", true)] {
            let mut filters = Filters::default();
            filters
                .add(&listed_filter(65_534, 0x5357, name.as_bytes()))
                .unwrap();

            assert_eq!(filters.own, Some(PROGRAM_ID));
            assert_eq!(filters.owns_qdisc, owns_qdisc);
            assert_eq!(filters.last_foreign, None);
        }
    }

    #[test]
    fn a_filter_that_the_library_cannot_parse_is_foreign() {
        for (priority, handle) in [(10, 1), (65_534, 0x5357)] {
            let message = listed_filter(priority, handle, b"not UTF-8: \xff");
            assert!(TcMessage::parse(&message).is_err());

            let mut filters = Filters::default();
            filters.add(&message).unwrap();
            assert_eq!(filters.own, None);
            assert_eq!(filters.last_foreign, Some(priority));
        }
    }

    /// An eBPF filter as the kernel lists it.
    fn listed_filter(priority: u32, handle: u32, name: &[u8]) -> Vec<u8> {
        let mut options = Attributes::default();
        options.put(TCA_BPF_NAME, &[name, b"\0"].concat());
        options.put(TCA_BPF_ID, &PROGRAM_ID.to_ne_bytes());

        let mut attributes = Attributes::default();
        attributes.put_str(TCA_KIND, "bpf");
        attributes.nest(libc::TCA_OPTIONS, &options);

        let header = [0, 1, handle, INGRESS.into(), priority << 16].map(u32::to_ne_bytes);
        [header.as_flattened(), attributes.finish().unwrap()].concat()
    }

    const PROGRAM_ID: u32 = 42;
    const TCA_BPF_NAME: u16 = 7;
    const TCA_BPF_ID: u16 = 11;
}
