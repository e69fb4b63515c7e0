use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::LinkAttribute;
use netlink_packet_route::route::RouteProtocol;
use netlink_packet_route::rule::RuleAttribute;
use nix::errno::Errno;
use overlay_core::mtu;

use super::compare::has_one_endpoint;
use super::desired::Desired;
use super::device::{Link, LinkKind, Vxlan};
use super::encode;
use super::error::LinkError;
use super::handle::Netlink;
use super::name::LinkName;
use super::observed::ObservedKind;
use super::op::{Change, Op};
use super::ownership::{LinkGroup, Ownership};
use super::plan::{plan, plan_update};
use super::sysctl;
use crate::netlink::RequestError;

/// The results of some steps.
#[derive(Debug, Default)]
pub struct Report {
    /// The successful steps in order.
    pub done: Vec<Op>,
    /// The failed steps.
    pub failed: Vec<(Op, LinkError)>,
    /// The steps that were not tried, because a link that they need could not be created.
    pub skipped: Vec<Op>,
}

impl Report {
    /// Whether no step failed and none was skipped.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.failed.is_empty() && self.skipped.is_empty()
    }

    /// Whether there were no steps.
    #[must_use]
    pub fn is_noop(&self) -> bool {
        self.is_ok() && self.done.is_empty()
    }
}

/// One step per line, the failed ones first.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.failed
            .iter()
            .try_for_each(|(_, error)| writeln!(f, "failed: {error}"))?;
        self.skipped
            .iter()
            .try_for_each(|op| writeln!(f, "skipped: {op}"))?;
        self.done
            .iter()
            .try_for_each(|op| writeln!(f, "done: {op}"))
    }
}

impl Netlink {
    /// Observes the namespace, plans the difference to the desired state and applies it.
    ///
    /// # Errors
    ///
    /// Those of [`observe`](Self::observe). Failed steps are in the report.
    pub fn reconcile(&self, ownership: &Ownership, desired: &Desired) -> Result<Report, LinkError> {
        let observed = self.observe(ownership, desired)?;
        let report = self.apply(&plan(ownership, &observed, desired));
        #[cfg(feature = "tracing")]
        report
            .done
            .iter()
            .for_each(|op| tracing::debug!(%op, "links changed"));
        Ok(report)
    }

    /// Changes the namespace from one desired state, which was applied without a failure, to
    /// another one. Reads nothing, so the kernel does only the work of the differences, and changes
    /// by other programs are not repaired.
    ///
    /// Returns `None` and changes nothing if a link of both states differs. Then, and after failed
    /// steps, use [`reconcile`](Self::reconcile).
    #[must_use = "the report has the failed steps"]
    pub fn update(&self, ownership: &Ownership, from: &Desired, to: &Desired) -> Option<Report> {
        let report = self.apply(&plan_update(ownership, from, to)?);
        self.close_others(to);
        #[cfg(feature = "tracing")]
        report
            .done
            .iter()
            .for_each(|op| tracing::debug!(%op, "links changed"));
        Some(report)
    }

    /// Applies the steps in order. After a failure, the steps that do not depend on the failed one
    /// are still applied.
    #[must_use = "the report has the failed steps"]
    pub fn apply(&self, ops: &[Op]) -> Report {
        let mut report = Report::default();
        let mut missing = BTreeSet::new();
        let mut steps = Steps::new(self);
        for op in ops {
            // A link of that name may exist, but then it belongs to another program.
            let uses_missing_link = !missing.is_empty()
                && op
                    .used_links()
                    .any(|name| missing.contains(&(namespace_key(op), name.to_owned())));
            if uses_missing_link {
                missing.extend(created_links(op));
                report.skipped.push(op.clone());
                continue;
            }
            let result = match &op.netns {
                None => steps.apply(op),
                Some(netns) => self
                    .other(netns)
                    .map_err(|error| LinkError::new(op.to_string(), None, error))
                    .and_then(|netlink| Steps::new(&netlink).apply(op)),
            };
            match result {
                Ok(()) => report.done.push(op.clone()),
                Err(error) => {
                    missing.extend(created_links(op));
                    report.failed.push((op.clone(), error));
                }
            }
        }
        report
    }
}

/// A link, by the inode of its namespace and its name. `None` is the namespace of the [`Netlink`].
type LinkKey = (Option<u64>, String);

fn namespace_key(op: &Op) -> Option<u64> {
    op.netns.as_ref().map(|netns| netns.inode())
}

/// The links that a step creates.
fn created_links(op: &Op) -> Vec<LinkKey> {
    let Change::CreateLink { name, link, .. } = &op.change else {
        return Vec::new();
    };
    let mut created = vec![(namespace_key(op), name.to_string())];
    created.extend(
        link.in_other_namespace()
            .map(|link| (Some(link.netns.inode()), link.name.to_string())),
    );
    created
}

/// Applies steps in one namespace. Caches the indexes of links.
struct Steps<'a> {
    netlink: &'a Netlink,
    indexes: BTreeMap<LinkName, u32>,
}

/// A request with its flags.
struct Request {
    message: Message,
    flags: u16,
}

