//! Networks on both data planes, and encrypted networks.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use serde_json::{Value, json};
use swarm_node::unstable::InitRequest;
use swarm_state::{NetworkId, Operation, ServiceId};
use test_harness::wait_until;

use crate::{
    client::{UdpClient, fetch, get, wait_for_answer},
    cluster::{Cluster, TIMEOUT},
    failures::all_nodes_are_ready,
    specs::internal_service,
};

/// Dozens of GSO packets, and more than a thousand datagrams in the underlay.
const LARGE_ANSWER_LEN: usize = 2 << 20;

/// Three nodes with a network of both IP versions, a service with a task on each node, and a client
/// task.
struct Setup {
    cluster: Cluster,
    network: NetworkId,
    client: ServiceId,
    vips: Vec<IpAddr>,
}

impl Setup {
    /// `options` are the driver options of the network.
    fn new(options: &Value) -> Self {
        Self::in_cluster(Cluster::with_workers(2), options)
    }

    fn in_cluster(cluster: Cluster, options: &Value) -> Self {
        let network = cluster.create_network(
            json!({"Name": "green", "Driver": "overlay", "EnableIPv6": true,
            "Options": options,
            "IPAM": {"Config": [{"Subnet": "10.9.0.0/24"}, {"Subnet": "fd00:9::/64"}]}}),
        );
        let web = cluster.create_service(internal_service("web", network.as_str(), 3));
        let client = cluster.create_service(internal_service("client", network.as_str(), 1));
        cluster.wait_for_tasks(0, web, 3);
        cluster.wait_for_tasks(0, client, 1);
        let vips = cluster.read(0, |state| {
            state
                .service(web)
                .unwrap()
                .endpoint
                .virtual_ips
                .iter()
                .map(|vip| vip.addr.addr())
                .collect()
        });
        Self {
            cluster,
            network,
            client,
            vips,
        }
    }

    /// Tasks of all nodes answer at both virtual IPs, also with large answers, and datagrams are
    /// answered.
    fn check(&self) {
        let from = self.cluster.task_namespace(0, self.client);
        for vip in &self.vips {
            let to = SocketAddr::new(*vip, 8080);
            wait_for_answer(&from, to);
            let mut nodes = BTreeSet::new();
            wait_until("tasks on all nodes answer", TIMEOUT, || {
                nodes.extend(get(&from, to).map(|answer| answer["node"].to_string()));
                nodes.len() == 3
            });
            for _ in 0..3 {
                assert_eq!(
                    fetch(&from, to, LARGE_ANSWER_LEN).unwrap(),
                    LARGE_ANSWER_LEN
                );
            }
        }
        let client = UdpClient::new(&from, SocketAddr::new(self.vips[0], 8080));
        wait_until("a datagram is answered", TIMEOUT, || {
            client.request().is_some()
        });
    }
}

#[test(namespaces)]
fn user_space_data_plane_carries_tcp_and_udp_over_both_ip_versions() {
    let setup = Setup::new(&json!({"plane": "user"}));
    setup.check();
    for node in 0..3 {
        let links = setup.cluster.links(node);
        assert!(links.iter().any(|link| is_port(link)), "{links:?}");
        let stats = setup.cluster.nodes[node].handle.stats().unwrap();
        assert!(stats.data_plane.user_plane_packets["sent"] > 0);
    }
}

#[test(namespaces)]
fn kernel_data_plane_carries_tcp_and_udp_over_both_ip_versions() {
    let setup = Setup::new(&json!({"plane": "kernel"}));
    setup.check();
    for node in 0..3 {
        let links = setup.cluster.links(node);
        assert!(links.iter().any(|link| link.starts_with("ov")), "{links:?}");
        assert!(!links.iter().any(|link| is_port(link)), "{links:?}");
    }
}

/// Whether this is the link that a tunnel in user space reads.
fn is_port(link: &str) -> bool {
    link.starts_with("ov") && link.ends_with("-u")
}

/// Compares the frames between the nodes of a network without encryption and one with it.
#[test(namespaces)]
fn encrypted_network_cannot_be_read_between_the_nodes() {
    let is_plain_text = |frame: &Vec<u8>| frame.windows(9).any(|window| window == b"GET /json");
    let plain = Setup::new(&json!({"plane": "user"}));
    assert!(
        capture(&plain).iter().any(is_plain_text),
        "requests are visible without encryption"
    );
    drop(plain);
    let encrypted = Setup::new(&json!({"encrypted": ""}));
    let frames = capture(&encrypted);
    assert!(
        !frames.iter().any(is_plain_text),
        "requests are not visible with encryption"
    );
    assert!(
        frames.iter().filter(is_sealed).count() > 100,
        "the capture contains the datagrams"
    );
    for node in &encrypted.cluster.nodes {
        let packets = node.handle.stats().unwrap().data_plane.user_plane_packets;
        assert!(
            packets["sealed"] > 0 && packets["opened"] > 0,
            "{packets:?}"
        );
    }
}

