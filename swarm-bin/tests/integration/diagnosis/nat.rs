//! Nodes behind NAT. `node02` is not part of the swarm, but acts as the NAT gateway of `node01`.

use std::fs;

use super::shell;
use crate::{
    common::{Cluster, User},
    handbook,
};

const PAGE: &str = include_str!("../../../../docs/handbook/wireguard.md");

#[test(slow, programs("docker", "nsenter", "nft", "ip"))]
fn a_node_is_rejected_behind_masquerading_nat_but_joins_behind_one_to_one_nat() {
    let cluster = with_masquerading(User::current());
    cluster
        .docker(0, "swarm init --advertise-addr eth1")
        .expect_success();

    let join = "docker swarm join --token SWMTKN-1-… 192.168.99.100:2377";
    let error = handbook::execute(&cluster, "node01", join).expect_error();
    let documented = blocks("text").next().unwrap();
    assert!(
        error.contains(documented) && error.contains("WireGuard"),
        "{error}"
    );
    assert_eq!(
        cluster
            .docker(0, "node ls -q")
            .expect_success()
            .lines()
            .count(),
        1
    );

    let forward = "nft add rule ip gateway inbound ip daddr 192.168.99.102 dnat to 192.168.7.2";
    shell(&cluster, 2, forward);
    handbook::execute(&cluster, "node01", join).expect_success();
}

#[test(
    slow,
    root,
    programs("docker", "nsenter", "nft", "ip", "curl", "wg-quick", "wireguard-go")
)]
fn the_page_about_wireguard_works_as_printed() {
    test_harness::require_tun();
    let cluster = with_masquerading(User::Root);

    let mut keys: Vec<(String, String)> = Vec::new();
    for block in blocks("sh") {
        let (hosts, script) = block.split_once('\n').unwrap();
        let script = keys.iter().fold(script.to_owned(), |script, (name, key)| {
            script.replace(name, key)
        });

        for (index, node) in cluster.nodes.iter().enumerate() {
            if hosts.contains(&node.name) {
                let output = run_with_own_files(&cluster, index, &script);
                if script.contains("wg pubkey") {
                    keys.push((
                        format!("PUBLIC_KEY_OF_{}", node.name),
                        output.trim().to_owned(),
                    ));
                }
            }
        }
    }
    handbook::run_page(&cluster, "wireguard.md");
}

fn with_masquerading(user: User) -> Cluster {
    let cluster = Cluster::start(user, 3);
    let gateway = "ip addr add 192.168.7.1/24 dev eth1
        echo 1 > /proc/sys/net/ipv4/ip_forward
        echo 0 | tee /proc/sys/net/ipv4/conf/*/send_redirects
        nft 'table ip gateway {
            chain inbound { type nat hook prerouting priority -100; }
            chain outbound { type nat hook postrouting priority 100; ip saddr 192.168.7.2 masquerade; }
        }'";
    shell(&cluster, 2, gateway);

    let private = "ip -4 addr flush dev eth1
        ip addr add 192.168.7.2/24 dev eth1
        ip route replace default via 192.168.7.1";
    shell(&cluster, 1, private);
    cluster
}

/// The nodes share a file system, but each needs its own configuration and control socket.
fn run_with_own_files(cluster: &Cluster, node: usize, script: &str) -> String {
    let dir = cluster.session().home.join(format!("wireguard-{node}"));
    fs::create_dir_all(&dir).unwrap();

    let mounts = format!(
        "mount --bind {} /etc/wireguard; mount -t tmpfs none /run",
        dir.display()
    );
    shell(
        cluster,
        node,
        &format!("unshare -m sh -ec '{mounts}\n{script}'"),
    )
}

fn blocks(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("\n```")
        .filter_map(move |block| block.strip_prefix(language)?.strip_prefix('\n'))
}