impl<'a> Steps<'a> {
    const fn new(netlink: &'a Netlink) -> Self {
        Self {
            netlink,
            indexes: BTreeMap::new(),
        }
    }

    fn apply(&mut self, op: &Op) -> Result<(), LinkError> {
        if let Change::SetSysctl { name, value } = &op.change {
            return sysctl::write(self.netlink.netns(), name, value)
                .map_err(|error| LinkError::new(op.to_string(), None, error));
        }
        let request = match self.request(op) {
            Ok(request) => request,
            // What is to be deleted was deleted with its link.
            Err(LinkError::NoLink { .. }) if op.change.is_deletion() => return Ok(()),
            Err(error) => return Err(error),
        };
        let Some(Request { message, flags }) = request else {
            return Ok(());
        };
        match self.netlink.request(&message, flags) {
            Err(RequestError::Rejected { errno, .. }) if is_applied_already(&op.change, errno) => {
                Ok(())
            }
            Err(error) => Err(self.explain(op, error)),
            Ok(_) => Ok(()),
        }
    }

    /// The request for a step; `None` if it needs none.
    fn request(&mut self, op: &Op) -> Result<Option<Request>, LinkError> {
        const SET: u16 = NLM_F_CREATE | NLM_F_REPLACE;
        const NEW: u16 = NLM_F_CREATE | NLM_F_EXCL;
        let (message, flags) = match &op.change {
            Change::CreateLink {
                link:
                    Link {
                        kind: LinkKind::Macvlan(macvlan),
                        ..
                    },
                group,
                ..
            } => {
                // With a number for its namespace, the macvlan is found again when it is not
                // desired any more. Most namespaces have a number already, and then this request
                // fails.
                let _ = self
                    .netlink
                    .request(&Message::NewNsId(encode::new_nsid(&macvlan.link.netns)), 0);
                (
                    Message::NewLink(encode::new_macvlan(
                        self.index(op, &macvlan.lower)?,
                        macvlan,
                        *group,
                    )),
                    NEW,
                )
            }
            Change::CreateLink { name, link, group } => {
                match encode::new_link(name, link, *group) {
                    Some(message) => (Message::NewLink(message), NEW),
                    None => return Ok(None),
                }
            }
            Change::DeleteLink { name, group } => return self.link_deletion(op, name, *group),
            Change::DeleteOrphanMacvlan { macvlan } => {
                (Message::DelLink(encode::orphan_macvlan(macvlan)), 0)
            }
            Change::SetMac { name, mac } => (
                set_attribute(name, LinkAttribute::Address(mac.octets().to_vec())),
                0,
            ),
            Change::SetMtu { name, mtu } => (set_attribute(name, LinkAttribute::Mtu(*mtu)), 0),
            Change::SetGsoMaxSize { name, size } => {
                (set_attribute(name, LinkAttribute::GsoMaxSize(*size)), 0)
            }
            Change::SetMaster { name, master } => {
                let master = master
                    .as_ref()
                    .map_or(Ok(0), |master| self.index(op, master))?;
                (set_attribute(name, LinkAttribute::Controller(master)), 0)
            }
            Change::SetIsolated { name, isolated } => {
                let options = LinkAttribute::LinkInfo(encode::port_options(*isolated));
                (Message::NewLink(encode::link_with(name, options)), 0)
            }
            Change::SetBridgeOptions { name } => {
                let options = LinkAttribute::LinkInfo(encode::bridge_options());
                (Message::NewLink(encode::link_with(name, options)), 0)
            }
            Change::SetUp { name, up } => (Message::SetLink(encode::link_up(name, *up)), 0),
            Change::AddAddress { dev, address } => (
                Message::NewAddress(encode::address(self.index(op, dev)?, *address)),
                SET,
            ),
            Change::DeleteAddress { dev, address } => (
                Message::DelAddress(encode::address(self.index(op, dev)?, *address)),
                0,
            ),
            Change::SetNeighbour { key, mac } => (
                Message::NewNeighbour(encode::neighbour(
                    self.index(op, &key.dev)?,
                    key.ip,
                    Some(*mac),
                )),
                SET,
            ),
            Change::DeleteNeighbour { key } => (
                Message::DelNeighbour(encode::neighbour(self.index(op, &key.dev)?, key.ip, None)),
                0,
            ),
            Change::SetFdb { entry } => {
                let flags = if has_one_endpoint(entry.mac) {
                    SET
                } else {
                    NLM_F_CREATE | NLM_F_APPEND
                };
                (
                    Message::NewNeighbour(encode::fdb(self.index(op, &entry.dev)?, entry)),
                    flags,
                )
            }
            Change::DeleteFdb { entry } => (
                Message::DelNeighbour(encode::fdb(self.index(op, &entry.dev)?, entry)),
                0,
            ),
            Change::SetRoute { route } => {
                let index = route
                    .dev
                    .as_ref()
                    .map(|dev| self.index(op, dev))
                    .transpose()?;
                (Message::NewRoute(encode::route(index, route)), SET)
            }
            Change::DeleteRoute { route } => {
                let index = route
                    .dev
                    .as_ref()
                    .map(|dev| self.index(op, dev))
                    .transpose()?;
                (Message::DelRoute(encode::deleted_route(index, route)), 0)
            }
            Change::AddRule { rule } => {
                let mut message = encode::rule(rule);
                message
                    .attributes
                    .push(RuleAttribute::Protocol(RouteProtocol::from(
                        Ownership::PROTOCOL,
                    )));
                (Message::NewRule(message), NEW)
            }
            Change::DeleteRule { rule } => (Message::DelRule(encode::rule(rule)), 0),
            Change::SetSysctl { .. } => return Ok(None),
        };
        Ok(Some(Request { message, flags }))
    }

