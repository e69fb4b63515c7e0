//! A workload's `resolv.conf`, and the DNS servers behind ours.

use std::{
    fs,
    net::{IpAddr, UdpSocket},
    process::Command,
    thread,
};

use overlay_dataplane::{NetNs, dns};

use crate::{
    cluster::Cluster,
    dns::{exchange, query},
    programs::{ip, udp_socket},
};

/// D74, D76, D77, D78.
#[test(namespaces, programs("mount"))]
fn the_search_domains_are_those_of_the_host_unless_the_workload_has_its_own() {
    let of_host = tempfile::NamedTempFile::new().unwrap();
    fs::write(&of_host, "nameserver 192.0.2.99\nsearch lan corp.test\n").unwrap();
    let mut mount = Command::new("mount");
    mount.arg("--bind").arg(of_host.path());
    assert!(mount.arg("/etc/resolv.conf").status().unwrap().success());

    for (own, expected) in [
        (&[][..], Some("search lan corp.test")),
        (&["a.test", "b.test"], Some("search a.test b.test")),
        (&[".", "a.test"], Some("search a.test")),
        (&["."], None),
    ] {
        let own = Vec::from_iter(own.iter().map(ToString::to_string));
        let text = dns::resolv_conf(&own, &[]).unwrap();
        let line = text.lines().find(|line| line.starts_with("search"));
        assert_eq!(line, expected, "{own:?}");
    }
}

/// D151, D153, D155. The servers are on the host's loopback, which only the host can reach.
#[test(namespaces)]
fn the_next_server_of_the_host_is_asked_after_a_failure_but_not_after_a_denial() {
    let mut cluster = Cluster::new(1);
    let workload = cluster.add_workload(0, 11, &[], None);
    for code in [NO_ERROR, SERVER_FAILURE, NO_SUCH_NAME] {
        serve_code(cluster.hosts[0].netns(), code);
    }

    for (codes, expected) in [
        (&[SERVER_FAILURE, NO_ERROR][..], NO_ERROR),
        (&[SERVER_FAILURE, NO_SUCH_NAME], NO_SUCH_NAME),
        (&[NO_SUCH_NAME, NO_ERROR], NO_SUCH_NAME),
        (&[SERVER_FAILURE], SERVER_FAILURE),
    ] {
        let servers = Vec::from_iter(codes.iter().copied().map(server_with));
        cluster.restart_plane_with(0, |config| config.dns_servers = Some(servers.clone()));

        let socket = udp_socket(&workload, ip("127.0.0.11"), 53);
        let response = exchange(&socket, &query(1, &["example", "test"]));
        assert_eq!(response[3] & 0xf, expected, "{codes:?}");
    }
}

/// Starts a server that answers every query with this response code.
fn serve_code(netns: &NetNs, code: u8) {
    let bound = netns.run(|| UdpSocket::bind((server_with(code), 53)));
    let socket = bound.unwrap().unwrap();

    thread::spawn(move || {
        let mut packet = [0; 512];
        while let Ok((len, client)) = socket.recv_from(&mut packet) {
            packet[2] |= 0x80;
            packet[3] = 0x80 | code;
            socket.send_to(&packet[..len], client).unwrap();
        }
    });
}

fn server_with(code: u8) -> IpAddr {
    [127, 0, 53, 1 + code].into()
}

const NO_ERROR: u8 = 0;
const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;
