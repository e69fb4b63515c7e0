//! Two programs that embed `swarm-node` with its default settings, with a workload on each.

use std::net::Ipv4Addr;

use serde_json::json;
use swarm_node::{AttachOptions, Role};
use test_cluster::Isolation;

use super::fast_path::{MIN_PACKETS, wait_until_used};
use super::services::{CLIENT, SERVER};
use crate::error::BenchError;
use crate::managers::host::ManagerHost;
use crate::store::{Order, ask, start_program};
use crate::testbed::{Testbed, TestbedConfig, Underlay, block_on, create_netns, netns_path};

/// Builds the testbed.
pub(super) fn build(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    block_on(start_cluster(config))
}

async fn start_cluster(config: &TestbedConfig) -> Result<Testbed, BenchError> {
    let [first, second] = config.create_nodes()?;
    let mut manager = ManagerHost::from(config.boot(&first, CLIENT, Isolation::Network)?);
    let mut worker = ManagerHost::from(config.boot(&second, SERVER, Isolation::Network)?);
    start_program(&mut manager)?;
    start_program(&mut worker)?;

    ask::<()>(&manager, Order::Init).await?;
    let ticket = ask(&manager, Order::Ticket(Role::Worker)).await?;
    ask::<()>(&worker, Order::Join(ticket)).await?;

    let attach = |name, path| Order::Attach(Box::new(AttachOptions::namespace(name, path, "app")));
    let [client, server] = [create_netns()?, create_netns()?];
    ask::<Ipv4Addr>(&manager, attach(CLIENT, netns_path(&client))).await?;
    let server_addr = ask(&worker, attach(SERVER, netns_path(&server))).await?;
    let mut testbed = Testbed::new(client, server, server_addr);

    // A plain veth pair offloads tunnels, so by default a node does not use the fast path there.
    if config.underlay == Underlay::Segmenting {
        let order = json!(Order::CheckFastPath(MIN_PACKETS));
        for host in [&manager, &worker] {
            let check = async || {
                let answer = host.client().post("/order", &order).await;
                answer.map(drop).map_err(|error| error.to_string())
            };
            wait_until_used(&testbed, check).await?;
        }
    }

    testbed.daemons = vec![manager.node, worker.node];
    Ok(testbed)
}
