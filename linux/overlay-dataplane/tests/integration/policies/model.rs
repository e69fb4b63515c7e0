//! The kernel's verdicts equal those of a naive model, for random policies and random changes.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_dataplane::{AccessPolicy, Protocol};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::swarm::{PORTS, SERVICES, Swarm, is_answered, lan_addr, published, vip};
use crate::cluster::Kind;

#[test(slow, namespaces)]
fn the_kernel_data_plane_follows_the_model() {
    compare(Kind::Kernel, 1);
}

#[test(slow, namespaces)]
fn the_encrypted_data_plane_follows_the_model() {
    compare(Kind::Encrypted, 2);
}

fn compare(kind: Kind, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut swarm = Swarm::new(kind);
    let mut policies = vec![Policy::default(); SERVICES.len()];
    let mut verdicts = [0; 2];

    for round in 0..ROUNDS {
        match rng.random_range(0..10) {
            0 => swarm.cluster.restart_plane(rng.random_range(0..2)),
            // An address passes to another service. Those on the first host stay, so none is left empty.
            1 | 2 => {
                let member = 2 * rng.random_range(0..SERVICES.len()) + 1;
                swarm.members[member].service = rng.random_range(0..SERVICES.len());
                swarm.describe_member(member);
            }
            _ => {
                let service = rng.random_range(0..SERVICES.len());
                policies[service] = Policy::random(&mut rng, service);
                swarm.set_policy(service, &policies[service].to_access());
            }
        }

        for _ in 0..PROBES_PER_ROUND {
            let is_allowed = probe(&mut rng, &swarm, &policies, round);
            verdicts[usize::from(is_allowed)] += 1;
        }
    }
    assert!(
        verdicts
            .iter()
            .all(|count| *count > ROUNDS * PROBES_PER_ROUND / 5),
        "{verdicts:?}"
    );

    // A restart in the last rounds may have reset a counter.
    if matches!(kind, Kind::Kernel) {
        swarm.cluster.wait_for_fast_path();
        for _ in 0..100 {
            probe(&mut rng, &swarm, &policies, ROUNDS);
        }
        swarm.cluster.assert_fast_path_was_used();
    }
}

/// Makes one random request, checks it, and returns whether it was allowed.
fn probe(rng: &mut StdRng, swarm: &Swarm, policies: &[Policy], round: usize) -> bool {
    let (client, server) = (
        swarm.members.choose(rng).unwrap(),
        swarm.members.choose(rng).unwrap(),
    );
    let (of_client, of_server) = (&policies[client.service], &policies[server.service]);

    let is_ipv6 = rng.random();
    let protocol = *[Protocol::Tcp, Protocol::Tcp, Protocol::Udp]
        .choose(rng)
        .unwrap();
    let port = *PORTS.choose(rng).unwrap();
    let (host, public) = (rng.random_range(0..2), published(server.service, port));
    let (host_addr, outside) = (lan_addr(10 + host, is_ipv6), lan_addr(99, is_ipv6));

    let is_listed = client.service == server.service
        || of_server
            .clients
            .iter()
            .flatten()
            .any(|entry| entry.allows_name(SERVICES[client.service], protocol, port));
    let may_connect = of_server.is_audit || of_server.clients.is_none() || is_listed;
    let may_leave = |to, port| {
        of_client.is_audit || allows(of_client.destinations.as_ref(), to, protocol, port)
    };
    let may_enter =
        |from| of_server.is_audit || allows(of_server.outside.as_ref(), from, protocol, public);

    let (from, to, port, expected) = match rng.random_range(0..5) {
        0 => (&client.netns, server.addr(is_ipv6), port, may_connect),
        1 => (
            &client.netns,
            vip(server.service, is_ipv6),
            port,
            may_connect,
        ),
        2 => (&client.netns, outside, port, may_leave(outside, port)),
        3 => (&swarm.cluster.client, host_addr, public, may_enter(outside)),
        _ => {
            let is_open =
                of_server.is_audit || (of_server.clients.is_none() && of_server.outside.is_none());
            let passes_there =
                host == client.host || may_enter(lan_addr(10 + client.host, is_ipv6));
            let expected = may_leave(host_addr, public) && (is_open || is_listed) && passes_there;
            (&client.netns, host_addr, public, expected)
        }
    };

    let actual = is_answered(from, to, protocol, port, expected);
    assert!(
        actual.as_ref().is_ok_and(|actual| *actual == expected),
        "round {round}: {actual:?} from {} on host {} (outside: {}) to {to} {port}/{protocol}\nclient: {of_client:?}\nserver: {of_server:?}",
        SERVICES[client.service],
        client.host,
        *from == swarm.cluster.client,
    );
    expected
}

