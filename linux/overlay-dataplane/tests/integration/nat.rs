//! Hosts behind 1:1 NAT.

use std::{io::ErrorKind, process::Command};

use overlay_dataplane::{Algorithm, Keyring};

use crate::{
    cluster::Cluster,
    programs::{ask, expect, ip, serve, udp_socket},
};

#[test(namespaces, programs("ip", "nft"))]
fn plain_and_encrypted_networks_work_behind_nat() {
    let mut cluster = Cluster::new(2);
    let keys = Keyring::new(Algorithm::Aes128Gcm, 1, &[7; 16]).unwrap();
    cluster.add_network(1, |_| {});
    cluster.add_network(2, |network| network.keys = Some(keys.clone()));
    let client = cluster.add_workload(0, 11, &[1, 2], None);
    serve(&cluster.add_workload(1, 12, &[1, 2], None), "web");
    expect("web 10.0.2.11", || ask(&client, ip("10.0.2.12"), 80));

    let _gateway = move_behind_nat(&mut cluster);
    expect("web 10.0.1.11", || ask(&client, ip("10.0.1.12"), 80));
    expect("web 10.0.2.11", || ask(&client, ip("10.0.2.12"), 80));

    // A peer receives tunnel packets at its private address too, so processes cannot send there.
    let send = |port| udp_socket(cluster.hosts[0].netns(), ip("192.0.2.11"), port).send(&[8; 64]);
    assert!(send(7000).is_ok());
    assert_eq!(send(4789).unwrap_err().kind(), ErrorKind::PermissionDenied);
}

/// Gives two hosts public addresses, and returns the gateway that has them.
pub(crate) fn move_behind_nat(cluster: &mut Cluster) -> overlay_lab::Host {
    let gateway = ["192.0.2.1/24".parse().unwrap()];
    let gateway = cluster.lab.add_host("gateway", &gateway).unwrap();
    run(&gateway, NAT);
    for host in &cluster.hosts {
        run(host, "ip route add 203.0.113.0/24 via 192.0.2.1");
    }

    cluster.update_all(|state| {
        for (id, public) in [("0", "203.0.113.10"), ("1", "203.0.113.11")] {
            let (_, host) = state
                .hosts()
                .find(|(other, _)| other.as_str() == id)
                .unwrap();
            let mut host = host.clone();
            host.vtep = ip(public);
            state.set_host(id, host);
        }
    });
    gateway
}

fn run(host: &overlay_lab::Host, script: &str) {
    let status = host.run(|| Command::new("sh").args(["-ec", script]).status());
    assert!(status.unwrap().unwrap().success(), "{script}");
}

const NAT: &str = "
    echo 1 > /proc/sys/net/ipv4/ip_forward
    nft 'table ip nat {
        chain in {
            type nat hook prerouting priority -100
            dnat to ip daddr map { 203.0.113.10 : 192.0.2.10, 203.0.113.11 : 192.0.2.11 }
        }
        chain out {
            type nat hook postrouting priority 100
            snat to ip saddr map { 192.0.2.10 : 203.0.113.10, 192.0.2.11 : 203.0.113.11 }
        }
    }'";
