//! The `/etc/hosts` and `/etc/resolv.conf` of a workload, for programs and probes that enter its
//! namespace.

use overlay_dataplane::dns;
use overlay_linux::{hosts_file, resolv_conf};
use swarm_diagnosis::trace::runner::NameFiles;
use swarm_state::TaskId;

use super::{cluster::ClusterWatch, network::NodeNetwork, tasks};

/// Returns the files for a task or an attachment. Does blocking I/O.
pub(super) fn name_files(cluster: &ClusterWatch, network: &NodeNetwork, id: TaskId) -> NameFiles {
    if let Some(mut files) = tasks::name_files(cluster, network, id) {
        files.hosts.insert_str(0, hosts_file::STANDARD_LINES);
        return files;
    }

    let settings = network.data_plane.settings(id.as_str());
    let server = settings.map_or(dns::SERVER_ADDR.into(), |settings| settings.dns_server);
    NameFiles {
        resolv_conf: resolv_conf::for_workload(&[server], &[], &[]),
        hosts: hosts_file::STANDARD_LINES.to_owned(),
    }
}
