//! Applies single steps: builds their netlink requests and explains their errors.

use std::collections::BTreeMap;
use std::io;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::{LinkAttribute, LinkInfo};
use nix::errno::Errno;
use overlay_core::mtu;

use super::compare::has_one_endpoint;
use super::device::{Link, LinkKind, Macvlan, Vxlan};
use super::encode;
use super::error::LinkError;
use super::group::LinkGroup;
use super::handle::Netlink;
use super::ipv6;
use super::name::LinkName;
use super::observed::ObservedKind;
use super::op::{Change, Op};
use super::route::Route;
use super::sysctl;
use crate::netlink::RequestError;

/// Applies steps in one namespace, caching link indexes to save a lookup per step.
pub(super) struct Steps<'a> {
    netlink: &'a Netlink,
    indexes: BTreeMap<LinkName, u32>,
}

impl<'a> Steps<'a> {
    pub(super) const fn new(netlink: &'a Netlink) -> Self {
        Self {
            netlink,
            indexes: BTreeMap::new(),
        }
    }

    pub(super) fn apply(&mut self, op: &Op) -> Result<(), LinkError> {
        if let Change::SetSysctl { name, value } = &op.change {
            return sysctl::write(self.netlink.netns(), name, value)
                .map_err(|error| LinkError::new(op.to_string(), None, error));
        }

        if let Change::SetIpv6 { name, is_on } = &op.change {
            return ipv6::set(self.netlink.netns(), name, *is_on)
                .map_err(|error| LinkError::new(op.to_string(), None, error));
        }

        // If this fails, most likely because the index is taken, the usual request follows.
        if let Change::CreateLink { name, link, group } = &op.change
            && self.create_with_index(name, link, *group).is_some()
        {
            return Ok(());
        }

        // Forget the cached index, because a later step may recreate the link under the same name.
        if let Change::DeleteLink { name, group } = &op.change {
            self.indexes.remove(name);
            let result = self.netlink.delete(name, *group);
            return result.map_err(|error| LinkError::new(op.to_string(), None, error));
        }

        let message = match self.message(op) {
            Ok(Some(message)) => message,
            Ok(None) => return Ok(()),
            // The object has already been deleted along with its link.
            Err(LinkError::NoLink { .. }) if op.change.is_deletion() => return Ok(()),
            Err(error) => return Err(error),
        };

        match self.netlink.request(&message, flags(&op.change)) {
            Ok(()) => Ok(()),
            Err(RequestError::Rejected { errno, .. }) if is_applied_already(&op.change, errno) => {
                Ok(())
            }
            Err(error) => self.handle_error(op, error),
        }
    }

    /// Creates a veth pair whose other end asks for an index. `None` if nothing was created.
    ///
    /// The kernel only honours the index of a request's first link. Older kernels also look for that index in
    /// the requesting namespace, so the request has to come from the other end's.
    fn create_with_index(&self, name: &LinkName, link: &Link, group: LinkGroup) -> Option<()> {
        let message = encode::new_veth_with_index(name, link, group, self.netlink.netns())?;
        let other = self.netlink.other(&link.in_other_namespace()?.netns).ok()?;

        let created = other.request(&Message::NewLink(message), NLM_F_CREATE | NLM_F_EXCL);
        created.ok()
    }

    /// Works around a failed step where possible, and otherwise returns an explanatory error.
    fn handle_error(&mut self, op: &Op, error: RequestError) -> Result<(), LinkError> {
        // Older kernels, such as 6.1, check a new macvlan's name against the requesting namespace,
        // and so reject `eth0` in a task if the host has an `eth0`.
        if let RequestError::Rejected {
            errno: Errno::EEXIST,
            ..
        } = error
            && let Change::CreateLink { link, group, .. } = &op.change
            && let LinkKind::Macvlan(macvlan) = &link.kind
            && let Ok(target) = self.netlink.other(&macvlan.link.netns)
            && let Ok(None) = target.link_by_name(&macvlan.link.name)
        {
            let lower = self.index(op, &macvlan.lower)?;
            return self
                .create_and_rename(lower, macvlan, *group, &target)
                .map_err(|error| LinkError::new(op.to_string(), None, error));
        }

        Err(self.explain(op, error))
    }

