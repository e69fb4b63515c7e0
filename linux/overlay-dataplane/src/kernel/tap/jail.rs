//! TAP devices that live outside the host's namespace.
//!
//! The host's reconciler cannot see such a device, so this module sets up the macvlan on top of it
//! and the rule that protects the namespace from the guest. Each device has its own ownership tag,
//! so that nothing else in the namespace is touched, including other TAP devices.

use std::error::Error;

use overlay_linux::{
    link::{Desired, LinkName, Netlink, Ownership},
    nft::{BaseChain, Chain, Field, Hook, Nft, Rule, Ruleset, TableKey, Verdict},
};

use super::add_macvlan;
use crate::{NetNs, model::topology::LocalWorkload};

/// Connects the device to the workload's router. Returns the number of changes.
pub(super) fn connect(
    jail: &NetNs,
    device: &LinkName,
    workload: &LocalWorkload,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    // The macvlan consumes frames for the router before they reach this hook. Drop the rest, which
    // would reach the VMM's sockets or whatever else this namespace is connected to.
    let from_guest = Rule::new().when(Field::IifName, device.as_str());
    let chain = Chain::base(BaseChain::filter(Hook::Prerouting, BEFORE_DEFRAGMENTATION));
    let mut rules = Ruleset::default();
    rules
        .table(TableKey::inet(owner(device)))
        .chain("guest", chain.rule(from_guest.verdict(Verdict::Drop)));

    let mut links = Desired::default();
    add_macvlan(&mut links, workload, device);
    apply(jail, device, &rules, &links)
}

/// Deletes what [`connect`] has created.
pub(super) fn disconnect(
    jail: &NetNs,
    device: &LinkName,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    apply(jail, device, &Ruleset::default(), &Desired::default()).map(drop)
}

fn apply(
    jail: &NetNs,
    device: &LinkName,
    rules: &Ruleset,
    links: &Desired,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let owner = owner(device);
    let changed_rules = Nft::open_in(jail)?.with_owner(&owner).reconcile(rules)?;

    let outcome = Netlink::open_in(jail)?.reconcile(&Ownership::new(&owner), links)?;
    if let Some((_, error)) = outcome.failed.into_iter().next() {
        return Err(error.into());
    }
    Ok(changed_rules.ops.len() + outcome.done.len())
}

/// This must never change, because links and rules outlive the process.
fn owner(device: &LinkName) -> String {
    format!("overlay-tap-{device}")
}

const BEFORE_DEFRAGMENTATION: i32 = -450;
