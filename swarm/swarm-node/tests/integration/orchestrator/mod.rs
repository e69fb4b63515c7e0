//! The example `orchestrator` gives its own containers and virtual machines a complete network.

mod fleet;
mod programs;
mod qemu;

use std::{
    collections::BTreeSet,
    fs::File,
    io::{Read, Write},
    net::IpAddr,
    os::fd::AsFd,
    process::Command,
    time::Duration,
};

use overlay_dataplane::host::link_index;
use overlay_lab::{Guest, GuestSettings};
use overlay_linux::{netns::NetNs, userspace::PacketSocket};
use test_harness::{example, require_tun, wait_for, wait_until};

use self::{
    fleet::{Fleet, Job},
    programs::{ask, connect, resolve, serve},
    qemu::Qemu,
};
use crate::client::UdpClient;

/// A host starts its jobs one after the other, with several programs for each.
const TIMEOUT: Duration = Duration::from_secs(30);
const JOBS: [&str; 6] = [
    "web-1 app",
    "web-2 app",
    "web-3 app",
    "web-4 app",
    "client app",
    "report batch",
];
const SERVERS: [&str; 4] = ["web-1", "web-2", "web-3", "web-4"];
const ALL_MEMBERS: [&str; 5] = ["web-1", "web-2", "web-3", "web-4", "web-vm"];

