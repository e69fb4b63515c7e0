//! The three ways to give a job its network: an embedded node, the CNI plugins, and plain `ip`.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use overlay_lab::{Guest, GuestSettings, Host};
use overlay_linux::netns::NetNs;
use serde_json::{Value, json};
use swarm_demo::DemoError;
use swarm_node::{AccessPolicy, AttachOptions, AttachmentStatus};
use tokio::runtime::Handle;

use super::plugin::{Container, Operation, Plugin};
use crate::error::BenchError;
use crate::managers::host::{ManagerHost, api_error};
use crate::process::{IP, run_to_end};
use crate::store::Order;

/// A workload and the number of its network.
pub(super) struct Job {
    pub(super) network: u32,
    pub(super) container: Container,
    /// Takes the place of the container if the job is a VM. Its TAP device has the container's name.
    pub(super) guest: Option<Guest>,
}

/// The steps of a job. They block, and may be called for several jobs at once.
pub(super) trait Side: Sync {
    /// The CPU time that this side has used so far.
    fn cpu_time(&self) -> Duration;

    fn create_network(&self, _network: u32) -> Result<(), BenchError> {
        Ok(())
    }

    fn attach(&self, job: &Job) -> Result<(), BenchError>;

    /// Detaches the job's workload, and removes its network.
    fn clean_up(&self, job: &Job) -> Result<(), BenchError>;
}

/// Programs that embed a node. The first is the manager, and the last runs the jobs.
pub(super) struct Embedded {
    pub(super) nodes: Vec<ManagerHost>,
    pub(super) policy: AccessPolicy,
    pub(super) runtime: Handle,
}

/// The plugins `bridge` and `host-local`.
pub(super) struct Bridge {
    pub(super) host: Host,
    pub(super) program: PathBuf,
    pub(super) data_dir: PathBuf,
}

/// The fewest `ip` commands that connect a namespace.
pub(super) struct Ip(pub(super) Host);

impl Job {
    pub(super) fn netns(&self) -> &NetNs {
        match &self.guest {
            Some(guest) => guest.netns(),
            None => &self.container.netns,
        }
    }
}

impl Embedded {
    pub(super) fn job_host(&self) -> &ManagerHost {
        self.nodes.last().expect("a cluster has a node")
    }

    fn manager(&self) -> &ManagerHost {
        self.nodes.first().expect("a cluster has a node")
    }

    /// Does not retry, so that a refusal fails the benchmark.
    fn order(&self, node: &ManagerHost, order: &Order) -> Result<Value, BenchError> {
        let answer = self
            .runtime
            .block_on(node.client().post("/order", &json!(order)));
        answer.map_err(api_error("a step of a job"))
    }
}

impl Side for Embedded {
    fn cpu_time(&self) -> Duration {
        Duration::from_secs_f64(self.nodes.iter().map(ManagerHost::cpu_seconds).sum())
    }

    fn create_network(&self, network: u32) -> Result<(), BenchError> {
        self.order(self.manager(), &Order::CreateNetwork(name(network)))?;
        Ok(())
    }

    fn attach(&self, job: &Job) -> Result<(), BenchError> {
        let Container {
            name: owner, path, ..
        } = &job.container;
        let options = match job.guest {
            Some(_) => AttachOptions::tap(owner, owner, name(job.network)),
            None => AttachOptions::namespace(owner, path, name(job.network)),
        };
        let options = Box::new(options.access(self.policy.clone()));
        let status = self.order(self.job_host(), &Order::AttachJob(options))?;

        let Some(guest) = &job.guest else {
            return Ok(());
        };
        let status: AttachmentStatus = serde_json::from_value(status)
            .map_err(|error| BenchError::program("store-node", error))?;
        let settings = GuestSettings {
            mac: status.mac.octets(),
            addresses: status.addresses,
            gateways: status.gateways,
            mtu: status.mtu,
        };
        Ok(guest.configure(&settings).map_err(DemoError::from)?)
    }

    fn clean_up(&self, job: &Job) -> Result<(), BenchError> {
        let detach = Order::Detach {
            owner: job.container.name.clone(),
            network: name(job.network),
        };
        self.order(self.job_host(), &detach)?;
        self.order(self.manager(), &Order::RemoveNetwork(name(job.network)))?;
        Ok(())
    }
}

impl Bridge {
    /// The first ADD creates the bridge.
    fn plugin(&self, network: u32) -> Plugin {
        Plugin {
            host: self.host.clone(),
            program: self.program.clone(),
            config: json!({
                "cniVersion": "1.0.0", "name": name(network), "type": "bridge", "bridge": name(network), "isDefaultGateway": true,
                "ipam": {"type": "host-local", "subnet": address(network, 0), "dataDir": self.data_dir},
            }),
        }
    }
}

impl Side for Bridge {
    fn cpu_time(&self) -> Duration {
        cpu_time_of_children()
    }

    fn attach(&self, job: &Job) -> Result<(), BenchError> {
        self.plugin(job.network)
            .call(Operation::Add, &job.container)?;
        Ok(())
    }

    fn clean_up(&self, job: &Job) -> Result<(), BenchError> {
        self.plugin(job.network)
            .call(Operation::Del, &job.container)?;
        IP.run(self.host.netns(), &["link", "del", &name(job.network)])?;
        Ok(())
    }
}

impl Side for Ip {
    fn cpu_time(&self) -> Duration {
        cpu_time_of_children()
    }

    fn attach(&self, job: &Job) -> Result<(), BenchError> {
        let bridge = name(job.network);
        let [gateway, own] = [1, 2].map(|host| address(job.network, host));
        let netns = job.container.path.display();

        let outside = format!(
            "link add {bridge} up type bridge\n\
             address add {gateway} dev {bridge}\n\
             link add v{bridge} up master {bridge} type veth peer eth0 netns {netns}\n"
        );
        ip_batch(self.0.netns(), &outside)?;

        let inside = format!(
            "link set eth0 up\naddress add {own} dev eth0\nroute add default via {}\n",
            gateway.addr()
        );
        ip_batch(job.netns(), &inside)
    }

    fn clean_up(&self, job: &Job) -> Result<(), BenchError> {
        let bridge = name(job.network);
        ip_batch(
            self.0.netns(),
            &format!("link del v{bridge}\nlink del {bridge}\n"),
        )
    }
}

fn ip_batch(netns: &NetNs, commands: &str) -> Result<(), BenchError> {
    let mut command = IP.command()?;
    command.args(["-batch", "-"]);
    run_to_end(netns, command, commands).map(drop)
}

/// Counts only the processes that have ended, and so not the nodes.
fn cpu_time_of_children() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).expect("the arguments are valid");
    let micros = (usage.user_time() + usage.system_time()).num_microseconds();
    Duration::from_micros(micros.unsigned_abs())
}

fn name(network: u32) -> String {
    format!("job{network}")
}

/// An address in the network's own /22 of 10.0.0.0/8.
fn address(network: u32, host: u32) -> Ipv4Net {
    let bits = 10 << 24 | (network % (1 << 14)) << 10 | host;
    Ipv4Net::new_assert(Ipv4Addr::from_bits(bits), 22)
}
