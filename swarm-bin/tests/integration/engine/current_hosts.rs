//! What current distributions have: an engine that refuses old clients, and firewalld.

use test_harness::cannot_run;

use super::Host;
use crate::machine::{Machine, Site};

#[test(slow, root)]
fn an_old_client_gets_a_complete_answer_or_an_error() {
    let host = Host::with_swarm("docker-stable");
    host.sh("docker volume create of-engine; docker network create -d overlay of-swarm");

    for (path, parts) in [
        ("version", [r#""MinAPIVersion":"1.44""#, "status 200"]),
        ("services", ["[]", "status 200"]),
        ("networks", [r#""Name":"bridge""#, "of-swarm"]),
        (
            "events?since=1&until=$(($(date +%s) + 1))",
            ["of-engine", "of-swarm"],
        ),
        ("containers/json", ["version is 1.44", "status 400"]),
        ("volumes", ["version is 1.44", "status 400"]),
    ] {
        let answer = host.sh(&format!(
            "curl -sS -w 'status %{{http_code}}' --unix-socket /run/swarm-bin.sock \
             \"http://swarm/v1.24/{path}\""
        ));
        assert!(parts.iter().all(|part| answer.contains(part)), "{answer}");
    }
}

#[test(slow, root)]
fn firewalld_works_as_installed() {
    let site = Site::new();
    let host = site.add_machine("host", &["docker-stable"]);
    let outside = site.add_machine("outside", &[]);
    host.sh("ip address add fd99::1/64 dev eth1 nodad");
    outside.sh("ip address add fd99::2/64 dev eth1 nodad");
    outside.start("web", "busybox httpd -f -h /var/lib/www");
    host.start("web", "busybox httpd -f -p 81 -h /var/lib/www");
    outside.eventually("curl -fsS -m 2 192.168.99.1:81");

    host.start_daemon();
    host.sh("swarm-bin swarm init --advertise-addr eth1
         swarm-bin service create -d --name web -p 8080:8080 hello");
    let expect_traffic = || {
        host.eventually("swarm-bin enter web.1 -- curl -fsS -m 2 192.168.99.2");
        outside.eventually("curl -fsS -m 2 192.168.99.1:8080; curl -fsS -m 2 '[fd99::1]:8080'");
    };
    expect_traffic();

    host.write("/run/dbus/bus.conf", BUS);
    host.sh("dbus-daemon --config-file /run/dbus/bus.conf --fork > /dev/null 2>&1");
    start_firewalld(&host);

    // dockerd does not run, so the input rules decide in both IP versions.
    host.eventually("swarm-bin doctor | grep -- 'firewall-cmd --permanent --add-port=8080/tcp'");
    outside.sh("! curl -m 2 192.168.99.1:8080 && ! curl -m 2 '[fd99::1]:8080'");
    host.sh("firewall-cmd --permanent --add-port=8080/tcp; firewall-cmd --reload");
    expect_traffic();

    host.stop("firewalld", "TERM");
    start_firewalld(&host);
    expect_traffic();
    host.eventually("swarm-bin info > /run/info 2>&1; ! grep -i firewall /run/info");

    // The host's own ports are still closed to others, and the swarm's to tasks.
    outside.sh("! curl -m 2 192.168.99.1:81");
    host.sh("swarm-bin enter web.1 -- sh -c '! busybox nc -w 1 192.168.99.1 2377 -e true'");

    host.sh("swarm-bin swarm leave --force");
    host.eventually(
        "nft list table inet firewalld > /run/rules
         ! grep -rE 'swarm-|vg\\.' /run/rules /etc/firewalld",
    );
    host.sh("! ip -6 rule | grep iif");
}

fn start_firewalld(host: &Machine) {
    host.start("firewalld", "firewalld --nofork");
    host.eventually(
        "sleep 0.5; nft list chain inet firewalld filter_FORWARD; firewall-cmd --state",
    );
    if !host
        .sh("nft list table inet firewalld")
        .contains("flags owner")
    {
        cannot_run("needs the locked tables of Linux 6.9");
    }
}

/// A system bus that needs no user account of its own.
const BUS: &str = r#"<busconfig>
  <listen>unix:path=/run/dbus/system_bus_socket</listen>
  <policy context="default">
    <allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/>
  </policy>
</busconfig>"#;
