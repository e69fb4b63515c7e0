//! The traffic between nodes.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr, UdpSocket},
    time::Duration,
};

use overlay_linux::link::{Change, LinkName};
use serde_json::json;
use swarm_node::unstable::JoinRequest;
use swarm_state::Operation;
use test_harness::{scaled, wait_until};

use super::{add_container, create_app, expect_tasks, resolve};
use crate::{
    cluster::{Cluster, TIMEOUT},
    data_planes::Capture,
    hosts::{change, connects},
    specs::internal_service,
};

/// S98, S99, S118, S119, S120.
#[test(namespaces)]
fn tunnels_use_the_data_path_address_and_gossip_the_advertised_one_without_revealing_names() {
    let cluster = Cluster::new(2);
    let [manager, worker] = [0, 1].map(|node| cluster.nodes[node].addr);
    let data_path: IpAddr = "192.168.99.201".parse().unwrap();
    let dev = LinkName::new("eth1").unwrap();
    let address = ipnet::IpNet::new(data_path, 24).unwrap();
    change(&cluster.nodes[1].netns, Change::AddAddress { dev, address });

    let capture = Capture::start(&cluster);
    cluster.init();
    let request = JoinRequest {
        listen_addr: format!("{worker}:2377"),
        advertise_addr: worker.to_string(),
        data_path_addr: data_path.to_string(),
        remote_addrs: vec![format!("{manager}:2377")],
        token: cluster.read(0, |state| state.cluster().unwrap().tokens.worker.clone()),
        ..JoinRequest::default()
    };
    let join = cluster.nodes[1].handle.join_with(request);
    cluster.run(1, join).unwrap();

    let app = create_app(&cluster);
    let web = cluster.create_service(internal_service("web", "app", 2));
    let client = add_container(&cluster, 0, "the-only-client");
    expect_tasks(&cluster, &client, 2);
    let frames = capture.stop();

    // The ingress network is left out, because its probes use the advertised address until a node has registered.
    let (mut of_tunnels, mut of_gossip) = (BTreeSet::new(), BTreeSet::new());
    for frame in &frames {
        match destination(frame) {
            Some(to) if to.port() == VXLAN && frame[46..49] == VNI_OF_APP => {
                of_tunnels.insert(to.ip())
            }
            Some(to) if to.port() == GOSSIP => of_gossip.insert(to.ip()),
            _ => continue,
        };
    }
    assert_eq!(of_tunnels, [manager, data_path].into());
    assert_eq!(of_gossip, [manager, worker].into());
    assert!(connects(&cluster.client, worker, GOSSIP));
    assert!(!connects(&cluster.client, data_path, GOSSIP));

    let task = cluster.read(0, |state| state.tasks_of(web).next().unwrap().id);
    for secret in [app.as_str(), task.as_str(), "the-only-client"] {
        let is_in_control_traffic = frames
            .iter()
            .filter(|frame| destination(frame).is_some_and(|to| to.port() != VXLAN))
            .flat_map(|frame| frame.windows(secret.len()))
            .any(|bytes| bytes == secret.as_bytes());
        assert!(!is_in_control_traffic, "{secret}");
    }
}

/// S753. TCP would hide a loss, so this sends datagrams, each of which must arrive.
#[test(variant, namespaces)]
fn two_rotations_of_a_networks_keys_lose_no_datagram() {
    let cluster = Cluster::with_workers(1);
    let spec = json!({"Name": "app", "Attachable": true, "Options": {"encrypted": ""}});
    let id = cluster.create_network(spec);
    let ends = [(0, "near"), (1, "far")].map(|(node, name)| add_container(&cluster, node, name));

    let sockets = [(&ends[0], "far"), (&ends[1], "near")].map(|(netns, peer)| {
        let socket = netns.run(|| UdpSocket::bind("0.0.0.0:9")).unwrap().unwrap();
        let peer = resolve(netns, peer).pop_first().unwrap();
        socket.connect((peer, 9)).unwrap();
        socket.set_read_timeout(Some(scaled(TIMEOUT))).unwrap();
        socket
    });
    let exchange = || {
        for (from, to) in [(0, 1), (1, 0)].repeat(20) {
            sockets[from].send(b"?").unwrap();
            sockets[to].recv(&mut [0]).unwrap();
        }
    };
    let keyring = |node: usize| {
        let networks = cluster.nodes[node].handle.networks();
        let network = networks.into_iter().find(|network| network.id == id);
        network.unwrap().keyring.unwrap()
    };

    for _ in 0..2 {
        let former = keyring(0).active;
        let grace = Some(Duration::from_secs(2));
        let rotation = Operation::RotateNetworkKeys { id, grace };
        cluster.propose(0, rotation).unwrap();

        wait_until("both nodes have dropped the former key", TIMEOUT, || {
            exchange();
            (0..2).all(|node| !keyring(node).keys.contains_key(&former))
        });
        exchange();
    }
}

/// Where a frame with TCP or UDP over IPv4 goes.
fn destination(frame: &[u8]) -> Option<SocketAddr> {
    let has_ports = frame[12..14] == [0x08, 0x00] && [6, 17].contains(&frame[23]);
    has_ports.then(|| {
        let addr = *frame[30..].first_chunk::<4>().unwrap();
        (addr, u16::from_be_bytes([frame[36], frame[37]])).into()
    })
}

const VNI_OF_APP: [u8; 3] = [0, 0x10, 1];
const VXLAN: u16 = 4789;
const GOSSIP: u16 = 7946;
