use std::{net::IpAddr, sync::Arc};

use super::{Interface, NetNs, PublishOn, PublishedPort};
use crate::ServiceId;

/// A network namespace of this host, such as that of a container.
///
/// It gets the devices `eth0`, `eth1`, … for its networks, one more on the gateway bridge with the
/// default route, the VIPs of its networks, and a DNS server at
/// [`dns::SERVER_ADDR`](crate::dns::SERVER_ADDR). Other workloads find it through its
/// [`Endpoint`](super::Endpoint)s.
///
/// ```no_run
/// use overlay_dataplane::{Interface, NetNs, Workload};
///
/// let netns = NetNs::open("/run/netns/web-1")?;
/// let workload = Workload::new(netns, [Interface::new("app", "10.0.1.5".parse()?)]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Workload {
    /// The namespace. The data plane keeps it open until the workload is removed.
    pub netns: Arc<NetNs>,
    /// Its networks, in the order of its devices and of DNS lookups.
    pub interfaces: Vec<Interface>,
    /// The service that it belongs to. Its DNS queries prefer the names of that service's stack.
    pub service: Option<ServiceId>,
    /// Ports that are open on this host only, and are served by this workload.
    pub host_ports: Vec<PublishedPort>,
    /// Where `host_ports` are open. `None` means at all addresses.
    pub publish_on: Option<PublishOn>,
    /// Its DNS servers for names outside of the cluster. If the list is empty, it uses those of
    /// the [`Config`](crate::Config::dns_servers).
    pub dns_servers: Vec<IpAddr>,
}

impl Workload {
    /// A workload with these interfaces.
    #[must_use]
    pub fn new(
        netns: impl Into<Arc<NetNs>>,
        interfaces: impl IntoIterator<Item = Interface>,
    ) -> Self {
        Self {
            netns: netns.into(),
            interfaces: interfaces.into_iter().collect(),
            service: None,
            host_ports: Vec::new(),
            publish_on: None,
            dns_servers: Vec::new(),
        }
    }
}
