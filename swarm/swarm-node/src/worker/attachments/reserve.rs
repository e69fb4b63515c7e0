//! Validates a new attachment against this host, and reserves its interface name and host ports. This happens before
//! the request to the leader, so that invalid input allocates nothing.

use std::{collections::BTreeSet, net::Ipv4Addr, sync::Arc};

use overlay_dataplane::{LinkName, NetNs, PortKey, dns};
use overlay_linux::link::Netlink;
use swarm_state::{RequestError, RequestErrorKind, TaskId};
use tokio::sync::watch;

use super::{
    AttachOptions,
    device::{OpenDevice, link_name},
    table::{Attachments, Entries, Entry, Slot},
};
use crate::{
    clock,
    worker::network::{GATEWAY_INTERFACE, port_key},
};

/// Where the addresses of a new attachment come from.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Source {
    /// The owner's previous grant if it still fits, otherwise a new one from the leader.
    Leader,
    /// The best idle grant, because there is no leader.
    Substitute,
}

/// Adds the attachment to the table, where `leader_sync` picks it up. Does blocking I/O.
pub(super) fn reserve(
    attachments: &Attachments,
    source: Source,
    options: AttachOptions,
    device: OpenDevice,
    replaced: Option<&Entry>,
) -> Result<Arc<Entry>, RequestError> {
    let replaces = replaced.map(|entry| entry.id);
    check_host_ports(attachments, &options, &device, replaces)?;
    if options.follows_sockets && device.netns().is_none() {
        let text = "the sockets of a virtual machine cannot be followed; set it ready instead";
        return Err(invalid(text.to_owned()));
    }

    let mut links = match device.netns() {
        Some(netns) => links_in(netns)?,
        None => BTreeSet::new(),
    };

    // The attachment being replaced is about to free its interface name.
    if let Some(replaced) = replaced
        && replaced.device.identity() == device.identity()
        && let Some(interface) = &replaced.slot.interface
    {
        links.remove(interface.as_str());
    }

    // Select and insert under the table's lock, so that concurrent calls cannot pick the same slot or grant.
    let mut reserved = Err(conflict(String::new()));
    attachments.entries.send_if_modified(|entries| {
        let slot = select_slot(entries, &options, &device, replaces, links);
        reserved = slot.and_then(|slot| {
            let id = select_id(attachments, entries, source, &options, replaces)?;
            let entry = Arc::new(Entry {
                id,
                options,
                device,
                slot,
                replaces,
                state: watch::Sender::default(),
            });
            entries.insert(id, Arc::clone(&entry));
            Ok(entry)
        });
        reserved.is_ok()
    });
    reserved
}

fn select_id(
    attachments: &Attachments,
    entries: &Entries,
    source: Source,
    options: &AttachOptions,
    replaces: Option<TaskId>,
) -> Result<TaskId, RequestError> {
    let request = options.to_request(TaskId::from_random(clock::random()));
    let assignment = attachments.own_assignment();
    let is_in_use = |id| entries.contains_key(&id);
    let mut grants = attachments.grants();

    if source == Source::Leader {
        // A replacement takes the addresses of the attachment that it replaces, so it needs no previous grant.
        if replaces.is_some() || !options.has_network() {
            return Ok(request.id);
        }

        let previous =
            assignment.and_then(|assignment| grants.previous(&assignment, &request, is_in_use));
        return Ok(previous.unwrap_or(request.id));
    }

    let substitute =
        assignment.and_then(|assignment| grants.substitute(&assignment, &request, is_in_use));
    let id = substitute.ok_or_else(|| no_address(options))?;
    grants.note_use(id, &options.name);
    Ok(id)
}

/// The error for a workload that cannot get addresses from either the leader or the node's reserve.
pub(super) fn no_address(options: &AttachOptions) -> RequestError {
    let AttachOptions { name, network, .. } = options;
    let text = format!(
        "no leader of the swarm has given {name} an address, and this node has no suitable one in \
         reserve in network {network}; try again"
    );
    RequestError::new(RequestErrorKind::Unavailable, text)
}

