//! A tiny control plane for two hosts, which `docs/own-control-plane.md` explains. Any user can run
//! it: `cargo run -p overlay-dataplane --example own_control_plane --features serde`
#![allow(clippy::disallowed_types, clippy::indexing_slicing)]
#![allow(clippy::print_stdout)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Write, read_to_string};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::{error::Error, path::Path, sync::Arc, thread, time::Duration};

use overlay_dataplane::{
    Algorithm, Config, DataPlane, Description, Endpoint, Host, Interface, Keyring, NetNs, Network,
    Phase, Service, Vni, Workload, WorkloadId,
};
use overlay_lab::Lab;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The part of your program that runs on every host.
struct Agent {
    config: Config,
    machine: overlay_lab::Host,
    plane: DataPlane,
    namespaces: BTreeMap<WorkloadId, Arc<NetNs>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let mut lab = Lab::new()?;
    let dir = tempfile::tempdir()?;
    let mut cluster = Description::default();
    let mut agents = Vec::new();
    for (name, addr) in [("host-1", "192.0.2.1/24"), ("host-2", "192.0.2.2/24")] {
        let machine = lab.add_host(name, &[addr.parse()?])?;
        cluster.hosts.insert(name.into(), Host::new(machine.addr()));
        agents.push(Agent::start(name, machine, dir.path())?);
    }

    let old_key: [u8; 16] = rand::random();
    let app = Network::new(Vni::new(4097)?, "10.0.1.0/24".parse()?);
    let keys = Keyring::new(Algorithm::Aes128Gcm, 1, &old_key)?;
    cluster
        .networks
        .insert("app".into(), app.clone().with_keys(keys));

    // Allocation: VIPs and workloads take their addresses from one pool.
    let mut pool = app.subnets[0].hosts();
    let mut allocate = || pool.next().ok_or("the subnet is full");
    let vip = allocate()?;
    cluster
        .services
        .insert("web".into(), Service::new("web").with_vip("app", vip));
    for (id, agent) in [("client", 0), ("web-1", 0), ("web-2", 1)] {
        let agent = &mut agents[agent];
        let mut endpoint = Endpoint::new(&agent.config.host, Interface::new("app", allocate()?));
        if id != "client" {
            endpoint = endpoint.member_of("web");
        }
        cluster.endpoints.insert(id.into(), vec![endpoint]);
        agent.run_workload(id)?;
    }
    distribute(&cluster, &agents).await?;
    let client = Arc::clone(&agents[0].namespaces["client"]);
    println!("at first: {:?}", servers_of(vip, &client)?);

    // Keys: every host must have finished one step before any host starts the next.
    let new_key: [u8; 16] = rand::random();
    for keys in [
        Keyring::new(Algorithm::Aes128Gcm, 1, &old_key)?.accept(2, &new_key)?,
        Keyring::new(Algorithm::Aes128Gcm, 2, &new_key)?.accept(1, &old_key)?,
        Keyring::new(Algorithm::Aes128Gcm, 2, &new_key)?,
    ] {
        cluster
            .networks
            .insert("app".into(), app.clone().with_keys(keys));
        distribute(&cluster, &agents).await?;
    }
    println!("with a new key: {:?}", servers_of(vip, &client)?);

    // Draining: first no host sends new connections, and only then the workload goes away.
    for endpoint in cluster.endpoints.get_mut("web-1").into_iter().flatten() {
        endpoint.phase = Phase::Draining;
    }
    distribute(&cluster, &agents).await?;
    println!("while web-1 drains: {:?}", servers_of(vip, &client)?);
    cluster.endpoints.remove("web-1");
    distribute(&cluster, &agents).await?;
    agents[0].namespaces.remove("web-1");

    // Restarts: the new data plane gets the same description, and adopts what it finds.
    agents[1].restart().await?;
    distribute(&cluster, &agents).await?;
    println!("after a restart: {:?}", servers_of(vip, &client)?);
    Ok(())
}

/// Distribution: returns when every host has confirmed. A real one sends the bytes over TLS.
async fn distribute(cluster: &Description, agents: &[Agent]) -> Outcome<()> {
    let message = serde_json::to_vec(cluster)?;
    for agent in agents {
        agent.apply(&message).await?;
    }
    Ok(())
}

impl Agent {
    fn start(name: &str, machine: overlay_lab::Host, dir: &Path) -> Outcome<Self> {
        let mut config = Config::new(name, machine.addr(), dir.join(name));
        config.socket_hold_time = Some(Duration::from_secs(10));
        Ok(Self {
            plane: machine.run(|| DataPlane::start(config.clone()))??,
            config,
            machine,
            namespaces: BTreeMap::new(),
        })
    }

    async fn restart(&mut self) -> Outcome<()> {
        self.plane.stop().await;
        self.plane = self
            .machine
            .run(|| DataPlane::start(self.config.clone()))??;
        Ok(())
    }

    /// Adds this host's workloads to the cluster's description, and waits for the kernel.
    async fn apply(&self, message: &[u8]) -> Outcome<()> {
        let mut description: Description = serde_json::from_slice(message)?;
        for (id, netns) in &self.namespaces {
            if let Some(endpoints) = description.endpoints.get(id) {
                let interfaces = endpoints.iter().map(|endpoint| endpoint.interface.clone());
                let mut workload = Workload::new(Arc::clone(netns), interfaces);
                workload.service = endpoints
                    .iter()
                    .find_map(|endpoint| endpoint.service.clone());
                description.workloads.insert(id.clone(), workload);
            }
        }

        self.plane.replace(description)?;
        Ok(self.plane.sync().await.check()?)
    }

    /// Stands in for a container runtime: a namespace with a server that replies with its id.
    fn run_workload(&mut self, id: &'static str) -> Outcome<()> {
        let netns = Arc::new(NetNs::create()?);
        let listener = netns.run(|| TcpListener::bind("0.0.0.0:80"))??;
        thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.write_all(id.as_bytes());
            }
        });
        self.namespaces.insert(id.into(), netns);
        Ok(())
    }
}

/// The workloads that answer a few connections to the VIP.
fn servers_of(vip: IpAddr, client: &NetNs) -> Outcome<BTreeSet<String>> {
    let ask = || read_to_string(TcpStream::connect((vip, 80))?);
    Ok(client.run(|| (0..4).map(|_| ask()).collect::<Result<_, _>>())??)
}