    /// The request that deletes a link; `None` if the link is gone.
    fn link_deletion(
        &mut self,
        op: &Op,
        name: &LinkName,
        group: LinkGroup,
    ) -> Result<Option<Request>, LinkError> {
        self.indexes.remove(name);

        // Another program may have replaced the link since the step was planned. Check the group,
        // and delete by index, which the kernel does not reuse as it does names.
        let link = self
            .netlink
            .link_by_name(name)
            .map_err(|error| LinkError::new(op.to_string(), Some(name), error))?;
        match link {
            Some(link) if link.group == group => Ok(Some(Request {
                message: Message::DelLink(encode::indexed_link(link.index)),
                flags: 0,
            })),
            Some(_) | None => Ok(None),
        }
    }

    fn index(&mut self, op: &Op, name: &LinkName) -> Result<u32, LinkError> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }
        let reply = self
            .netlink
            .request(&Message::GetLink(encode::named_link(name)), 0)
            .map_err(|error| LinkError::new(op.to_string(), Some(name), error))?;
        let index = reply.iter().find_map(|message| {
            if let Message::NewLink(link) = message {
                Some(link.header.index)
            } else {
                None
            }
        });
        let index = index.ok_or_else(|| LinkError::Malformed {
            operation: op.to_string(),
        })?;
        self.indexes.insert(name.clone(), index);
        Ok(index)
    }

    /// Adds what the kernel does not say: which foreign link has the name or the VNI of a new
    /// device, and that an MTU is too small for IPv6.
    fn explain(&self, op: &Op, mut error: RequestError) -> LinkError {
        let operation = op.to_string();
        if let Change::AddAddress {
            address: IpNet::V6(_),
            ..
        } = &op.change
            && let RequestError::Rejected {
                errno: Errno::EINVAL,
                reason,
            } = &mut error
            && reason.is_empty()
        {
            *reason = format!("IPv6 requires an MTU of at least {} bytes", mtu::MIN_IPV6);
        }
        if let Change::CreateLink { name, link, group } = &op.change
            && matches!(
                error,
                RequestError::Rejected {
                    errno: Errno::EEXIST,
                    ..
                }
            )
        {
            if let Some(name) = self.taken_name(name, link, *group) {
                return LinkError::NameTaken { operation, name };
            }
            if let LinkKind::Vxlan(vxlan) = &link.kind
                && let Some(holder) = self.vni_holder(name, vxlan)
            {
                return LinkError::VniTaken {
                    operation,
                    vni: vxlan.vni,
                    port: vxlan.port,
                    holder,
                };
            }
        }

        let link = if let Change::CreateLink { .. } = op.change {
            None
        } else {
            op.required_link()
        };
        LinkError::new(operation, link, error)
    }

    /// The name of a new link or of its veth peer that a link of another owner has.
    fn taken_name(&self, name: &LinkName, link: &Link, group: LinkGroup) -> Option<LinkName> {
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

    /// The device of another name that has this VNI and port.
    fn vni_holder(&self, name: &LinkName, vxlan: &Vxlan) -> Option<LinkName> {
        for link in self.netlink.link_table().ok()?.links.into_values() {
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

/// Whether this error means that the change is applied already.
fn is_applied_already(change: &Change, errno: Errno) -> bool {
    match change {
        Change::DeleteLink { .. } => errno == Errno::ENODEV,
        // EINVAL: the namespace was deleted.
        Change::DeleteOrphanMacvlan { .. } => matches!(errno, Errno::ENODEV | Errno::EINVAL),
        Change::DeleteAddress { .. } => errno == Errno::EADDRNOTAVAIL,
        Change::DeleteNeighbour { .. } | Change::DeleteFdb { .. } | Change::DeleteRule { .. } => {
            errno == Errno::ENOENT
        }
        Change::DeleteRoute { .. } => errno == Errno::ESRCH,
        Change::AddRule { .. } | Change::SetFdb { .. } => errno == Errno::EEXIST,
        Change::CreateLink { .. }
        | Change::SetMac { .. }
        | Change::SetMtu { .. }
        | Change::SetGsoMaxSize { .. }
        | Change::SetMaster { .. }
        | Change::SetIsolated { .. }
        | Change::SetBridgeOptions { .. }
        | Change::SetUp { .. }
        | Change::AddAddress { .. }
        | Change::SetNeighbour { .. }
        | Change::SetRoute { .. }
        | Change::SetSysctl { .. } => false,
    }
}