#[test(slow, namespaces, programs("flock", "ip", "unshare", "nsenter"))]
fn the_demo_survives_power_cuts_of_the_leader_and_of_all_hosts() {
    let output = Command::new(example("swarm-node", "orchestrator"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");

    let story = String::from_utf8(output.stdout).unwrap();
    let results: Vec<&str> = story.lines().filter(|line| line.contains("8080")).collect();
    let expected = [(3, 3), (4, 2), (5, 3), (5, 3)]
        .map(|(jobs, hosts)| format!("  {jobs} jobs answer on port 8080 of {hosts} hosts"));
    assert_eq!(results, expected, "{story}");
}

#[test(slow, namespaces, programs("flock", "ip", "unshare", "nsenter"))]
fn containers_have_names_vips_encryption_published_ports_and_isolation() {
    let mut fleet = Fleet::new();
    let early = UdpClient::new(fleet.client.netns(), (fleet.hosts[1].addr(), 8080).into());
    assert_eq!(early.request(), None);

    fleet.start();
    start_containers(&fleet);
    let client = fleet.job("client");
    let server = fleet.job("web-1");

    // Names and the VIP, also for a member itself.
    expect_name(&client.netns(), &client, "web-1", &[server.addr()]);
    let vip = vip(&client.netns(), &client);
    expect_members(&client.netns(), (vip, 80), client.addr(), &SERVERS);
    expect_members(&server.netns(), (vip, 80), server.addr(), &SERVERS);

    expect_encryption(&fleet, &client);
    expect_published_port(&fleet, &SERVERS);
    wait_until("a UDP client from before is served", TIMEOUT, || {
        early.request().is_some()
    });

    // Another network, although all hosts route for both.
    let other = fleet.job("report");
    serve(&other.netns(), "report");
    let outside = fleet.client.addr();
    serve(fleet.client.netns(), "outside");
    wait_until("the other network has a way out", TIMEOUT, || {
        ask(&other.netns(), (outside, 80)).is_some()
    });
    for addr in SERVERS.map(|name| fleet.job(name).addr()) {
        assert_eq!(ask(&other.netns(), (addr, 80)), None);
    }
    assert_eq!(ask(&client.netns(), (other.addr(), 80)), None);
    expect_name(&other.netns(), &other, "web-1", &[]);
}

#[test(slow, namespaces, programs("flock", "ip", "unshare", "nsenter"))]
fn the_clients_of_a_removed_container_move_to_the_others() {
    let mut fleet = Fleet::new();
    fleet.start();
    fleet.submit(&["web-1 app", "client app"]);
    serve(&fleet.job("web-1").netns(), "web-1");
    let client = fleet.job("client");
    let vip = vip(&client.netns(), &client);

    // Each of them keeps its socket, and so its conntrack entry.
    let mut udp_clients = vec![UdpClient::new(&client.netns(), (vip, 80).into())];
    for host in &fleet.hosts {
        let to = (host.addr(), 8080).into();
        udp_clients.push(UdpClient::new(fleet.client.netns(), to));
    }
    expect_udp_server(&udp_clients, "web-1");

    fleet.submit(&["web-2 app"]);
    fleet.ask(0, "remove web-1");
    serve(&fleet.job("web-2").netns(), "web-2");
    wait_until("web-1 is removed", TIMEOUT, || {
        fleet.find_job("web-1").is_none()
    });

    expect_udp_server(&udp_clients, "web-2");
    expect_members(&client.netns(), (vip, 80), client.addr(), &["web-2"]);
    expect_published_port(&fleet, &["web-2"]);
    expect_name(&client.netns(), &client, "web-1", &[]);
}

#[test(slow, namespaces, programs("flock", "ip", "unshare", "nsenter"))]
fn the_jobs_of_a_lost_host_start_on_the_others() {
    let mut fleet = Fleet::new();
    fleet.start();
    start_containers(&fleet);
    fleet.ask(0, "submit broken batch /missing");
    wait_until("the workers report back", TIMEOUT, || {
        let reports = fleet.ask(0, "jobs");
        reports.matches("running").count() == JOBS.len() && reports.contains("failed: /missing")
    });
    let before = SERVERS.map(|name| fleet.job(name));

    let lost = before.iter().map(|job| job.host).find(|host| *host != 0);
    let lost = lost.expect("a worker has a job");
    fleet.lose_host(lost);

    for (name, former) in SERVERS.into_iter().zip(before) {
        if former.host == lost {
            serve(&fleet.job(name).netns(), name);
        } else {
            assert_eq!(fleet.job(name).status.id(), former.status.id());
        }
    }
    let client = &fleet.client;
    let to = (fleet.hosts[0].addr(), 8080);
    expect_members(client.netns(), to, client.addr(), &SERVERS);
}

#[test(slow, namespaces, programs("flock", "ip", "unshare", "nsenter"))]
fn containers_and_a_guest_keep_their_network_when_all_orchestrators_are_killed() {
    require_tun();
    let mut fleet = Fleet::new();
    fleet.start();
    start_containers(&fleet);
    fleet.submit(&["web-vm app"]);

    let vm = fleet.job("web-vm");
    let guest = Guest::start(fleet.hosts[vm.host].netns(), &vm.status.interface).unwrap();
    let configured = guest.configure(&GuestSettings {
        mac: vm.status.mac.octets(),
        addresses: vm.status.addresses.clone(),
        gateways: vm.status.gateways.clone(),
        mtu: vm.status.mtu,
    });
    configured.unwrap();
    serve(guest.netns(), "web-vm");
    expect_network_of_guest(&fleet, &guest);

    fleet.kill();
    fleet.start();

    assert_eq!(fleet.job("web-vm").status.id(), vm.status.id());
    expect_network_of_guest(&fleet, &guest);
}

#[test(
    slow,
    namespaces,
    programs("flock", "ip", "unshare", "nsenter", "overlay-test-guest")
)]
fn a_real_guest_has_names_vips_and_published_ports() {
    require_tun();
    let mut fleet = Fleet::new();
    fleet.start();
    fleet.submit(&["db app", "web-1 app", "web-vm app"]);
    let db = fleet.job("db");
    serve(&fleet.job("web-1").netns(), "web-1");

    let vm = fleet.job("web-vm");
    let mut guest = Qemu::boot(&fleet.hosts[vm.host], &vm.status);
    guest.run(
        "mkdir -p /www/cgi-bin; cd /www; dd if=/dev/zero of=long bs=1000 count=300; \
         printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' > cgi-bin/client; chmod +x cgi-bin/client; \
         httpd -p 0.0.0.0:80",
    );

    // The guest resolves the service, and the server behind the VIP sees the guest's address.
    wait_until("the guest reaches the VIP", TIMEOUT, || {
        guest.run("timeout 2 nc web 80") == format!("web-1 {}", vm.addr())
    });

    expect_name(&db.netns(), &db, "web-vm", &[vm.addr()]);
    let seen = get(&db.netns(), (vm.addr(), 80), "/cgi-bin/client");
    assert_eq!(seen.trim(), db.addr().to_string());

    fleet.ask(0, "remove web-1");
    wait_until("web-1 is removed", TIMEOUT, || {
        fleet.find_job("web-1").is_none()
    });
    for host in &fleet.hosts {
        let to = (host.addr(), 8080);
        let seen = get(fleet.client.netns(), to, "/cgi-bin/client");
        assert_eq!(seen.trim(), "192.0.2.99");
        assert_eq!(get(fleet.client.netns(), to, "/long").len(), 300_000);
    }
}

/// Starts all jobs but the virtual machine.
fn start_containers(fleet: &Fleet) {
    fleet.submit(&JOBS);
    for name in SERVERS {
        serve(&fleet.job(name).netns(), name);
    }
}