    /// Creates a macvlan with a temporary name, and renames it in its namespace `target`. After a
    /// crash in between, the next plan deletes it as an orphan.
    fn create_and_rename(
        &self,
        lower: u32,
        macvlan: &Macvlan,
        group: LinkGroup,
        target: &Netlink,
    ) -> Result<(), RequestError> {
        let mut temporary = macvlan.clone();
        temporary.link.name = LinkName::new(format!("new{:08x}", u32::from(group)))
            .expect("11 letters and digits are a valid name");
        let create = Message::NewLink(encode::new_macvlan(lower, &temporary, group));
        self.netlink.request(&create, NLM_F_CREATE | NLM_F_EXCL)?;

        let created = target
            .link_by_name(&temporary.link.name)?
            .ok_or(io::ErrorKind::NotFound)?;
        let rename = Message::SetLink(encode::renamed_link(created.index, &macvlan.link.name));
        target.request(&rename, 0)?;
        Ok(())
    }

    /// The request for a step; `None` if it needs none.
    fn message(&mut self, op: &Op) -> Result<Option<Message>, LinkError> {
        let message = match &op.change {
            Change::CreateLink { name, link, group } => {
                return self.creation(op, name, link, *group);
            }
            Change::DeleteOrphanMacvlan { macvlan } => {
                Message::DelLink(encode::orphan_macvlan(macvlan))
            }
            Change::SetMac { name, mac } => {
                set_attribute(name, LinkAttribute::Address(mac.octets().to_vec()))
            }
            Change::SetMtu { name, mtu } => set_attribute(name, LinkAttribute::Mtu(*mtu)),
            Change::SetGsoMaxSize { name, size } => {
                let [general, ipv4] = encode::gso_limits(*size);
                let mut link = encode::link_with(name, general);
                link.attributes.push(ipv4);
                Message::SetLink(link)
            }
            Change::SetMaster { name, master } => {
                let index = match master {
                    Some(master) => self.index(op, master)?,
                    // Index 0 takes the link out of its bridge.
                    None => 0,
                };
                set_attribute(name, LinkAttribute::Controller(index))
            }
            Change::SetIsolated { name, isolated } => {
                set_options(name, encode::port_options(*isolated))
            }
            Change::SetStickyMac { name, mac } => {
                Message::NewNeighbour(encode::sticky_mac(self.index(op, name)?, *mac))
            }
            Change::SetBridgeOptions { name } => set_options(name, encode::bridge_options()),
            Change::SetUp { name, up } => Message::SetLink(encode::link_up(name, *up)),
            Change::AddAddress { dev, address } => {
                Message::NewAddress(encode::address(self.index(op, dev)?, *address))
            }
            Change::DeleteAddress { dev, address } => {
                Message::DelAddress(encode::address(self.index(op, dev)?, *address))
            }
            Change::SetNeighbour { key, mac } => {
                let index = self.index(op, &key.dev)?;
                Message::NewNeighbour(encode::neighbour(index, key.ip, Some(*mac)))
            }
            Change::DeleteNeighbour { key } => {
                let index = self.index(op, &key.dev)?;
                Message::DelNeighbour(encode::neighbour(index, key.ip, None))
            }
            Change::SetFdb { entry } => {
                Message::NewNeighbour(encode::fdb(self.index(op, &entry.dev)?, entry))
            }
            Change::DeleteFdb { entry } => {
                Message::DelNeighbour(encode::fdb(self.index(op, &entry.dev)?, entry))
            }
            Change::SetRoute { route } => {
                Message::NewRoute(encode::route(self.route_index(op, route)?, route))
            }
            Change::DeleteRoute { route } => {
                Message::DelRoute(encode::deleted_route(self.route_index(op, route)?, route))
            }
            Change::AddRule { rule } => Message::NewRule(encode::new_rule(rule)),
            Change::DeleteRule { rule } => Message::DelRule(encode::rule(rule)),
            Change::DeleteLink { .. } | Change::SetIpv6 { .. } | Change::SetSysctl { .. } => {
                return Ok(None);
            }
        };
        Ok(Some(message))
    }

