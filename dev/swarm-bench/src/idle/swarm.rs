//! A swarm of three machines, ours or Docker's. Both get the same requests.

use std::path::Path;
use std::time::Duration;

use overlay_lab::Lab;
use serde_json::{Value, json};
use swarm_client::api::Client;
use swarm_client::clock;
use swarm_demo::{DemoError, wait_until};
use tokio::time::sleep;

use crate::containers::machine::Machine;
use crate::error::BenchError;
use crate::json::{items, number, text};
use crate::managers::elections::{first_write, wait_for_leader};
use crate::managers::host::{START_TIMEOUT, api_error, init_swarm, join_swarm};

/// Whose swarm it is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Ours,
    Docker,
}

pub(super) struct Swarm {
    side: Side,
    leader: Machine,
    /// Takes whatever would disturb the measurements: strace and the crash loop.
    pub(super) other: Machine,
    pub(super) measured: Machine,
    api: Client,
}

impl Side {
    async fn boot(
        self,
        lab: &mut Lab,
        dir: &Path,
        number: u8,
        runtimes: &Path,
    ) -> Result<(Machine, Client), BenchError> {
        let number = self as u8 * 3 + number;
        let images = ["busybox.tar"];
        let machine = Machine::start(lab, dir, number, runtimes, "docker-stable", &images).await?;
        let api = match self {
            Self::Ours => machine.start_daemon().await?,
            Self::Docker => machine.engine.clone(),
        };
        Ok((machine, api))
    }
}

impl Swarm {
    /// Starts a manager and two workers, with an overlay network.
    pub(super) async fn start(
        side: Side,
        lab: &mut Lab,
        dir: &Path,
        runtimes: &Path,
    ) -> Result<Self, BenchError> {
        let (leader, api) = side.boot(lab, dir, 1, runtimes).await?;
        let (other, other_api) = side.boot(lab, dir, 2, runtimes).await?;
        let (measured, measured_api) = side.boot(lab, dir, 3, runtimes).await?;

        init_swarm(&api, false).await?;
        for worker in [other_api, measured_api] {
            join_swarm(&worker, &api, leader.node.host.addr(), "Worker").await?;
        }

        let network = json!({"Name": NETWORK, "Driver": "overlay"});
        let created = api.post("/networks/create", &network).await;
        created.map_err(api_error("network create"))?;
        Ok(Self {
            side,
            leader,
            other,
            measured,
            api,
        })
    }

    /// Runs this many sleeping containers on each node.
    pub(super) async fn run_containers(&self, each: usize) -> Result<(), BenchError> {
        let placement = json!({"MaxReplicas": each});
        self.create_service("idle", each * 3, "exec sleep 1000000", placement)
            .await?;
        self.wait_for("/tasks", "/Status/State", "running", each * 3)
            .await
    }

    /// Makes followers of both workers.
    pub(super) async fn promote_workers(&self) -> Result<(), BenchError> {
        for (machine, managers) in [(&self.other, 2), (&self.measured, 3)] {
            let node = self.inspect(machine).await?;
            let version = number(&node, "/Version/Index");
            let path = format!("/nodes/{}/update?version={version}", text(&node, "/ID"));
            let spec = json!({"Role": "manager", "Availability": "active"});
            let updated = self.api.post(&path, &spec).await;
            updated.map_err(api_error("node promote"))?;

            self.wait_for(
                "/nodes",
                "/ManagerStatus/Reachability",
                "reachable",
                managers,
            )
            .await?;
        }
        Ok(())
    }

    /// Starts a task that fails about every 6 s, and waits for its first failure.
    pub(super) async fn start_crash_loop(&self) -> Result<(), BenchError> {
        let placement =
            json!({"Constraints": [format!("node.hostname=={}", self.other.node.name)]});
        self.create_service("crashing", 1, "sleep 0.5; exit 1", placement)
            .await?;
        self.wait_for("/tasks", "/Status/State", "failed", 1).await
    }

    /// Fails after a change of leader, because the measured node may not have been a follower then.
    pub(super) async fn check_leader(&self) -> Result<(), BenchError> {
        let node = self.inspect(&self.leader).await?;
        if node.pointer("/ManagerStatus/Leader") != Some(&Value::Bool(true)) {
            let message = "it is no longer the leader; repeat the benchmark on a quiet computer";
            return Err(BenchError::program(&self.leader.node.name, message));
        }
        Ok(())
    }

    /// Unplugs the leader, which to the others is a power cut. Returns the seconds until one of them accepts a write.
    pub(super) async fn fail_over(&self, lab: &mut Lab, round: u32) -> Result<f64, BenchError> {
        let leader = wait_for_leader(&self.api).await?;
        let follower = if leader == self.measured.node.name {
            &self.other
        } else {
            &self.measured
        };
        let socket = match self.side {
            Side::Ours => follower.node.socket(),
            Side::Docker => follower.engine_socket(),
        };

        let start = clock::now();
        lab.disconnect(&leader).map_err(DemoError::from)?;
        first_write(&socket, round).await?;
        let seconds = start.elapsed().as_secs_f64();

        sleep(REBOOT_TIME).await;
        lab.reconnect(&leader).map_err(DemoError::from)?;
        sleep(REBOOT_TIME).await;
        Ok(seconds)
    }

    async fn inspect(&self, machine: &Machine) -> Result<Value, BenchError> {
        let path = format!("/nodes/{}", machine.node.name);
        self.api.get(&path).await.map_err(api_error("node inspect"))
    }

    /// The service has no VIP, for which Docker would need IPVS.
    async fn create_service(
        &self,
        name: &str,
        replicas: usize,
        script: &str,
        placement: Value,
    ) -> Result<(), BenchError> {
        let spec = json!({
            "Name": name,
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "busybox:test", "Args": ["sh", "-c", script]},
                "Networks": [{"Target": NETWORK}],
                "Placement": placement,
            },
            "EndpointSpec": {"Mode": "dnsrr"},
        });
        let created = self.api.post("/services/create", &spec).await;
        created.map(drop).map_err(api_error("service create"))
    }

    /// Waits until `count` objects of a list have this value in a field.
    async fn wait_for(
        &self,
        path: &str,
        field: &str,
        value: &str,
        count: usize,
    ) -> Result<(), BenchError> {
        wait_until("the swarm is ready", START_TIMEOUT, async || {
            sleep(POLL_INTERVAL).await;
            let list = self
                .api
                .get(path)
                .await
                .map_err(|error| error.to_string())?;
            let found = items(&list, "")
                .iter()
                .filter(|object| text(object, field) == value)
                .count();
            if found < count {
                return Err(format!("{found} of {count} are {value}: {list}"));
            }
            Ok(())
        })
        .await?;
        Ok(())
    }
}

const NETWORK: &str = "bench";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A leader that returned sooner would be taken for a slow one, and be given more time in the next round.
const REBOOT_TIME: Duration = Duration::from_secs(3);
