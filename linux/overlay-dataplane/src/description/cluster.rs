use std::collections::{BTreeMap, BTreeSet};

use super::{
    Endpoint, Host, HostId, Network, NetworkId, PortKey, Service, ServiceId, Workload, WorkloadId,
};

/// The complete desired state as a single value, for [`DataPlane::replace`](crate::DataPlane::replace).
///
/// All fields except [`workloads`](Self::workloads) can be the same on every host, so a control
/// plane can build them once and distribute them using the `serde` feature.
///
/// ```
/// use overlay_dataplane::{Description, Endpoint, Host, Interface, Network, Vni};
///
/// let mut cluster = Description::default();
/// cluster.hosts.insert("host-1".into(), Host::new("192.0.2.1".parse()?));
/// cluster.networks.insert("app".into(), Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?));
///
/// let endpoint = Endpoint::new("host-1", Interface::new("app", "10.0.1.2".parse()?));
/// cluster.endpoints.insert("web-1".into(), vec![endpoint]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[cfg_attr(feature = "serde", serde(default))]
#[non_exhaustive]
pub struct Description {
    /// See [`State::set_vxlan_port`](crate::State::set_vxlan_port). The default is 4789, which IANA
    /// has assigned to VXLAN.
    pub vxlan_port: u16,
    /// See [`State::set_control_ports`](crate::State::set_control_ports).
    pub control_ports: BTreeSet<PortKey>,
    /// The hosts, including this one.
    pub hosts: BTreeMap<HostId, Host>,
    /// The networks.
    pub networks: BTreeMap<NetworkId, Network>,
    /// The services.
    pub services: BTreeMap<ServiceId, Service>,
    /// The workloads of all hosts, each with one endpoint per network that it is in.
    pub endpoints: BTreeMap<WorkloadId, Vec<Endpoint>>,
    /// The workloads of this host.
    ///
    /// Workloads hold open namespace handles, which mean nothing to another process, so `serde`
    /// skips this field. Fill it in before calling `replace`, or the workloads will be
    /// disconnected.
    #[cfg_attr(feature = "serde", serde(skip))]
    pub workloads: BTreeMap<WorkloadId, Workload>,
}

impl Description {
    pub(crate) const DEFAULT_VXLAN_PORT: u16 = overlay_core::VXLAN_PORT;
}

impl Default for Description {
    fn default() -> Self {
        Self {
            vxlan_port: Self::DEFAULT_VXLAN_PORT,
            control_ports: BTreeSet::new(),
            hosts: BTreeMap::new(),
            networks: BTreeMap::new(),
            services: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            workloads: BTreeMap::new(),
        }
    }
}
