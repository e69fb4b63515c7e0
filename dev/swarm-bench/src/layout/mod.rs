//! The layouts: the data planes under test, and those that they are compared with.

mod bare_vxlan;
mod docker;
mod embedded;
mod fast_path;
mod library;
mod raw;
mod services;
mod swarm;
mod third_party;

use std::path::Path;

use swarm_client::system_error::Context as _;

pub(crate) use self::docker::Balancer;
use self::library::Setup;
use self::services::Route;
use self::swarm::Daemon;
use crate::containers::machine::find_runtimes;
use crate::error::BenchError;
use crate::process::{BRIDGE, IP, Program, WG, WIREGUARD_GO};
use crate::testbed::{Testbed, TestbedConfig};

/// A data plane that connects two containers, and how it is compared with others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Layout {
    /// First part of the names of its rows.
    pub(crate) name: &'static str,
    pub(crate) description: &'static str,
    /// Layouts by whose results its own are divided.
    pub(crate) baselines: &'static [Baseline],
    /// Whether it is measured only with `--all` or `--only`.
    pub(crate) is_optional: bool,
    pub(crate) software: Software,
    required_programs: &'static [Program],
    build: fn(&TestbedConfig) -> Result<Testbed, BenchError>,
}

/// The daemon on a layout's nodes, which decides the options that apply to it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Software {
    /// The nodes run no daemon.
    Standalone,
    Docker,
    TestedDaemon,
    OtherDaemon,
}

/// A layout to compare with.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Baseline {
    pub(crate) layout: &'static str,
    /// Last part of the names of rows with the ratio.
    pub(crate) label: &'static str,
}

