//! Settings that are fixed for the lifetime of a data plane.

use std::{net::IpAddr, path::PathBuf, time::Duration};

use ipnet::Ipv4Net;

use crate::{FastPath, GroPort, HostId};

/// The settings of a [`DataPlane`](crate::DataPlane).
///
/// ```
/// use overlay_dataplane::Config;
///
/// let mut config = Config::new("host-1", "192.0.2.1".parse()?, "/var/lib/mine");
/// config.gateway = Some("10.200.0.1/16".parse()?);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct Config {
    /// The id of this host.
    pub host: HostId,
    /// The source address of this host's tunnels, which must be assigned to a local interface.
    /// Behind 1:1 NAT, this is the private address and [`Host::vtep`](crate::Host::vtep) is the
    /// public one.
    pub addr: IpAddr,
    /// Where to keep state across restarts: the `session` file that prevents nonce reuse in
    /// encrypted networks, the last known path MTU, the ports of services, and the mounts that keep
    /// virtual machines connected. The directory is created if necessary. Always use the same one.
    pub state_dir: PathBuf,
    /// The address and subnet of the gateway bridge, through which workloads reach other networks.
    /// `None`, the default, selects a free subnet: see [`gateway_network`].
    ///
    /// [`gateway_network`]: crate::kernel::host::gateway_network
    pub gateway: Option<Ipv4Net>,
    /// The DNS servers for names outside of the cluster. `None`, the default, means those in the
    /// host's `/etc/resolv.conf`.
    pub dns_servers: Option<Vec<IpAddr>>,
    /// How often to check the kernel for drift. Defaults to 5 s. Slow checks stretch it up to twelvefold.
    ///
    /// Most changes made by other software are repaired sooner, because the kernel sends a
    /// notification. Without one, the host's configuration is read back only every one or two
    /// minutes, unless the [pace](crate::health::Pace) is quick and there are at most 16 namespaces and 16
    /// peers. With more namespaces, their settings that produce no notification (most sysctls,
    /// permanent neighbours and `gso_max_size`) are checked on every second to twelfth such read.
    pub check_interval: Duration,
    /// Whether to leave the kernel untouched until [`resume`](crate::DataPlane::resume) is called.
    /// Defaults to `false`.
    ///
    /// Set this if you rebuild the description in several steps after a restart, because the first
    /// update would otherwise remove whatever you have not described yet. DNS and user-space
    /// networks are paused too; see [`serve`](crate::DataPlane::serve).
    pub is_paused: bool,
    /// Whether to keep the description without ever applying it, for the tests of a control plane.
    /// Defaults to `false`.
    ///
    /// Such a data plane needs no privileges and can share its network namespace with others. It
    /// serves no DNS, probes nothing, and its reports are empty.
    #[cfg_attr(feature = "serde", serde(default))]
    pub is_dry_run: bool,
    /// How long to keep the DNS and user-space network sockets open after this data plane stops or
    /// crashes. Queries and packets queue up in them until the next data plane takes over.
    ///
    /// The sockets are held by a child process (`/bin/sh`, then `sleep`). With the default, `None`,
    /// there is no such process, so queries are refused and packets are lost during a restart.
    pub socket_hold_time: Option<Duration>,
    /// Whether the first nonce session may be based on the local clock when `state_dir` is empty.
    /// Defaults to `true`.
    ///
    /// Sessions are derived from the time, and peers only accept one that is newer than the last. A
    /// clock that was once far ahead would therefore lock this host out after a reinstall. When
    /// this is `false`, encrypted networks wait for
    /// [`set_cluster_time`](crate::DataPlane::set_cluster_time) instead.
    pub trusts_clock: bool,
    /// A second UDP port, which makes encrypted networks faster. Defaults to `None`.
    #[cfg_attr(feature = "serde", serde(default))]
    pub gro_port: Option<GroPort>,
    /// Whether to use eBPF where that is safe. Defaults to [`FastPath::Off`].
    /// [`DataPlane::fast_path`](crate::DataPlane::fast_path) returns the outcome.
    #[cfg_attr(feature = "serde", serde(default))]
    #[cfg(feature = "fast-path")]
    pub fast_path: FastPath,
    #[cfg(not(feature = "fast-path"))]
    #[cfg_attr(feature = "serde", serde(skip))]
    pub(crate) fast_path: FastPath,
}

impl Config {
    /// The default settings for a host.
    #[must_use]
    pub fn new(host: impl Into<HostId>, addr: IpAddr, state_dir: impl Into<PathBuf>) -> Self {
        Self {
            host: host.into(),
            addr,
            state_dir: state_dir.into(),
            gateway: None,
            dns_servers: None,
            check_interval: Duration::from_secs(5),
            is_paused: false,
            is_dry_run: false,
            socket_hold_time: None,
            trusts_clock: true,
            gro_port: None,
            fast_path: FastPath::default(),
        }
    }
}
