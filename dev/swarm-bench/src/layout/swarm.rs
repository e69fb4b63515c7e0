//! A swarm of two of our daemons, with a task on each.

use std::ffi::OsStr;
use std::sync::Arc;

use overlay_linux::netns::NetNs;
use serde_json::{Value, json};
use swarm_client::system_error::Context as _;
use test_cluster::Isolation;

use super::fast_path;
use super::services::{CLIENT, SERVER, Task, create_network, run_task, virtual_ip};
use crate::error::BenchError;
use crate::managers::host::{ManagerHost, wait_for_answer};
use crate::process::own_program;
use crate::testbed::{
    Node, OUTSIDE_ADDR, PORT, PUBLIC_ADDR, Testbed, TestbedConfig, Underlay, block_on,
};

/// The way from the client to the server.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Route {
    Address,
    Vip,
    /// From an outside host to a published port of the node without the server's task.
    Mesh,
    /// By address, on an encrypted network.
    Encrypted,
    /// From a task to an outside host.
    Outside,
    /// Between the nodes themselves: traffic that has nothing to do with the swarm.
    Uplink,
}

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
        let container = json!({"Image": "hello"});
        create_network(&api, route.network_options()).await?;
        let client = run_task(&api, CLIENT, &container, &json!({})).await?;
        let server = run_task(&api, SERVER, &container, &route.server_endpoint()).await?;

        let mut testbed = Testbed::new(netns(&client)?, netns(&server)?, server.addr);
        match route {
            Route::Address | Route::Uplink => {}
            Route::Vip => testbed.server_addr = virtual_ip(&api).await?,
            Route::Mesh => {
                testbed.client = config.create_outside_host(&first)?;
                testbed.server_addr = PUBLIC_ADDR;
            }
            Route::Outside => {
                testbed.server = config.create_outside_host(&first)?;
                testbed.server_addr = OUTSIDE_ADDR;
            }
            Route::Encrypted => {
                for node in [&manager, &worker] {
                    testbed
                        .forwarders
                        .push(node.daemon_pid().context("find a daemon")?);
                }
            }
        }

        // A plain veth pair offloads tunnels, so by default a daemon does not use the fast path there.
        if config.underlay == Underlay::Segmenting
            && !matches!(route, Route::Encrypted | Route::Outside)
            && self.has_fast_path(&manager).await?
        {
            fast_path::wait_until_used(&api, &testbed).await?;
            fast_path::wait_until_used(&worker.client(), &testbed).await?;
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

impl Route {
    fn network_options(self) -> Value {
        if self == Self::Encrypted {
            json!({"encrypted": ""})
        } else {
            json!({})
        }
    }

    fn server_endpoint(self) -> Value {
        if self != Self::Mesh {
            return json!({});
        }

        let ports = ["tcp", "udp"].map(
            |protocol| json!({"Protocol": protocol, "TargetPort": PORT, "PublishedPort": PORT}),
        );
        json!({"Ports": ports})
    }
}

fn netns(task: &Task) -> Result<Arc<NetNs>, BenchError> {
    let netns = NetNs::open(task.netns_path());
    Ok(Arc::new(netns.context("open the namespace of a task")?))
}