impl Layout {
    /// All layouts, in the order in which they are measured.
    pub(crate) const ALL: &[Self] = &[
        Self::new(
            "raw",
            "no overlay: from node to node, without rules",
            raw::build,
            &[],
        ),
        Self::new(
            "bare_vxlan",
            "VXLAN, bridge and veth, without rules or conntrack",
            bare_vxlan::build,
            &[],
        )
        .requires(&[IP, BRIDGE]),
        Self::new(
            "docker",
            "a real Docker swarm, to a task's address",
            |config| docker::build(config, Route::Address),
            VS_BARE,
        )
        .runs(Software::Docker),
        Self::new(
            "docker_vip",
            "to a virtual IP; with DNAT unless IPVS is loaded",
            |config| docker::build(config, Route::Vip),
            VS_BARE,
        )
        .runs(Software::Docker),
        Self::new(
            "docker_mesh",
            "from an outside host through its routing mesh; likewise",
            |config| docker::build(config, Route::Mesh),
            &[],
        )
        .runs(Software::Docker),
        Self::new(
            "docker_local",
            "to a task's address on the same node",
            |config| docker::build(config, Route::Local),
            &[],
        )
        .runs(Software::Docker),
        Self::new(
            "embedded",
            "swarm-node with default settings, to a workload's address",
            embedded::build,
            &[
                baseline("docker", "vs_docker"),
                baseline("swarm", "vs_daemon"),
            ],
        ),
        Self::new(
            "swarm",
            "our daemons with default settings, to a task's address",
            |config| Daemon::Tested.build(config, Route::Address),
            &[
                baseline("docker", "vs_docker"),
                baseline("bare_vxlan", "vs_bare_vxlan"),
                baseline("other", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Address),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_rules",
            "to a task's address, without the fast path",
            |config| Daemon::RulesOnly.build(config, Route::Address),
            &[
                baseline("docker", "vs_docker"),
                baseline("other", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "swarm_vip",
            "to a virtual IP",
            |config| Daemon::Tested.build(config, Route::Vip),
            &[
                baseline("docker_vip", "vs_docker"),
                baseline("other_vip", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other_vip",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Vip),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_vip_rules",
            "to a virtual IP, without the fast path",
            |config| Daemon::RulesOnly.build(config, Route::Vip),
            &[baseline("docker_vip", "vs_docker")],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "swarm_outside",
            "from a task to an outside host",
            |config| Daemon::Tested.build(config, Route::Outside),
            &[baseline("other_outside", "vs_other")],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other_outside",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Outside),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_mesh",
            "from an outside host through the routing mesh",
            |config| Daemon::Tested.build(config, Route::Mesh),
            &[
                baseline("docker_mesh", "vs_docker"),
                baseline("other_mesh", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other_mesh",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Mesh),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_encrypted",
            "to a task's address on an encrypted network",
            |config| Daemon::Tested.build(config, Route::Encrypted),
            &[
                baseline("docker", "vs_plain_docker"),
                baseline("wireguard_go", "vs_wireguard_go"),
                baseline("other_encrypted", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other_encrypted",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Encrypted),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_local",
            "to a task's address on the same node",
            |config| Daemon::Tested.build(config, Route::Local),
            &[baseline("docker_local", "vs_docker")],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "swarm_local_encrypted",
            "the same on an encrypted network",
            |config| Daemon::Tested.build(config, Route::LocalEncrypted),
            &[baseline("docker_local", "vs_docker")],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "swarm_uplink",
            "other traffic between the nodes",
            |config| Daemon::Tested.build(config, Route::Uplink),
            &[
                baseline("raw", "vs_raw"),
                baseline("swarm_uplink_rules", "vs_rules"),
                baseline("other_uplink", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "other_uplink",
            "the same with the build of --other",
            |config| Daemon::Other.build(config, Route::Uplink),
            &[],
        )
        .runs(Software::OtherDaemon),
        Self::new(
            "swarm_uplink_rules",
            "other traffic, with the fast path off",
            |config| Daemon::RulesOnly.build(config, Route::Uplink),
            &[
                baseline("raw", "vs_raw"),
                baseline("other_uplink", "vs_other"),
            ],
        )
        .runs(Software::TestedDaemon),
        Self::new(
            "kernel_plane",
            "the kernel data plane as a library, without the fast path",
            |config| Setup::KERNEL.build(config),
            VS_UNCOUNTED,
        ),
        Self::new(
            "kernel_plane_uncounted",
            "without the rules for policies and the map",
            library::without_access_table,
            VS_BARE,
        )
        .optional(),
        Self::new(
            "kernel_plane_fdb_10000",
            "10 000 more entries",
            |config| Setup::KERNEL.with_unused_endpoints(10_000).build(config),
            VS_KERNEL,
        )
        .optional(),
        Self::new(
            "kernel_plane_networks_256",
            "255 more networks",
            |config| Setup::KERNEL.with_unused_networks(255).build(config),
            VS_KERNEL,
        )
        .optional(),
        Self::new(
            "kernel_plane_policy",
            "the server allows one service on one port",
            |config| Setup::KERNEL.with_allowed_clients(1).build(config),
            VS_KERNEL,
        )
        .optional(),
        Self::new(
            "kernel_plane_policy_1000",
            "it allows 1 000 services",
            |config| Setup::KERNEL.with_allowed_clients(1000).build(config),
            VS_ONE_CLIENT,
        )
        .optional(),
        Self::new(
            "wireguard_go",
            "wireguard-go (encrypts, TUN)",
            third_party::wireguard_go,
            VS_BARE,
        )
        .requires(&[WIREGUARD_GO, WG]),
    ];

    const fn new(
        name: &'static str,
        description: &'static str,
        build: fn(&TestbedConfig) -> Result<Testbed, BenchError>,
        baselines: &'static [Baseline],
    ) -> Self {
        Self {
            name,
            description,
            baselines,
            is_optional: false,
            software: Software::Standalone,
            required_programs: &[],
            build,
        }
    }

    const fn optional(self) -> Self {
        Self {
            is_optional: true,
            ..self
        }
    }

    const fn runs(self, software: Software) -> Self {
        Self { software, ..self }
    }

    const fn requires(self, required_programs: &'static [Program]) -> Self {
        Self {
            required_programs,
            ..self
        }
    }

    /// Whether its results are divided by those of `other`.
    pub(crate) fn is_compared_with(&self, other: &Self) -> bool {
        self.baselines
            .iter()
            .any(|baseline| baseline.layout == other.name)
    }

    /// Returns the command that installs missing programs; `None` if all are installed.
    pub(crate) fn install_command(&self, runtimes: Option<&Path>) -> Option<String> {
        if self.software == Software::Docker
            && let Err(BenchError::Absent { remedy, .. }) = find_runtimes(runtimes)
        {
            return Some(remedy);
        }
        third_party::install_command(self.required_programs)
    }

    /// Builds the testbed.
    ///
    /// # Errors
    ///
    /// A program is not installed, or the kernel refused.
    pub(crate) fn build(&self, config: &TestbedConfig) -> Result<Testbed, BenchError> {
        if let Some(remedy) = self.install_command(config.runtimes.as_deref()) {
            return Err(BenchError::Absent {
                name: self.name.to_owned(),
                remedy,
            });
        }
        std::fs::create_dir_all(&config.dir).context("create a directory")?;
        (self.build)(config)
    }
}

const fn baseline(layout: &'static str, label: &'static str) -> Baseline {
    Baseline { layout, label }
}

const VS_BARE: &[Baseline] = &[baseline("bare_vxlan", "vs_bare_vxlan")];
const VS_KERNEL: &[Baseline] = &[
    baseline("bare_vxlan", "vs_bare_vxlan"),
    baseline("kernel_plane", "vs_kernel_plane"),
];
const VS_UNCOUNTED: &[Baseline] = &[
    baseline("bare_vxlan", "vs_bare_vxlan"),
    baseline("kernel_plane_uncounted", "vs_uncounted"),
];
const VS_ONE_CLIENT: &[Baseline] = &[baseline("kernel_plane_policy", "vs_one_client")];
