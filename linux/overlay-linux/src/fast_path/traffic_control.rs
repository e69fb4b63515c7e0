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

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use nix::libc::{self, TCA_KIND, TCA_OPTIONS};

use super::{
    entries::Traffic,
    object::{NAME_PREFIX, Program},
    programs::{self, Programs},
    sys::{Loaded, Tcx},
};
use crate::{
    link::IpVersion,
    netlink::{Attributes, Fields, Malformed, Socket, find, find_str},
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

/// `struct tcmsg`
#[derive(Clone, Copy, Default)]
struct Header {
    link: u32,
    handle: u32,
    parent: u32,
    /// For a filter, its priority and protocol.
    info: u32,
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

        socket.list(
            libc::RTM_GETQDISC,
            &[&Header::default().emit()],
            |message| {
                let (header, attributes) = Header::parse(message.body)?;
                let kind = find_str(attributes, TCA_KIND).ok_or(Malformed)?;
                if header.parent == TC_H_CLSACT {
                    hooks.insert(header.link, kind);
                } else if kind != "noqueue" {
                    queueing.insert(header.link);
                }
                Ok(())
            },
        )?;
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
        self.change(
            libc::RTM_NEWQDISC,
            flags,
            Header::of_qdisc(link),
            &of_kind(CLSACT),
        )?;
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
                let header = Header::of_filter(link, is_egress);
                self.change(libc::RTM_DELTFILTER, 0, header, &of_kind("bpf"))?;
            }
        }

        if owns_qdisc && !is_shared {
            self.change(
                libc::RTM_DELQDISC,
                0,
                Header::of_qdisc(link),
                &of_kind(CLSACT),
            )?;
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
        let mut options = Attributes::default();
        options
            .put(TCA_BPF_FD, &program.fd.as_raw_fd().to_ne_bytes())
            .put_str(TCA_BPF_NAME, name)
            .put(TCA_BPF_FLAGS, &DIRECT_ACTION.to_ne_bytes())
            .put(TCA_BPF_FLAGS_GEN, &SKIP_HARDWARE.to_ne_bytes());

        let header = Header::of_filter(link, is_egress);
        self.change(
            libc::RTM_NEWTFILTER,
            NLM_F_CREATE,
            header,
            of_kind("bpf").nest(TCA_OPTIONS, &options),
        )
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

        let all = Header {
            handle: 0,
            info: 0,
            ..Header::of_filter(link, is_egress)
        };
        self.socket
            .list(libc::RTM_GETTFILTER, &[&all.emit()], |message| {
                // Each priority starts with an entry that has no handle and is not a filter.
                let (header, attributes) = Header::parse(message.body)?;
                if header.handle != 0 {
                    filters.add(header, find(attributes, TCA_OPTIONS).unwrap_or_default());
                }
                Ok(())
            })?;
        Ok(filters)
    }

    fn change(
        &mut self,
        kind: u16,
        flags: u16,
        header: Header,
        attributes: &Attributes,
    ) -> io::Result<()> {
        let attributes = attributes.finish().expect("they are short");
        Ok(self
            .socket
            .request(kind, flags, &[&header.emit(), attributes], |_| Ok(()))?)
    }
}

impl Filters {
    fn add(&mut self, header: Header, options: &[u8]) {
        let priority = header.info >> 16;
        if priority != PRIORITY || header.handle != HANDLE {
            self.last_foreign = self.last_foreign.max(Some(priority));
            return;
        }

        let id = find(options, TCA_BPF_ID).and_then(<[u8]>::first_chunk);
        self.own = id.copied().map(u32::from_ne_bytes);
        self.owns_qdisc = find_str(options, TCA_BPF_NAME).is_some_and(|name| name == OWNER_NAME);
    }
}

impl Header {
    const fn of_qdisc(link: u32) -> Self {
        Self {
            link,
            handle: TC_H_CLSACT & 0xffff_0000,
            parent: TC_H_CLSACT,
            info: 0,
        }
    }

    fn of_filter(link: u32, is_egress: bool) -> Self {
        Self {
            link,
            handle: HANDLE,
            parent: if is_egress { EGRESS } else { INGRESS },
            info: (PRIORITY << 16) | u32::from(ALL_PROTOCOLS.to_be()),
        }
    }

    /// Also returns the attributes that follow.
    fn parse(body: &[u8]) -> Result<(Self, &[u8]), Malformed> {
        let (header, fields) = Fields::after_header::<20>(body)?;
        let words = header
            .as_chunks::<4>()
            .0
            .first_chunk::<5>()
            .ok_or(Malformed)?;
        let [_family, link, handle, parent, info] = words.map(u32::from_ne_bytes);
        let header = Self {
            link,
            handle,
            parent,
            info,
        };
        Ok((header, fields.bytes()))
    }

    fn emit(self) -> Vec<u8> {
        [0, self.link, self.handle, self.parent, self.info]
            .map(u32::to_ne_bytes)
            .concat()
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

fn of_kind(kind: &str) -> Attributes {
    let mut attributes = Attributes::default();
    attributes.put_str(TCA_KIND, kind);
    attributes
}

// Other versions recognise our filters by these. A filter that is added without a priority goes before ours.
const PRIORITY: u32 = 65_534;
const HANDLE: u32 = 0x5357;
const FILTER_NAME: &str = "swarm_fast_path";
const OWNER_NAME: &str = "swarm_fast_path+clsact";

const CLSACT: &str = "clsact";
const TC_H_CLSACT: u32 = 0xffff_fff1;
const INGRESS: u32 = 0xffff_fff2;
const EGRESS: u32 = 0xffff_fff3;
const ALL_PROTOCOLS: u16 = 3;

const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_FLAGS_GEN: u16 = 9;
const TCA_BPF_ID: u16 = 11;
const DIRECT_ACTION: u32 = 1;
const SKIP_HARDWARE: u32 = 1;
