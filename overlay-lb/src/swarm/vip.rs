use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::net::IpAddr;

use super::{Endpoint, View};

/// The virtual IPs of one network, as the namespace of a client's task needs them.
///
/// `overlay_linux::nft::Ruleset::virtual_ips` makes nf_tables rules of [`VirtualIpTable::vips`].
///
/// ```
/// use core::net::IpAddr;
/// use overlay_lb::swarm::{Endpoint, Phase, View};
///
/// let (vip, task): (IpAddr, IpAddr) = ([10, 0, 1, 2].into(), [10, 0, 1, 3].into());
/// let mut web = Endpoint::new("t1", "node-1", Phase::Ready);
/// web.service_id = "web".into();
/// web.vips = vec![vip];
/// web.addresses = vec![task];
/// assert_eq!(View::new([web]).virtual_ip_table().vips[&vip], [task]);
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct VirtualIpTable {
    /// Addresses of ready tasks for each virtual IP, of the same IP version, sorted. Without
    /// addresses, connections are refused.
    pub vips: BTreeMap<IpAddr, Vec<IpAddr>>,
}

impl View {
    /// The ready tasks behind each virtual IP.
    ///
    /// If several services claim a virtual IP, one of them has it.
    #[must_use]
    pub fn virtual_ip_table(&self) -> VirtualIpTable {
        let vips = self
            .vips()
            .map(|(vip, tasks)| (vip, ready_addresses(vip, tasks)))
            .collect();
        VirtualIpTable { vips }
    }

    /// One virtual IP of [`virtual_ip_table`](Self::virtual_ip_table), at a cost that does not
    /// depend on the others; `None` if no task has it.
    #[must_use]
    pub fn virtual_ip(&self, vip: IpAddr) -> Option<Vec<IpAddr>> {
        let tasks = self.with_vip(vip);
        if tasks.is_empty() {
            return None;
        }

        Some(ready_addresses(vip, tasks))
    }
}

impl VirtualIpTable {
    /// Takes one virtual IP from the view again, at a cost that does not depend on the others. Call
    /// it for those of a changed endpoint.
    pub fn update(&mut self, view: &View, vip: IpAddr) {
        match view.virtual_ip(vip) {
            Some(addresses) => self.vips.insert(vip, addresses),
            None => self.vips.remove(&vip),
        };
    }
}

fn ready_addresses(vip: IpAddr, tasks: Vec<&Endpoint>) -> Vec<IpAddr> {
    let addrs: BTreeSet<IpAddr> = tasks
        .into_iter()
        .filter(|task| task.takes_new_flows())
        .flat_map(|task| task.addresses.iter().copied())
        .filter(|addr| addr.is_ipv4() == vip.is_ipv4())
        .collect();
    addrs.into_iter().collect()
}