#[test(slow, namespaces)]
fn tunnels_use_the_data_path_port_of_the_swarm() {
    for options in [json!({}), json!({"encrypted": ""})] {
        let cluster = Cluster::new(3);
        let request = InitRequest {
            advertise_addr: "eth1".into(),
            data_path_port: 9789,
            ..InitRequest::default()
        };
        let init = cluster.nodes[0].handle.init_with(request);
        cluster.run(0, init).unwrap();
        cluster.join(1, false);
        cluster.join(2, false);

        let frames = capture(&Setup::in_cluster(cluster, &options));
        let ports: BTreeSet<u16> = frames.iter().filter_map(|frame| udp_port(frame)).collect();
        assert!(ports.contains(&9789) && !ports.contains(&4789), "{ports:?}");
    }
}

/// The destination port of a frame with UDP over IPv4.
fn udp_port(frame: &[u8]) -> Option<u16> {
    let is_udp = frame[12..14] == [0x08, 0x00] && frame[23] == 17;
    is_udp.then(|| u16::from_be_bytes([frame[36], frame[37]]))
}

/// The frames between the nodes during [`Setup::check`].
fn capture(setup: &Setup) -> Vec<Vec<u8>> {
    let capture = Capture::start(&setup.cluster);
    setup.check();
    capture.stop()
}

#[test(namespaces)]
fn key_rotation_loses_no_request() {
    let setup = Setup::new(&json!({"encrypted": ""}));
    setup.check();
    let Setup {
        cluster,
        network,
        client,
        vips,
    } = &setup;
    let from = cluster.task_namespace(0, *client);
    let to = SocketAddr::new(vips[0], 8080);
    let active_key = || {
        let networks = cluster.nodes[0].handle.networks();
        networks
            .into_iter()
            .find(|assigned| assigned.id == *network)
            .unwrap()
            .keyring
            .unwrap()
            .active
    };
    for _ in 0..2 {
        let before = active_key();
        let rotate = Operation::RotateNetworkKeys {
            id: *network,
            grace: Some(Duration::from_millis(500)),
        };
        cluster.propose(0, rotate).unwrap();
        wait_until("the next key is used", TIMEOUT, || {
            get(&from, to).unwrap();
            active_key() != before
        });
        for _ in 0..100 {
            get(&from, to).unwrap();
        }
    }
}

/// After a worker has lost its connection to the leader, it may have been restored from a snapshot
/// with its memory. It must not use its earlier nonces again.
#[test(slow, namespaces)]
fn reconnected_worker_begins_a_new_session_in_encrypted_networks() {
    let mut setup = Setup::new(&json!({"encrypted": ""}));
    let before = sessions(&capture(&setup));
    assert!(!before.is_empty(), "the capture has encrypted datagrams");

    setup.cluster.stop_daemon(0);
    setup.cluster.restart_daemon(0);
    wait_until("all nodes are ready", TIMEOUT, || {
        setup.cluster.nodes[0]
            .handle
            .read(all_nodes_are_ready)
            .unwrap_or(false)
    });
    wait_until("all nodes use new sessions", TIMEOUT, || {
        let present = sessions(&capture(&setup));
        before
            .iter()
            .all(|(node, last)| present.get(node).is_some_and(|session| session > last))
    });
}

/// The newest session in encrypted datagrams by the address of the sending node.
fn sessions(frames: &[Vec<u8>]) -> BTreeMap<[u8; 4], u64> {
    let mut sessions = BTreeMap::new();
    for frame in frames.iter().filter(is_sealed) {
        let (Some(sender), Some(session)) = (frame[26..].first_chunk(), frame[50..].first_chunk())
        else {
            continue;
        };
        let newest = sessions.entry(*sender).or_default();
        *newest = u64::from_be_bytes(*session).max(*newest);
    }
    sessions
}

/// Whether a frame between nodes is an encrypted datagram.
fn is_sealed(frame: &&Vec<u8>) -> bool {
    // The data plane's test packets imitate the header, but have no session.
    let is_sample = frame.get(56..62) == Some(&[0x02, 0xec, 0xff, 0x70, 0x72, 0x62]);
    frame.get(42..44) == Some(&[0x48, 1]) && !is_sample
}

/// Records the frames between the nodes.
pub struct Capture {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Vec<Vec<u8>>>,
}

impl Capture {
    pub fn start(cluster: &Cluster) -> Self {
        let open = || {
            socket(
                AddressFamily::Packet,
                SockType::Raw,
                SockFlag::SOCK_NONBLOCK,
                SockProtocol::EthAll,
            )
        };
        let mut socket = File::from(cluster.lab.switch().run(open).unwrap().unwrap());
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let (mut frames, mut buffer) = (Vec::new(), vec![0; 1 << 16]);
            while !stopped.load(Ordering::Relaxed) {
                match socket.read(&mut buffer) {
                    Ok(len) => frames.push(buffer[..len.min(4096)].to_vec()),
                    Err(_) => thread::sleep(Duration::from_millis(1)),
                }
            }
            frames
        });
        Self { stop, thread }
    }

    pub fn stop(self) -> Vec<Vec<u8>> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}
