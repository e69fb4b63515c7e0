//! Cuts a workload off while no data plane is changing the kernel.

use std::{path::Path, sync::Arc};

use overlay_linux::link::{Change, Op};

use crate::{
    DataPlaneFailure, LinkName, NetNs, WorkloadKind,
    kernel::{
        netlink::{open_netlink, ownership_of_links},
        tap::Pins,
    },
    model::{
        link_names::{interface_link_name, is_link_of},
        topology::{Jail, LocalTap},
    },
};

/// Deletes a workload's links at once. Call this in the host's namespace for a workload that you remove while the
/// data plane is [paused](crate::Config::is_paused) or stopped, because it stays connected until the next pass
/// otherwise.
///
/// With an `interface`, only the namespace's overlay interface of that name goes. `state_dir` is the data plane's.
///
/// # Errors
///
/// The host's links cannot be read, or the kernel rejects a deletion.
pub fn disconnect(
    state_dir: &Path,
    workload: &WorkloadKind,
    interface: Option<&LinkName>,
) -> Result<(), DataPlaneFailure> {
    let Some(netns) = namespace_of(state_dir, workload)? else {
        return Ok(());
    };

    // A workload can rename its own ends, so go by the names of the host's.
    let only = interface.map(|interface| interface_link_name(&netns, interface));
    let netlink = open_netlink().map_err(DataPlaneFailure::of_host)?;
    let links = netlink.interfaces().map_err(DataPlaneFailure::of_host)?;
    let deletions: Vec<Op> = links
        .into_iter()
        .filter(|link| is_link_of(&netns, &link.name))
        .filter(|link| only.as_ref().is_none_or(|only| link.name == *only))
        .map(|link| {
            Op::new(Change::DeleteLink {
                name: link.name,
                group: ownership_of_links().group(),
            })
        })
        .collect();

    match netlink.apply(&deletions).failed.into_iter().next() {
        Some((_, error)) => Err(DataPlaneFailure::of_host(error)),
        None => Ok(()),
    }
}

/// The namespace that has the workload's interfaces. `None` for a virtual machine without a router.
fn namespace_of(
    state_dir: &Path,
    workload: &WorkloadKind,
) -> Result<Option<Arc<NetNs>>, DataPlaneFailure> {
    match workload {
        WorkloadKind::Namespace(netns) => Ok(Some(Arc::clone(netns))),
        WorkloadKind::Tap { device, netns } => {
            let jail = netns.as_ref().map(Jail::new).transpose();
            let tap = LocalTap {
                device: device.clone(),
                jail: jail.map_err(DataPlaneFailure::of_host)?,
                mtu: 0,
            };
            Ok(Pins::new(state_dir).router(&tap).map(Arc::new))
        }
    }
}