    /// The request that creates a link; `None` for an existing link of another owner.
    fn creation(
        &mut self,
        op: &Op,
        name: &LinkName,
        link: &Link,
        group: LinkGroup,
    ) -> Result<Option<Message>, LinkError> {
        let LinkKind::Macvlan(macvlan) = &link.kind else {
            return Ok(encode::new_link(name, link, group).map(Message::NewLink));
        };

        // Assign the namespace an nsid, so that we can still find the macvlan once it is no longer
        // desired. The request fails harmlessly if there already is one.
        let assign_nsid = Message::NewNsId(encode::new_nsid(&macvlan.link.netns));
        let _ = self.netlink.request(&assign_nsid, 0);

        let lower = self.index(op, &macvlan.lower)?;
        let message = encode::new_macvlan(lower, macvlan, group);
        Ok(Some(Message::NewLink(message)))
    }

    fn route_index(&mut self, op: &Op, route: &Route) -> Result<Option<u32>, LinkError> {
        match &route.dev {
            Some(dev) => Ok(Some(self.index(op, dev)?)),
            None => Ok(None),
        }
    }

    fn index(&mut self, op: &Op, name: &LinkName) -> Result<u32, LinkError> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }

        let index = self
            .netlink
            .index_of(name)
            .map_err(|error| LinkError::new(op.to_string(), Some(name), error))?
            .ok_or_else(|| LinkError::NoLink {
                operation: op.to_string(),
                name: name.clone(),
            })?;

        self.indexes.insert(name.clone(), index);
        Ok(index)
    }

    /// Converts an error, adding details that the kernel omits: which foreign link already has a new device's name or
    /// VNI, or that the MTU is too small for IPv6.
    fn explain(&self, op: &Op, mut error: RequestError) -> LinkError {
        if let RequestError::Rejected { errno, reason } = &mut error {
            if *errno == Errno::EEXIST
                && let Some(conflict) = self.conflict(op)
            {
                return conflict;
            }

            let adds_ipv6_address = matches!(
                op.change,
                Change::AddAddress {
                    address: IpNet::V6(_),
                    ..
                }
            );
            if *errno == Errno::EINVAL && adds_ipv6_address && reason.is_empty() {
                *reason = format!("IPv6 requires an MTU of at least {} bytes", mtu::MIN_IPV6);
            }
        }

        let link = if let Change::CreateLink { .. } = op.change {
            None
        } else {
            op.required_link()
        };
        LinkError::new(op.to_string(), link, error)
    }

    /// The link that is in the way of a step that creates one.
    fn conflict(&self, op: &Op) -> Option<LinkError> {
        let Change::CreateLink { name, link, group } = &op.change else {
            return None;
        };
        let operation = op.to_string();

        if let Some(name) = self.taken_name(name, link, *group) {
            return Some(LinkError::NameTaken { operation, name });
        }

        let LinkKind::Vxlan(vxlan) = &link.kind else {
            return None;
        };
        Some(LinkError::VniTaken {
            operation,
            vni: vxlan.vni,
            port: vxlan.port,
            holder: self.vni_holder(name, vxlan)?,
        })
    }

    /// The name of the new link or of its peer, if a foreign link already has it.
    fn taken_name(&self, name: &LinkName, link: &Link, group: LinkGroup) -> Option<LinkName> {
        // A macvlan has no link in this namespace; `name` is only its key in the desired state.
        let is_macvlan = matches!(link.kind, LinkKind::Macvlan(_));
        if !is_macvlan
            && let Ok(Some(holder)) = self.netlink.link_by_name(name)
            && holder.group != group
        {
            return Some(holder.name);
        }

        let inner = link.in_other_namespace()?;
        let netlink = self.netlink.other(&inner.netns).ok()?;
        let holder = netlink.link_by_name(&inner.name).ok()??;
        if holder.group == group.in_other_namespaces() {
            return None;
        }
        Some(holder.name)
    }

    /// Finds the other device that already uses this VNI and port.
    fn vni_holder(&self, name: &LinkName, vxlan: &Vxlan) -> Option<LinkName> {
        for link in self
            .netlink
            .links_without_addresses()
            .ok()?
            .links
            .into_values()
        {
            if let ObservedKind::Vxlan(other) = &link.kind
                && other.vni == Some(vxlan.vni)
                && other.port == vxlan.port
                && link.name != *name
            {
                return Some(link.name);
            }
        }
        None
    }
}