#[derive(Clone, Debug, Default)]
struct Policy {
    clients: Option<Vec<Entry>>,
    destinations: Option<Vec<Entry>>,
    outside: Option<Vec<Entry>>,
    is_audit: bool,
}

#[derive(Clone, Debug)]
struct Entry {
    peer: &'static str,
    ports: Option<(Protocol, u16, u16)>,
}

impl Policy {
    fn random(rng: &mut StdRng, service: usize) -> Self {
        let subnets = [
            "192.0.2.99/32",
            "192.0.2.8/30",
            "0.0.0.0/0",
            "fd99::99/128",
            "fd99::10/127",
            "::/0",
        ];
        let own = published(service, 80);
        Self {
            clients: random_list(
                rng,
                &["a", "b", "c", "d", "unknown"],
                &[(80, 80), (81, 81), (80, 81)],
            ),
            destinations: random_list(rng, &subnets, &[(80, 80), (81, 8199), (8000, 9000)]),
            outside: random_list(rng, &subnets, &[(80, 81), (own, own), (own, own + 1)]),
            is_audit: rng.random_bool(0.1),
        }
    }

    fn to_access(&self) -> AccessPolicy {
        let mut policy = AccessPolicy::default();
        policy.allow_from = self
            .clients
            .as_ref()
            .map(|list| text(list).parse().unwrap());
        policy.allow_to = self
            .destinations
            .as_ref()
            .map(|list| text(list).parse().unwrap());
        policy.publish_from = self
            .outside
            .as_ref()
            .map(|list| text(list).parse().unwrap());
        policy.is_audit = self.is_audit;
        policy
    }
}

impl Entry {
    fn allows_name(&self, name: &str, protocol: Protocol, port: u16) -> bool {
        self.peer == name && self.has_port(protocol, port)
    }

    fn has_port(&self, protocol: Protocol, port: u16) -> bool {
        self.ports
            .is_none_or(|(own, first, last)| own == protocol && first <= port && port <= last)
    }
}

fn allows(list: Option<&Vec<Entry>>, addr: IpAddr, protocol: Protocol, port: u16) -> bool {
    list.is_none_or(|list| {
        list.iter().any(|entry| {
            entry.peer.parse::<IpNet>().unwrap().contains(&addr) && entry.has_port(protocol, port)
        })
    })
}

fn random_list(
    rng: &mut StdRng,
    peers: &[&'static str],
    ranges: &[(u16, u16)],
) -> Option<Vec<Entry>> {
    let len = rng.random_range(0..6_usize).checked_sub(1)?;
    let entries = (0..len).map(|_| {
        let (first, last) = *ranges.choose(rng).unwrap();
        let protocol = *[Protocol::Tcp, Protocol::Udp].choose(rng).unwrap();
        Entry {
            peer: peers.choose(rng).unwrap(),
            ports: rng.random_bool(0.6).then_some((protocol, first, last)),
        }
    });
    Some(entries.collect())
}

fn text(list: &[Entry]) -> String {
    let entries = list.iter().map(|Entry { peer, ports }| match ports {
        Some((protocol, first, last)) if peer.contains(':') => {
            format!("[{peer}]:{first}-{last}/{protocol}")
        }
        Some((protocol, first, last)) => format!("{peer}:{first}-{last}/{protocol}"),
        None => (*peer).to_owned(),
    });
    entries
        .reduce(|all, entry| format!("{all}, {entry}"))
        .unwrap_or_else(|| "none".to_owned())
}

const ROUNDS: usize = 30;
const PROBES_PER_ROUND: usize = 40;