pub(super) fn check_host_ports(
    attachments: &Attachments,
    options: &AttachOptions,
    device: &OpenDevice,
    replaces: Option<TaskId>,
) -> Result<(), RequestError> {
    let mut seen = BTreeSet::new();
    for port in &options.host_ports {
        let key = port_key(port);
        let PortKey { protocol, .. } = key;
        if port.host_port == 0 || port.target_port == 0 {
            return Err(invalid("a port must be between 1 and 65535".to_owned()));
        }
        if !seen.insert(key) {
            let port = port.host_port;
            return Err(invalid(format!("host port {port}/{protocol} occurs twice")));
        }
    }

    let ports = &options.host_ports;
    match attachments
        .network
        .port_user(ports, device.netns(), replaces)
    {
        Some((PortKey { protocol, port, .. }, user)) => Err(conflict(format!(
            "host port {port}/{protocol} is in use by {user}"
        ))),
        None => Ok(()),
    }
}

fn links_in(netns: &NetNs) -> Result<BTreeSet<String>, RequestError> {
    let netlink = Netlink::open_in(netns)
        .map_err(|error| invalid(format!("cannot enter the network namespace: {error}")))?;
    let interfaces = netlink
        .interfaces()
        .map_err(|error| invalid(format!("cannot read the network namespace: {error}")))?;

    Ok(interfaces
        .iter()
        .map(|interface| interface.name.to_string())
        .collect())
}

/// Picks an interface name and a DNS address that are free in the namespace. `links` lists its existing interfaces.
fn select_slot(
    entries: &Entries,
    options: &AttachOptions,
    device: &OpenDevice,
    replaces: Option<TaskId>,
    mut links: BTreeSet<String>,
) -> Result<Slot, RequestError> {
    // Other attachments in this namespace may not have created their interfaces yet, so `links` alone does
    // not show which names are taken.
    let mut dns_addrs = BTreeSet::new();
    for other in entries.values() {
        if other.device.identity() != device.identity() || Some(other.id) == replaces {
            continue;
        }

        let name = &other.options.name;
        if device.netns().is_none() {
            return Err(conflict(format!("the TAP device is attached as {name}")));
        }
        if other.options.network == options.network {
            let network = &options.network;
            return Err(conflict(format!(
                "the network namespace is already in network {network}, as {name}"
            )));
        }

        links.extend(other.slot.interface.iter().map(ToString::to_string));
        dns_addrs.insert(other.slot.dns_addr);
    }

    let interface = match (device.netns(), &options.interface) {
        (Some(_), _) if !options.has_network() => Some(link_name(GATEWAY_INTERFACE)?),
        (Some(_), name) => Some(select_interface(name.as_deref(), &links)?),
        (None, None) => None,
        (None, Some(_)) => {
            let text = "cannot set an interface name for a virtual machine; the guest chooses it";
            return Err(invalid(text.to_owned()));
        }
    };

    let first = dns::SERVER_ADDR.to_bits();
    let Some(dns_addr) = (first..first + MAX_PER_NAMESPACE)
        .map(Ipv4Addr::from_bits)
        .find(|addr| !dns_addrs.contains(addr))
    else {
        let text = format!("the network namespace has {MAX_PER_NAMESPACE} attachments, the limit");
        return Err(RequestError::new(RequestErrorKind::ResourceExhausted, text));
    };

    Ok(Slot {
        interface,
        dns_addr,
    })
}

fn select_interface(
    requested: Option<&str>,
    links: &BTreeSet<String>,
) -> Result<LinkName, RequestError> {
    let Some(name) = requested else {
        // There is one more candidate than there are links, so at least one is free.
        let free = (0..=links.len())
            .map(|index| format!("eth{index}"))
            .find(|name| !links.contains(name));
        return link_name(&free.unwrap_or_default());
    };

    if name == GATEWAY_INTERFACE {
        return Err(invalid(format!(
            "the interface name {name} is reserved for the gateway interface"
        )));
    }
    if links.contains(name) {
        return Err(conflict(format!(
            "the network namespace already has an interface {name}"
        )));
    }
    link_name(name)
}

fn invalid(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::InvalidArgument, text)
}

fn conflict(text: String) -> RequestError {
    RequestError::new(RequestErrorKind::AlreadyExists, text)
}

/// Keeps the per-attachment DNS addresses below 127.0.0.53, which systemd-resolved uses.
const MAX_PER_NAMESPACE: u32 = 32;
