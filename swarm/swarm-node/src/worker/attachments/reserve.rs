//! Validates a new attachment against this host, and reserves its interface name and host ports. This happens before
//! the request to the leader, so that invalid input allocates nothing.

use std::{collections::BTreeSet, sync::Arc};

use overlay_dataplane::{NetNs, PortKey};
use overlay_linux::link::Netlink;
use swarm_state::{RequestError, TaskId};

use super::{
    AttachOptions,
    device::OpenDevice,
    entry::Entry,
    owner::Attachments,
    slot::{conflict, invalid},
    table::{NewEntry, Source},
};
use crate::{clock, worker::network::port_key};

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
    if options.follows_sockets && options.service.is_none() {
        let text = "follow_sockets only takes a workload out of a service; join one with member_of";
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

    let new = NewEntry {
        unused_id: TaskId::from_random(clock::random()),
        source,
        options,
        device,
        replaces,
        links,
    };
    let assignment = attachments.own_assignment();
    attachments.apply(|table| table.add(new, assignment.as_deref()))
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
