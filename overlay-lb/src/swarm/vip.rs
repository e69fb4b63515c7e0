use alloc::vec::Vec;
use core::net::IpAddr;

use super::{ServicePolicy, View, endpoint::avoid_suspects};

/// The backends of a virtual IP (VIP). They are the same on every node, unless the service prefers
/// local tasks.
///
/// ```
/// use core::net::IpAddr;
/// use overlay_lb::swarm::{Endpoint, Phase, View};
///
/// let vip = IpAddr::from([10, 0, 1, 2]);
/// let task = IpAddr::from([10, 0, 1, 3]);
///
/// let mut web = Endpoint::new("t1", "node-1", Phase::Ready);
/// web.service_id = "web".into();
/// web.vips = vec![vip];
/// web.addresses = vec![task];
/// assert_eq!(View::new([web]).virtual_ip(vip).unwrap().slots, [task]);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct VirtualIp {
    /// Whether the data plane picks slots by round robin or by hashing the client's address.
    pub policy: ServicePolicy,
    /// The sorted addresses of the ready tasks, in the VIP's IP version. If there are none,
    /// connections are refused.
    pub backends: Vec<IpAddr>,
    /// The backend of each slot.
    pub slots: Vec<IpAddr>,
}

impl View {
    /// Returns the tasks behind a VIP, or `None` if it is unknown. This is an indexed lookup and
    /// does not scan other VIPs.
    ///
    /// If several services claim the same VIP, only one of them is used.
    #[must_use]
    pub fn virtual_ip(&self, vip: IpAddr) -> Option<VirtualIp> {
        let tasks = self.with_vip(vip);
        if tasks.is_empty() && self.service_with_vip(vip).is_none() {
            return None;
        }
        let policy = tasks.first().map(|task| task.policy).unwrap_or_default();

        let mut ready = Vec::new();
        let mut preferred = Vec::new();
        for task in avoid_suspects(&tasks, |task| {
            task.takes_new_flows() || task.is_last_resort()
        }) {
            for &addr in &task.addresses {
                if addr.is_ipv4() == vip.is_ipv4() {
                    ready.push((task.id.as_str(), addr));
                    preferred.extend(self.is_preferred(task).then_some(addr));
                }
            }
        }

        let mut backends: Vec<IpAddr> = ready.iter().map(|(_, addr)| *addr).collect();
        backends.sort_unstable();
        backends.dedup();

        let slots = match policy {
            // Round robin only needs one slot per backend to balance evenly.
            ServicePolicy::PreferLocal if !preferred.is_empty() => preferred,
            ServicePolicy::PerConnection | ServicePolicy::PreferLocal => backends.clone(),
            ServicePolicy::ClientAddress => policy.slots(&ready),
        };
        Some(VirtualIp {
            policy,
            backends,
            slots,
        })
    }
}
