//! What only the control plane knows about the hosts and workloads in a finding.

use crate::{HostId, NetworkId, PortKey, WorkloadId};

/// What a control plane can add to the [findings](crate::DataPlane::findings_with) of its data
/// plane. Every method has a default.
///
/// ```
/// use std::collections::BTreeMap;
///
/// use overlay_dataplane::{HostId, health::ClusterView};
///
/// struct Hostnames(BTreeMap<HostId, String>);
///
/// impl ClusterView for Hostnames {
///     fn host_name(&self, host: &HostId) -> Option<String> {
///         self.0.get(host).cloned()
///     }
/// }
/// ```
pub trait ClusterView {
    /// The name by which the operator knows a host. With `None`, findings show its id.
    fn host_name(&self, _host: &HostId) -> Option<String> {
        None
    }

    /// The name by which the operator knows a network. With `None`, findings show its id.
    fn network_name(&self, _network: &NetworkId) -> Option<String> {
        None
    }

    /// What to call a local workload, such as "task web.1". With `None`, findings show its id.
    fn workload_name(&self, _workload: &WorkloadId) -> Option<String> {
        None
    }

    /// Whether all other hosts must be able to reach one of the
    /// [control ports](crate::State::set_control_ports) on this host. If so, a firewall rule that
    /// drops this traffic is reported. By default only the port of the tunnels is checked.
    fn must_be_reachable(&self, _host: &HostId, _port: PortKey) -> bool {
        false
    }

    /// Whether a host whose tunnel has stopped answering is known to have kept running.
    ///
    /// From the outside, a data plane that has crashed or is restarting looks like a blocked port.
    /// The tunnel is reported as blocked immediately with `Some(true)`, and not at all with
    /// `Some(false)`. With `None` it is reported after 20 s, which leaves the control plane time to
    /// mark a failed host as [down](crate::Host::is_down).
    fn has_kept_running(&self, _host: &HostId) -> Option<bool> {
        None
    }
}

/// The view of a control plane that adds nothing.
pub(crate) struct DefaultView;

impl ClusterView for DefaultView {}

pub(super) fn host_name(view: &dyn ClusterView, host: &HostId) -> String {
    view.host_name(host).unwrap_or_else(|| host.to_string())
}
