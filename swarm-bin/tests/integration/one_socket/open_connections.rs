//! `docker network connect` and `disconnect` leave a container's other connections open.

use std::rc::Rc;

use crate::machine::{Machine, Site};

/// `node` is the only machine of the site so far.
pub(super) fn survive_changes_of_networks(site: &Rc<Site>, node: &Machine) {
    let outside = site.add_machine("outside", &[]);
    outside.start("echo", ECHO);
    node.sh(&format!(
        "docker network create -d overlay --attachable first
         for name in lan-a lan-b lan-c; do docker network create $name; done
         docker run -d --name peer --network app busybox {ECHO}
         docker run -d --name proxy --network first -p 7001:7000 busybox {ECHO}
         docker run -d --name plain --network lan-a -p 7002:7000 busybox {ECHO}"
    ));
    expect_new_connection(node, "busybox nc 192.168.99.2 7000");
    expect_new_connection(node, "docker exec -i peer nc 127.0.0.1 7000");

    // Docker takes the default route from the network whose name sorts first, so `lan-b` replaces `lan-c`.
    let of_proxy = [
        "connect lan-c",
        "connect lan-b",
        "disconnect first",
        "disconnect lan-b",
        "disconnect lan-c",
        "connect first",
    ];
    let of_plain = [
        "connect lan-b",
        "connect first",
        "disconnect lan-b",
        "disconnect first",
    ];

    for (name, port, changes) in [
        ("proxy", 7001, &of_proxy[..]),
        ("plain", 7002, &of_plain[..]),
    ] {
        let published = format!("busybox nc 192.168.99.1 {port}");
        let outbound = format!("docker exec -i {name} nc 192.168.99.2 7000");
        let overlay = format!("docker exec -i {name} nc peer 7000");
        expect_new_connection(&outside, &published);

        let mut connections = vec![
            Connection::open(&outside, format!("{name}-published"), &published),
            Connection::open(node, format!("{name}-outbound"), &outbound),
        ];
        node.sh(&format!("docker network connect app {name}"));
        connections.push(Connection::open(node, format!("{name}-overlay"), &overlay));

        for change in changes {
            node.sh(&format!("docker network {change} {name}"));
            for connection in &connections {
                connection.expect_echo(change);
            }
            expect_new_connection(&outside, &published);
            expect_new_connection(node, &outbound);
        }
    }

    survive_the_last_overlay(node, &outside);
}

/// `proxy` is in the overlay networks `app` and `first`.
fn survive_the_last_overlay(node: &Machine, outside: &Machine) {
    let published = "busybox nc 192.168.99.1 7001";
    let outbound = "docker exec -i proxy nc 192.168.99.2 7000";
    let connections = [
        Connection::open(outside, "last-published".to_owned(), published),
        Connection::open(node, "last-outbound".to_owned(), outbound),
    ];

    node.sh("docker network connect lan-a proxy; docker network disconnect app proxy");
    for change in ["disconnect first", "connect app", "disconnect app"] {
        node.sh(&format!("docker network {change} proxy"));
        for connection in &connections {
            connection.expect_echo(change);
        }
        expect_new_connection(outside, published);
    }

    // The outbound client ends here, because `docker exec` passes through the daemon.
    node.stop("daemon", "TERM");
    node.start_daemon();
    node.eventually("docker node ls");
    connections[0].expect_echo("a restart of the daemon");
    expect_new_connection(node, outbound);

    node.sh("docker restart -t 0 proxy");
    expect_new_connection(outside, published);

    // A container that is in no network at all has no way in or out.
    node.sh("docker network disconnect lan-a proxy");
    let devices = node.sh("docker exec proxy cat /proc/net/dev");
    assert!(!devices.contains("eth99"), "{devices}");
}

/// A client of an echo server, which reads from a FIFO.
struct Connection<'a> {
    machine: &'a Machine,
    name: String,
}

impl<'a> Connection<'a> {
    fn open(machine: &'a Machine, name: String, client: &str) -> Self {
        // A FIFO that nobody has open loses its content, so it must be opened in the foreground.
        machine.sh(&format!(
            "mkfifo {name}; exec 3<> {name}; {client} <&3 > {name}.received 2>&1 &"
        ));
        let connection = Self { machine, name };
        connection.expect_echo("hello");
        connection
    }

    fn expect_echo(&self, line: &str) {
        let Self { machine, name } = self;
        machine.sh(&format!("echo '{line}' 1<> {name}"));
        machine.eventually(&format!("grep -x '{line}' {name}.received"));
    }
}

fn expect_new_connection(machine: &Machine, client: &str) {
    machine.eventually(&format!("echo new | timeout 10 {client} | grep new"));
}

const ECHO: &str = "busybox nc -ll -p 7000 -e cat";
