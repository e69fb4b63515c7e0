//! containerd with `ctr`, which names namespaces by their process and often sends no DEL.

use super::guide::Guide;
use super::{Hosts, SERVER, expect_answers};
use crate::machine::Machine;

#[test(slow, root)]
fn the_guide_works_as_printed() {
    let hosts = Hosts::boot("containerd");
    for node in hosts.nodes() {
        start_containerd(node);
    }

    Guide::set_up(include_str!("../../../../docs/containerd.md"), &hosts).finish();

    hosts.expect_nothing_left();
}

#[test(variant, root)]
fn members_serve_an_encrypted_network_through_a_restart_and_a_reboot() {
    let mut hosts = Hosts::with_swarm("containerd");
    hosts
        .host1
        .sh("swarm-bin network create --attachable -o encrypted app");
    hosts.add_service("web");
    for node in hosts.nodes() {
        start_containerd(node);
        node.sh("swarm-bin plugins install app --service web");
    }

    start(&hosts.host1, "web1");
    start(&hosts.host2, "web2");
    hosts.expect_published(&["web1", "web2"]);
    let wire = hosts.capture(|| expect_names_and_virtual_ip(&hosts));
    assert!(
        wire.contains("> 192.168.99.2.4789") && !wire.contains("answers"),
        "{wire}"
    );

    hosts.host2.stop("daemon", "KILL");
    hosts.host2.start_daemon();
    expect_names_and_virtual_ip(&hosts);

    hosts.host2.reboot();
    hosts.host2.start_daemon();
    hosts.expect_published(&["web1"]);
    start_containerd(&hosts.host2);
    hosts.host2.sh("ctr container rm web2");
    start(&hosts.host2, "web2");
    hosts.expect_published(&["web1", "web2"]);
    expect_names_and_virtual_ip(&hosts);

    hosts.host1.sh("ctr task rm -f web1");
    hosts.host2.sh("ctr task kill -s KILL web2");
    hosts.expect_nothing_left();
}

fn start_containerd(host: &Machine) {
    host.start("containerd", "containerd");
    host.eventually("ctr version");
    host.sh("ctr images import /var/lib/busybox.tar");
}

/// Starts a container with a web server.
fn start(host: &Machine, name: &str) {
    let image = "docker.io/library/busybox:latest";
    let command = format!("echo nameserver 127.0.0.11 > /etc/resolv.conf; exec {SERVER}");
    host.sh(&format!(
        "ctr run -d --cni --env NAME={name} {image} {name} sh -c '{command}'"
    ));
}

/// Sends requests from `web2`.
fn expect_names_and_virtual_ip(hosts: &Hosts) {
    let host = &hosts.host2;
    let exec = "ctr task exec --exec-id client web2";
    let address = host.sh("swarm-bin attachment ls | grep -o '10\\.[0-9.]*'");

    let answer = format!("web1 answers {address}");
    expect_answers(host, exec, "http://web1", &[&answer]);
    host.eventually(&format!(
        "{exec} timeout 5 wget -qO- http://web | grep -x '{answer}'"
    ));
}