/// The request that sets one attribute of a link.
fn set_attribute(name: &LinkName, attribute: LinkAttribute) -> Message {
    Message::SetLink(encode::link_with(name, attribute))
}

/// The request that sets options of a bridge or a bridge port. `RTM_SETLINK` would ignore them.
fn set_options(name: &LinkName, options: Vec<LinkInfo>) -> Message {
    Message::NewLink(encode::link_with(name, LinkAttribute::LinkInfo(options)))
}

/// The flags of a request: what the kernel does if the object already exists.
fn flags(change: &Change) -> u16 {
    match change {
        // Without `NLM_F_EXCL` the kernel would change an existing link, whoever owns it.
        Change::CreateLink { .. } | Change::AddRule { .. } => NLM_F_CREATE | NLM_F_EXCL,
        // A flood entry has one destination per VTEP, so a new one is added to the others.
        Change::SetFdb { entry } if !has_one_endpoint(entry.mac) => NLM_F_CREATE | NLM_F_APPEND,
        Change::AddAddress { .. }
        | Change::SetNeighbour { .. }
        | Change::SetStickyMac { .. }
        | Change::SetFdb { .. }
        | Change::SetRoute { .. } => NLM_F_CREATE | NLM_F_REPLACE,
        Change::DeleteLink { .. }
        | Change::DeleteOrphanMacvlan { .. }
        | Change::SetMac { .. }
        | Change::SetMtu { .. }
        | Change::SetGsoMaxSize { .. }
        | Change::SetIpv6 { .. }
        | Change::SetMaster { .. }
        | Change::SetIsolated { .. }
        | Change::SetBridgeOptions { .. }
        | Change::SetUp { .. }
        | Change::DeleteAddress { .. }
        | Change::DeleteNeighbour { .. }
        | Change::DeleteFdb { .. }
        | Change::DeleteRoute { .. }
        | Change::DeleteRule { .. }
        | Change::SetSysctl { .. } => 0,
    }
}

/// Whether this error just means that the change has already been made.
fn is_applied_already(change: &Change, errno: Errno) -> bool {
    match change {
        // EINVAL: the namespace was deleted.
        Change::DeleteOrphanMacvlan { .. } => matches!(errno, Errno::ENODEV | Errno::EINVAL),
        // ENXIO: the kernel has removed IPv6 from the device, because its MTU became too small.
        Change::DeleteAddress { .. } => matches!(errno, Errno::EADDRNOTAVAIL | Errno::ENXIO),
        Change::DeleteNeighbour { .. } | Change::DeleteFdb { .. } | Change::DeleteRule { .. } => {
            errno == Errno::ENOENT
        }
        Change::DeleteRoute { .. } => errno == Errno::ESRCH,
        Change::AddRule { .. } | Change::SetFdb { .. } => errno == Errno::EEXIST,
        Change::CreateLink { .. }
        | Change::DeleteLink { .. }
        | Change::SetMac { .. }
        | Change::SetMtu { .. }
        | Change::SetGsoMaxSize { .. }
        | Change::SetIpv6 { .. }
        | Change::SetMaster { .. }
        | Change::SetIsolated { .. }
        | Change::SetBridgeOptions { .. }
        | Change::SetUp { .. }
        | Change::AddAddress { .. }
        | Change::SetNeighbour { .. }
        | Change::SetStickyMac { .. }
        | Change::SetRoute { .. }
        | Change::SetSysctl { .. } => false,
    }
}
