//! The rules in a task's namespace. They are read only if their content is not known.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use overlay_linux::{
    netns::NetNs,
    nft::{Nft, NftError, Ruleset, TableKey},
};

use super::desired_state::{DesiredState, DesiredTask, VirtualIps};
use crate::dns;

const TABLE: &str = "swarm-vips";

/// Applies the rules of one task, and remembers them.
#[derive(Debug)]
pub(super) struct TaskRules {
    netns: Arc<NetNs>,
    nft: Nft,
    /// The virtual IPs of each network in the kernel; `None` if they are not known.
    applied: Option<Vec<VirtualIps>>,
}

impl TaskRules {
    pub(super) fn open(task: &DesiredTask) -> Result<Self, NftError> {
        Ok(Self {
            netns: Arc::clone(&task.netns),
            nft: Nft::open_in(&task.netns)?,
            applied: None,
        })
    }

    pub(super) fn is_for(&self, task: &DesiredTask) -> bool {
        self.netns == task.netns
    }

    /// If another program has changed rules, the next [`sync`](Self::sync) compares all of them
    /// with the kernel.
    pub(super) fn check(&mut self) {
        if !self.nft.is_unchanged().unwrap_or_default() {
            self.applied = None;
        }
    }

    /// Applies the virtual IPs of the task's networks with one transaction. Returns the number of
    /// steps.
    pub(super) fn sync(
        &mut self,
        state: &DesiredState,
        task: &DesiredTask,
    ) -> Result<usize, NftError> {
        let desired: Vec<VirtualIps> = state.vips_of(task).cloned().collect();
        let steps = match self.update(&desired) {
            Some(steps) => steps,
            None => self.nft.reconcile(&ruleset(state, task))?.ops.len(),
        };
        self.applied = Some(desired);
        Ok(steps)
    }

    /// Changes only the virtual IPs that differ. Returns the number of steps; `None` if the kernel
    /// has to be read.
    fn update(&mut self, desired: &[VirtualIps]) -> Option<usize> {
        let applied = self
            .applied
            .take()
            .filter(|applied| applied.len() == desired.len())?;
        let pairs = applied.iter().zip(desired);
        let changed: Vec<&IpAddr> = pairs.flat_map(|(old, new)| old.changed_keys(new)).collect();
        if changed.is_empty() {
            return Some(0);
        }
        if ip_versions(&applied) != ip_versions(desired) {
            return None;
        }
        let [from, to] = [&applied, desired].map(|networks| {
            let entries = changed
                .iter()
                .filter_map(|vip| Some((**vip, backends(networks, vip)?.to_vec())));
            Ruleset::virtual_ip_entries(TABLE, &entries.collect())
        });
        self.nft
            .update(&from, &to)
            .ok()
            .map(|report| report.ops.len())
    }
}

/// All rules of a task.
pub(super) fn ruleset(state: &DesiredState, task: &DesiredTask) -> Ruleset {
    let vips = state.vips_of(task).flat_map(VirtualIps::iter);
    let vips: BTreeMap<_, _> = vips
        .map(|(vip, backends)| (*vip, backends.to_vec()))
        .collect();
    let mut rules = Ruleset::virtual_ips(TABLE, &vips);
    dns::translate_port(&mut rules, TableKey::ip(TABLE));
    rules
}

/// If several networks have a virtual IP, the last one counts, as in [`ruleset`].
fn backends<'n>(networks: &'n [VirtualIps], vip: &IpAddr) -> Option<&'n Arc<[IpAddr]>> {
    networks.iter().rev().find_map(|vips| vips.get(vip))
}

/// Whether there are virtual IPs of IPv4, and of IPv6.
fn ip_versions(networks: &[VirtualIps]) -> [bool; 2] {
    [
        networks
            .iter()
            .any(|vips| vips.keys().next().is_some_and(IpAddr::is_ipv4)),
        networks
            .iter()
            .any(|vips| vips.keys().next_back().is_some_and(IpAddr::is_ipv6)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dataplane::{check::example_state, desired_state::HostIpv6};

    #[test]
    fn changed_virtual_ips_are_applied_without_reading_the_rules() {
        let Ok(netns) = NetNs::create().map(Arc::new) else {
            return eprintln!("skipped: no network namespace");
        };
        let mut state = example_state(&netns, HostIpv6::Disabled, false);
        let task = state.tasks.values().next().unwrap().clone();
        let mut rules = TaskRules::open(&task).unwrap();
        rules.sync(&state, &task).unwrap();
        for (vip, backends) in [
            (2, Some(3)),
            (2, Some(0)),
            (2, Some(9)),
            (3, Some(1)),
            (2, None),
        ] {
            let backends = backends.map(|count| {
                (0..count)
                    .map(|host| [10, 0, 1, 10 + host].into())
                    .collect()
            });
            state
                .vips
                .get_mut(&task.interfaces[0].network)
                .unwrap()
                .set([10, 0, 1, vip].into(), backends);
            let desired: Vec<_> = state.vips_of(&task).cloned().collect();
            assert!(rules.update(&desired).is_some_and(|steps| steps > 0));
            assert_eq!(
                rules.nft.reconcile(&ruleset(&state, &task)).unwrap().ops,
                [""; 0],
                "{vip}"
            );
            rules.sync(&state, &task).unwrap();
        }

        Nft::open_in(&netns).unwrap().clear().unwrap();
        rules.check();
        assert!(
            rules.sync(&state, &task).unwrap() > 0,
            "deleted rules are repaired"
        );
    }
}
