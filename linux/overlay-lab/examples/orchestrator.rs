//! A small orchestrator: three hosts of a lab find each other over gossip. Each runs a task of the
//! service `web`. A task finds the service by its name and reaches all tasks through one virtual
//! IP.
//!
//! `cargo run -p overlay-lab --example orchestrator`, as any user
#![allow(
    clippy::disallowed_types,
    clippy::print_stdout,
    reason = "an example with real traffic"
)]

use std::error::Error;
use std::io::{Write, read_to_string};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::{sync::Arc, sync::mpsc, thread};

use ipnet::IpNet;
use overlay_core::{MacAddr, Vni};
use overlay_gossip::{Config, NetworkId, NodeName, Profile, tokio::Agent};
use overlay_ipam::{AddressRequest, Command, Ipam, Owner, Reply};
use overlay_lab::Lab;
use overlay_lb::swarm::dns::{Answer, Kind, Question, answer};
use overlay_lb::swarm::{Endpoint, Phase, View};
use overlay_linux::link::{
    Desired, Link, LinkName, Netlink, NetnsLink, Ownership, RemoteEndpoint, Vxlan,
};
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{Nft, Ruleset};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn main() -> Outcome<()> {
    let (mut lab, mut ipam, (done, first_result)) = (Lab::new()?, Ipam::default(), mpsc::channel());
    ipam.apply(
        0,
        &Command::CreateNetwork {
            network: "web".into(),
            subnets: vec![],
        },
    )?;
    let vips = acquire(&mut ipam, Owner::Vip("web".into()))?;
    for n in 1..=3 {
        let mut task = Endpoint::new(format!("web.{n}"), format!("192.0.2.{n}"), Phase::Ready);
        (task.service_id, task.service_name, task.vips) =
            ("web".into(), "web".into(), vips.clone());
        task.addresses = acquire(&mut ipam, Owner::Task(task.id.clone().into()))?;
        let (host, done) = (
            lab.add_host(&task.node, &[IpNet::new(task.node.parse()?, 24)?])?,
            done.clone(),
        );
        thread::spawn(move || done.send(host.run(|| run_host(host.addr(), task))));
    }
    first_result.recv()??
}

fn acquire(ipam: &mut Ipam, owner: Owner) -> Outcome<Vec<IpAddr>> {
    let requests = vec![AddressRequest {
        network: "web".into(),
        owner,
        addr: None,
    }];
    let reply = ipam.apply(0, &Command::Acquire { requests })?;
    let Reply::Leases(leases) = reply else {
        return Err("no address".into());
    };
    Ok(leases.iter().map(|lease| lease.addr).collect())
}

/// Runs a task, tells the other hosts about it, and connects it with their tasks.
#[tokio::main(flavor = "current_thread")]
async fn run_host(addr: IpAddr, task: Endpoint) -> Outcome<()> {
    let (netns, id) = (Arc::new(NetNs::create()?), task.id.clone());
    let server = netns.run(|| TcpListener::bind("0.0.0.0:80"))??;
    thread::spawn(move || {
        server
            .incoming()
            .try_for_each(|client| writeln!(client?, "hello from {id}"))
    });

    let config = Config::new(NodeName::new(&task.node)?, Profile::Fast);
    let (agent, _events) = Agent::bind(config, (addr, 7946).into(), (addr, 7946).into()).await?;
    let (web, mut changes) = (NetworkId::new("web")?, agent.changed());
    agent.join(vec!["192.0.2.1:7946".parse()?]);
    agent.publish(
        web.clone(),
        "endpoints",
        &task.id,
        task.phase.into(),
        task.to_record_value().into(),
    );
    loop {
        changes.changed().await?;
        let records = agent.records(&web, "endpoints");
        let endpoints = records
            .iter()
            .filter_map(|record| Endpoint::try_from(record).ok());
        let view = View::new(endpoints.chain([task.clone()]));
        Netlink::open()?.reconcile(
            &Ownership::new("orchestrator"),
            &overlay(&netns, &task, &view)?,
        )?;
        Nft::open_in(&netns)?
            .reconcile(&Ruleset::virtual_ips("vips", &view.virtual_ip_table().vips))?;
        let is_client = task.id == "web.1" && view.endpoints().count() == 3;
        if is_client
            && let Answer::Addresses { addrs, .. } = answer(&[&view], Question::new("web", Kind::A))
        {
            for vip in addrs.repeat(6) {
                print!(
                    "web is {vip}: {}",
                    read_to_string(netns.run(|| TcpStream::connect((vip, 80)))??)?
                );
            }
            return Ok(());
        }
    }
}

/// The links of a host: a bridge for the local task, and a VXLAN device that knows where the other
/// tasks are.
fn overlay(netns: &Arc<NetNs>, task: &Endpoint, view: &View) -> Outcome<Desired> {
    let (bridge, tunnel) = (LinkName::new("ob001001")?, LinkName::new("ov001001")?);
    let vxlan = Link::vxlan(Vxlan::new(Vni::new(4097)?, task.node.parse()?).with_proxy())
        .with_mtu(1450_u32);
    let mut eth0 = NetnsLink::new(netns.clone(), LinkName::new("eth0")?).with_mtu(1450_u32);
    let mut desired = Desired::default();
    for endpoint in view.endpoints() {
        let Some(&ip @ IpAddr::V4(ipv4)) = endpoint.addresses.first() else {
            continue;
        };
        let mac = MacAddr::from_ipv4(ipv4);
        if endpoint.id == task.id {
            eth0 = eth0.with_mac(mac).with_address(IpNet::new(ip, 24)?);
        } else {
            desired.add_remote(
                &tunnel,
                RemoteEndpoint {
                    ip,
                    mac,
                    vtep: endpoint.node.parse()?,
                },
            );
        }
    }
    desired.links.insert(
        LinkName::new("ve1")?,
        Link::veth(eth0).with_master(bridge.clone()),
    );
    desired
        .links
        .insert(tunnel, vxlan.with_master(bridge.clone()));
    desired.links.insert(bridge, Link::bridge());
    Ok(desired)
}
