//! The layouts: the data planes under test, and those that they are compared with.

mod docker;
mod ours;
mod raw;
mod third_party;

use overlay_dataplane::Algorithm;
use swarm_client::system_error::Context as _;

use self::ours::Setup;
use crate::error::BenchError;
use crate::process::{BRIDGE, FASTD, IP, NEBULA, NEBULA_CERT, Program, TINCD, WG, WIREGUARD_GO};
use crate::testbed::{Testbed, TestbedConfig, Underlay};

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
    required_programs: &'static [Program],
    build: fn(&TestbedConfig) -> Result<Testbed, BenchError>,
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
            "no overlay: a veth pair between the containers",
            raw::build,
            &[],
        ),
        Self::new(
            "docker",
            "Docker's layout: VXLAN, bridge, veth",
            docker::build,
            &[],
        )
        .requires(&[IP, BRIDGE]),
        Self::new(
            "kernel_plane",
            "kernel data plane: VXLAN, veth, source guard",
            |config| Setup::KERNEL.build(config),
            VS_UNCOUNTED,
        ),
        Self::new(
            "kernel_plane_uncounted",
            "without the rules for policies and the map",
            ours::without_access_table,
            VS_DOCKER,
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
            "user_plane",
            "user-space data plane on a veth pair",
            |config| Setup::USER_SPACE.build(config),
            VS_ALL,
        ),
        Self::new(
            "user_plane_fdb_10000",
            "10 000 more entries",
            |config| {
                Setup::USER_SPACE
                    .with_unused_endpoints(10_000)
                    .build(config)
            },
            VS_USER,
        )
        .optional(),
        Self::new(
            "user_plane_networks_256",
            "255 more networks",
            |config| Setup::USER_SPACE.with_unused_networks(255).build(config),
            VS_USER,
        )
        .optional(),
        Self::new(
            "user_plane_sealed",
            "the same, AES-128-GCM",
            |config| Setup::encrypted(Algorithm::Aes128Gcm).build(config),
            VS_ENCRYPTED,
        ),
        Self::new(
            "user_plane_sealed_256",
            "the same, AES-256-GCM",
            |config| Setup::encrypted(Algorithm::Aes256Gcm).build(config),
            VS_ENCRYPTED,
        )
        .optional(),
        Self::new(
            "user_plane_sealed_chacha",
            "ChaCha20-Poly1305",
            |config| Setup::encrypted(Algorithm::ChaCha20Poly1305).build(config),
            VS_ENCRYPTED,
        )
        .optional(),
        Self::new(
            "nebula",
            "nebula (encrypts, TUN)",
            third_party::nebula,
            VS_DOCKER,
        )
        .requires(&[NEBULA, NEBULA_CERT]),
        Self::new(
            "fastd",
            "fastd, null cipher, TAP",
            third_party::fastd,
            VS_DOCKER,
        )
        .requires(&[FASTD]),
        Self::new(
            "wireguard_go",
            "wireguard-go (encrypts, TUN)",
            third_party::wireguard_go,
            VS_DOCKER,
        )
        .requires(&[WIREGUARD_GO, WG]),
        Self::new(
            "tinc",
            "tinc 1.0 (encrypts, TAP)",
            third_party::tinc,
            VS_DOCKER,
        )
        .requires(&[TINCD]),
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

    const fn requires(self, required_programs: &'static [Program]) -> Self {
        Self {
            required_programs,
            ..self
        }
    }

    /// Returns the command that installs missing programs; `None` if all are installed.
    pub(crate) fn install_command(&self) -> Option<String> {
        third_party::install_command(self.required_programs)
    }

    /// Builds the testbed, with files below `dir`.
    ///
    /// # Errors
    ///
    /// A program is not installed, or the kernel refused.
    pub(crate) fn build(
        &self,
        dir: &std::path::Path,
        underlay: Underlay,
    ) -> Result<Testbed, BenchError> {
        if let Some(remedy) = self.install_command() {
            return Err(BenchError::Absent {
                name: self.name.to_owned(),
                remedy,
            });
        }
        let config = TestbedConfig {
            dir: dir.join(self.name),
            underlay,
        };
        std::fs::create_dir_all(&config.dir).context("create a directory")?;
        (self.build)(&config)
    }
}

const fn baseline(layout: &'static str, label: &'static str) -> Baseline {
    Baseline { layout, label }
}

const VS_DOCKER: &[Baseline] = &[baseline("docker", "vs_docker")];
const VS_KERNEL: &[Baseline] = &[
    baseline("docker", "vs_docker"),
    baseline("kernel_plane", "vs_kernel_plane"),
];
const VS_UNCOUNTED: &[Baseline] = &[
    baseline("docker", "vs_docker"),
    baseline("kernel_plane_uncounted", "vs_uncounted"),
];
const VS_ONE_CLIENT: &[Baseline] = &[baseline("kernel_plane_policy", "vs_one_client")];
const VS_USER: &[Baseline] = &[
    baseline("docker", "vs_docker"),
    baseline("user_plane", "vs_user_plane"),
];
const VS_ALL: &[Baseline] = &[
    baseline("docker", "vs_docker"),
    baseline("nebula", "vs_nebula"),
    baseline("fastd", "vs_fastd"),
    baseline("wireguard_go", "vs_wireguard_go"),
    baseline("tinc", "vs_tinc"),
];
const VS_ENCRYPTED: &[Baseline] = &[
    baseline("docker", "vs_docker"),
    baseline("user_plane", "vs_user_plane"),
    baseline("nebula", "vs_nebula"),
    baseline("wireguard_go", "vs_wireguard_go"),
];
