//! Checks an attachment against this host, and picks its slot. This happens before the request to the leader, so
//! that invalid input allocates nothing.

use std::collections::BTreeSet;

use overlay_dataplane::{NetNs, PortKey};
use overlay_linux::link::Netlink;
use swarm_state::{RequestError, worker::attachments::AttachmentSettings as _};

use super::{
    entry::{Attached, Settings},
    owner::Attachments,
    slot::{self, conflict, invalid},
};
use crate::worker::network::{endpoint_io::rejection, policy_of_service};

/// Completes the settings and gives them to the supervisor. `present` is the owner's attachment in the same
/// network. Does blocking I/O.
pub(super) fn admit(attachments: &Attachments, settings: Settings, present: Option<&Attached>) {
    let owner = settings.options.owner_or_name().to_owned();
    let links = check(attachments, &settings, present);

    // Two attachments of one namespace must not get the same slot, so it is chosen and entered in one step.
    attachments.tell(|supervisor, now| {
        let admitted =
            links.and_then(|links| complete(settings, present, supervisor.versions(), links));
        supervisor.handle_admission(now, &owner, admitted);
    });
}

/// Returns the names of the namespace's interfaces.
fn check(
    attachments: &Attachments,
    settings: &Settings,
    present: Option<&Attached>,
) -> Result<BTreeSet<String>, RequestError> {
    let options = &settings.options;
    let netns = settings.device().netns();
    let replaced = present.map(Attached::id);
    let user = attachments
        .network
        .port_user(&options.host_ports, netns, replaced);
    if let Some((PortKey { protocol, port, .. }, user)) = user {
        let text = format!("host port {port}/{protocol} is in use by {user}");
        return Err(conflict(text));
    }

    let Some(netns) = netns else {
        return Ok(BTreeSet::new());
    };
    let links = links_in(netns)?;

    // Only an interface other than the loopback can get around a policy. The data plane checks this too, but by
    // then a replacement has cost its predecessor the interface.
    if links.len() > 1 {
        let assignment = attachments.cluster.assignment();
        let service = options.service.as_ref();
        let of_service = service.and_then(|name| policy_of_service(assignment.as_deref()?, name));
        overlay_dataplane::check_policy(netns, of_service.unwrap_or(&options.access))
            .map_err(rejection)?;
    }
    Ok(links)
}

fn complete<'a>(
    mut settings: Settings,
    present: Option<&Attached>,
    others: impl Iterator<Item = &'a Attached>,
    mut links: BTreeSet<String>,
) -> Result<Settings, RequestError> {
    if let Some(present) = present.map(|present| &present.settings) {
        if present.can_become(&settings) {
            return Ok(Settings {
                options: settings.options,
                ..present.clone()
            });
        }

        // The attachment being replaced is about to free its interface name.
        if let Some(interface) = &present.slot.interface
            && present.has_device_of(&settings)
        {
            links.remove(interface.as_str());
        }
    }

    settings.has_other_links = links.len() > 1;
    let neighbours = others
        .filter(|other| other.settings.has_device_of(&settings))
        .filter(|other| present.is_none_or(|present| present.id() != other.id()))
        .map(|other| (&other.settings.options, &other.settings.slot));
    settings.slot = slot::select(&settings.options, settings.device(), neighbours, links)?;
    Ok(settings)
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

#[cfg(test)]
mod tests {
    use swarm_state::{RequestErrorKind, TaskId};

    use super::*;
    use crate::{AttachOptions, clock, worker::attachments::device::OpenDevice};

    /// Admits the namespace or TAP device with this number, whose interfaces do not exist yet.
    fn admitted(
        (number, is_tap): (u32, bool),
        options: AttachOptions,
        present: Option<&Attached>,
        others: &[&Attached],
    ) -> Result<Attached, RequestError> {
        let netns = NetNs::current().ok().filter(|_| !is_tap);
        let settings = Settings::new(options, OpenDevice::imaginary(number, netns));
        let settings = complete(settings, present, others.iter().copied(), BTreeSet::new())?;
        Ok(Attached {
            request: settings
                .options
                .to_request(TaskId::from_random(clock::random())),
            serial: 1,
            settings,
            is_ready: true,
            placement: None,
        })
    }

    fn options(network: &str) -> AttachOptions {
        AttachOptions::namespace("box", "/unused", network)
    }

    #[test]
    fn attachments_of_one_namespace_get_different_slots_before_their_interfaces_exist() {
        let front = admitted((1, false), options("front"), None, &[]).unwrap();
        let back = admitted((1, false), options("back"), None, &[&front]).unwrap();
        let other = admitted((2, false), options("front"), None, &[&front, &back]).unwrap();

        let slots = [front, back, other].map(|attached| {
            let slot = attached.settings.slot;
            format!("{} {}", slot.interface.unwrap(), slot.dns_addr)
        });
        assert_eq!(
            slots,
            ["eth0 127.0.0.11", "eth1 127.0.0.12", "eth0 127.0.0.11"]
        );
    }

    #[test]
    fn a_device_joins_a_network_once_unless_its_attachment_is_replaced() {
        for (device, network) in [((1, false), "app"), ((1, true), "other")] {
            let first = admitted(device, options("app"), None, &[]).unwrap();
            let second = options(network).alias("another");

            let refused = admitted(device, second.clone(), None, &[&first]).unwrap_err();
            assert_eq!(refused.kind, RequestErrorKind::AlreadyExists);
            admitted(device, second, Some(&first), &[&first]).unwrap();
        }
    }
}
