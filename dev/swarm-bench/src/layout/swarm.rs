//! A swarm of two of our daemons, which run a client and a server.

use std::ffi::OsStr;
use std::sync::Arc;

use overlay_linux::netns::NetNs;
use serde_json::json;
use swarm_client::api::Client;
use swarm_client::system_error::Context as _;
use test_cluster::Isolation;

use super::fast_path::{self, Evidence};
use super::services::{CLIENT, Network, Route, SERVER, Task};
use crate::error::BenchError;
use crate::managers::host::{ManagerHost, wait_for_answer};
use crate::measure::wait_until_connected;
use crate::process::own_program;
use crate::testbed::{Node, OUTSIDE_ADDR, PUBLIC_ADDR, Testbed, TestbedConfig, Underlay, block_on};

/// The daemon that both nodes run.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Daemon {
    /// The built-in one, or that of `--swarm-bin`, with its default settings.
    Tested,
    /// The same with `--fast-path off`.
    RulesOnly,
    /// That of `--other`, with its default settings.
    Other,
}

impl Daemon {
    /// Builds the testbed.
    pub(super) fn build(self, config: &TestbedConfig, route: Route) -> Result<Testbed, BenchError> {
        block_on(self.start_swarm(config, route))
    }

    async fn start_swarm(
        self,
        config: &TestbedConfig,
        route: Route,
    ) -> Result<Testbed, BenchError> {
        let [first, second] = config.create_nodes()?;
        let manager = self.start(config, &first, CLIENT).await?;
        let worker = self.start(config, &second, SERVER).await?;
        manager.init_swarm().await?;
        worker.join_swarm_as(&manager, "Worker").await?;

        let api = manager.client();
        let mut testbed = deploy(&api, Network::MAIN, route).await?;
        match route {
            Route::Address | Route::Local | Route::LocalEncrypted | Route::Uplink => {}
            Route::Vip => testbed.server_addr = Network::MAIN.virtual_ip(&api).await?,
            Route::Mesh => {
                testbed.client = config.create_outside_host(&first)?;
                testbed.server_addr = PUBLIC_ADDR;
            }
            Route::Outside => {
                testbed.server = config.create_outside_host(&first)?;
                testbed.server_addr = OUTSIDE_ADDR;
            }
            Route::Encrypted => {
                let neighbour = deploy(&api, Network::NEIGHBOUR, route).await?;
                wait_until_connected(&neighbour)?;
                testbed.neighbour = Some(Box::new(neighbour));
            }
        }

        let nodes: &[_] = if route.is_local() {
            &[&manager]
        } else {
            &[&manager, &worker]
        };
        for node in nodes {
            if route.is_encrypted() {
                let daemon = node.daemon_pid().context("find a daemon")?;
                testbed.forwarders.push(daemon);
            }

            // A plain veth pair offloads tunnels, so by default a daemon does not use the fast path there.
            if config.underlay == Underlay::Segmenting
                && let Some(evidence) = Evidence::for_route(route)
                && self.has_fast_path(node).await?
            {
                let check = async || evidence.check(&node.client()).await;
                fast_path::wait_until_used(&testbed, check).await?;
            }
        }

        // The tasks' traffic has shown that the programs are attached to the uplinks.
        if route == Route::Uplink {
            testbed = Testbed::new(first.netns, second.netns, second.addr);
        }
        testbed.daemons = vec![manager.node, worker.node];
        Ok(testbed)
    }

    async fn has_fast_path(self, node: &ManagerHost) -> Result<bool, BenchError> {
        match self {
            Self::RulesOnly => Ok(false),
            Self::Tested => Ok(true),
            Self::Other => fast_path::is_on(&node.client()).await,
        }
    }

    async fn start(
        self,
        config: &TestbedConfig,
        node: &Node,
        name: &str,
    ) -> Result<ManagerHost, BenchError> {
        let own = own_program();
        let program: &OsStr = match self {
            Self::Tested | Self::RulesOnly => own.get_program(),
            Self::Other => config
                .other
                .as_ref()
                .ok_or(BenchError::NoOtherBuild)?
                .as_ref(),
        };

        let mut host = ManagerHost::from(config.boot(node, name, Isolation::Network)?);
        let mut command = host.daemon_command(program, "data");
        if self == Self::RulesOnly {
            command.args(["--fast-path", "off"]);
        }
        host.spawn_daemon(command).context("start a daemon")?;
        wait_for_answer(&host, &host.client()).await?;
        Ok(host)
    }
}

async fn deploy(api: &Client, network: Network, route: Route) -> Result<Testbed, BenchError> {
    let container = json!({"Image": "hello"});
    let [client, server] = network.deploy(api, route, &container, "vip").await?;
    Ok(Testbed::new(netns(&client)?, netns(&server)?, server.addr))
}

fn netns(task: &Task) -> Result<Arc<NetNs>, BenchError> {
    let netns = NetNs::open(task.netns_path());
    Ok(Arc::new(netns.context("open the namespace of a task")?))
}
