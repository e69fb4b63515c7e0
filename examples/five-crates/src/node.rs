//! A host of the overlay. It announces its workloads with `overlay-gossip`, and turns what all hosts
//! announce into the forwarding table of `overlay-core`.

use std::net::{IpAddr, Ipv4Addr};

use overlay_core::{MacAddr, Network, PortId, Vni, tokio::Driver};
use overlay_gossip::{Config, NetworkId, NodeName, Phase, Profile, tokio::Agent};

use crate::addresses::Addresses;
use crate::workload::Workload;
use crate::{NETWORK, Result};

pub(crate) struct Node {
    pub(crate) addresses: Addresses,
    gossip: Agent,
    vxlan: Driver,
}

impl Node {
    /// Node 1 founds the cluster, and the others join through it.
    pub(crate) async fn start(number: u8) -> Result<Self> {
        let host = host_addr(number);
        let founder = host_addr(1);
        let addresses = Addresses::start(number, host, founder).await?;

        // A node is named after its address, so the owner of a record is also where to send frames.
        let config = Config::new(NodeName::new(host.to_string())?, Profile::Fast);
        let gossip_addr = (host, GOSSIP_PORT).into();
        let (gossip, _events) = Agent::bind(config, gossip_addr).await?;
        gossip.join_network(NetworkId::new(NETWORK)?);
        gossip.join(vec![(founder, GOSSIP_PORT).into()]);

        let vxlan = Driver::bind((host, VXLAN_PORT).into(), VXLAN_PORT).await?;
        tokio::spawn(follow_endpoints(gossip.clone(), vxlan.clone()));
        Ok(Self {
            addresses,
            gossip,
            vxlan,
        })
    }

    /// Gives a workload an address and a port, and tells the other nodes about it.
    pub(crate) async fn attach(&self, name: &str, service: &'static str) -> Result<Workload> {
        let addr = self.addresses.lease(name.into()).await?;
        let port = self.vxlan.attach(PortId::new(addr.into())).await?;

        let network = NetworkId::new(NETWORK)?;
        let key = addr.to_string();
        self.gossip
            .publish(network, ENDPOINTS, &key, Phase::Ready, service.into())
            .await?;
        Ok(Workload { addr, port })
    }

    /// Waits until this node knows exactly `count` live servers of a service, and returns them.
    pub(crate) async fn wait_for_servers(
        &self,
        service: &str,
        count: usize,
    ) -> Result<Vec<Ipv4Addr>> {
        let network = NetworkId::new(NETWORK)?;
        let mut changes = self.gossip.changed();
        loop {
            let mut servers = Vec::new();
            for record in self.gossip.records(&network, ENDPOINTS).iter() {
                // A record is stale while its node is dead.
                if record.value == service && !record.stale {
                    servers.push(record.key.parse()?);
                }
            }

            if servers.len() == count {
                return Ok(servers);
            }
            changes.changed().await?;
        }
    }

    /// Stops without telling the other nodes.
    pub(crate) async fn fail(self) {
        self.vxlan.shutdown().await;
        self.gossip.shutdown().await;
        self.addresses.shutdown().await;
    }
}

/// Replaces the forwarding table whenever the records change, until the node stops.
async fn follow_endpoints(gossip: Agent, vxlan: Driver) -> Result<()> {
    let mut changes = gossip.changed();
    loop {
        let mut network = Network::default();
        for record in gossip.records(&NetworkId::new(NETWORK)?, ENDPOINTS).iter() {
            let (Ok(addr), Ok(host)) = (record.key.parse(), record.owner.as_str().parse()) else {
                continue; // one bad record must not freeze the table
            };
            let mac = MacAddr::from_ipv4(addr);
            if record.owner == *gossip.name() {
                network.add_local(PortId::new(addr.into()), mac, [addr.into()]);
            } else {
                network.add_remote(host, mac, [addr.into()]);
            }
        }

        vxlan.set_network(Vni::new(VNI)?, network).await?;
        changes.changed().await?;
    }
}

/// A loopback address. It includes the process id, so that several copies of the example can run at once.
fn host_addr(number: u8) -> IpAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    IpAddr::from([127, high, low, number])
}

/// The gossip table that maps each workload's address to its service.
const ENDPOINTS: &str = "endpoints";
const VNI: u32 = 4097;
const GOSSIP_PORT: u16 = 17946;
const VXLAN_PORT: u16 = 14789;