fn expect_network_of_guest(fleet: &Fleet, guest: &Guest) {
    let vm = fleet.job("web-vm");
    let client = fleet.job("client");
    expect_name(&client.netns(), &client, "web-vm", &[vm.addr()]);
    expect_name(guest.netns(), &vm, "client", &[client.addr()]);

    let vip = vip(guest.netns(), &vm);
    expect_members(&client.netns(), (vip, 80), client.addr(), &ALL_MEMBERS);
    expect_published_port(fleet, &ALL_MEMBERS);

    // A guest that reaches itself sees the address of its router.
    let mut expected = answers(&SERVERS, vm.addr());
    expected.insert(format!("web-vm {}", vm.status.dns_server));
    expect_answers(guest.netns(), (vip, 80), expected);
}

/// The answers of a server on another host are not readable on the wire.
fn expect_encryption(fleet: &Fleet, client: &Job) {
    let server = SERVERS
        .into_iter()
        .map(|name| fleet.job(name))
        .find(|server| server.host != client.host)
        .unwrap();

    let capture = fleet.hosts[client.host].run(|| {
        let index = link_index(&"eth1".parse().unwrap()).unwrap().unwrap();
        PacketSocket::open(index).unwrap()
    });
    let mut capture = File::from(capture.unwrap().as_fd().try_clone_to_owned().unwrap());
    let answer = wait_for("the server answers", TIMEOUT, || {
        ask(&client.netns(), (server.addr(), 80))
    });

    // The UDP destination port follows the headers for offloads, Ethernet and IPv4.
    let mut tunnel_packets = 0;
    let mut buffer = vec![0; 70_000];
    while let Ok(len) = capture.read(&mut buffer) {
        let frame = &buffer[..len];
        assert!(
            !frame
                .windows(answer.len())
                .any(|window| window == answer.as_bytes())
        );
        if frame.get(46..48) == Some(&4789_u16.to_be_bytes()) {
            tunnel_packets += 1;
        }
    }
    assert!(tunnel_packets >= 2, "{tunnel_packets} packets");
}

fn expect_published_port(fleet: &Fleet, members: &[&str]) {
    let client = &fleet.client;
    for host in &fleet.hosts {
        expect_members(client.netns(), (host.addr(), 8080), client.addr(), members);
    }
}

/// Exactly these servers answer, and see the address `client`.
#[track_caller]
fn expect_members(from: &NetNs, to: (IpAddr, u16), client: IpAddr, members: &[&str]) {
    expect_answers(from, to, answers(members, client));
}

fn answers(members: &[&str], client: IpAddr) -> BTreeSet<String> {
    members
        .iter()
        .map(|member| format!("{member} {client}"))
        .collect()
}

/// Waits for a series of connections of which none fails, and which gets exactly these answers.
#[track_caller]
fn expect_answers(from: &NetNs, to: (IpAddr, u16), expected: BTreeSet<String>) {
    wait_until(&format!("{to:?} answers {expected:?}"), TIMEOUT, || {
        let seen: Option<BTreeSet<String>> = (0..18).map(|_| ask(from, to)).collect();
        seen.as_ref() == Some(&expected)
    });
}

#[track_caller]
fn expect_udp_server(clients: &[UdpClient], server: &str) {
    for client in clients {
        wait_until(&format!("{server} answers UDP"), TIMEOUT, || {
            client
                .request()
                .is_some_and(|answer| answer.starts_with(server))
        });
    }
}

#[track_caller]
fn expect_name(from: &NetNs, job: &Job, name: &str, expected: &[IpAddr]) {
    wait_until(&format!("{name} is {expected:?}"), TIMEOUT, || {
        resolve(from, job.status.dns_server, name).as_deref() == Some(expected)
    });
}

fn vip(from: &NetNs, job: &Job) -> IpAddr {
    wait_for("the service has a name", TIMEOUT, || {
        resolve(from, job.status.dns_server, "web")?.pop()
    })
}

/// The content of an HTTP resource.
fn get(from: &NetNs, to: (IpAddr, u16), path: &str) -> String {
    wait_for(&format!("{to:?} serves {path}"), TIMEOUT, || {
        let mut stream = connect(from, to)?;
        stream.set_read_timeout(Some(TIMEOUT)).ok()?;
        write!(stream, "GET {path} HTTP/1.0\r\n\r\n").ok()?;

        let answer = std::io::read_to_string(stream).ok()?.replace('\r', "");
        Some(answer.split_once("\n\n")?.1.to_owned())
    })
}
