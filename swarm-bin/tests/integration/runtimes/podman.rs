//! Podman 4 with CNI, and Podman 5 with netavark.

use super::guide::Guide;
use super::{Hosts, SERVER, expect_answers};
use crate::machine::Machine;

/// Makes each of these functions a test with Podman 5, and one of the given tier with Podman 4.
macro_rules! test_with_both_versions {
    ($($scenario:ident: $tier:ident),* $(,)?) => {
        mod cni {
            $(#[test($tier, root)]
            fn $scenario() {
                super::$scenario("podman4");
            })*
        }

        mod netavark {
            $(#[test(slow, root)]
            fn $scenario() {
                super::$scenario("podman5");
            })*
        }
    };
}

test_with_both_versions!(
    the_guide_works_as_printed: slow,
    containers_have_names_a_way_out_and_host_ports: variant,
    members_share_the_virtual_ip_and_the_published_port: variant,
    only_an_encrypted_network_hides_its_traffic: variant,
    networks_are_connected_and_disconnected_while_a_container_runs: variant,
    a_container_can_also_have_a_bridge_of_podman: variant,
    addresses_survive_reload_and_restart: variant,
    a_reboot_frees_the_addresses_and_containers_start_again: variant,
    containers_work_and_can_be_removed_while_the_daemon_is_down: variant,
    a_refused_container_gets_the_reason_and_leaves_nothing: variant,
);

fn the_guide_works_as_printed(podman: &str) {
    let hosts = Hosts::boot(podman);

    Guide::set_up(include_str!("../../../../docs/podman.md"), &hosts).finish();

    hosts.expect_nothing_left();
}

fn containers_have_names_a_way_out_and_host_ports(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts {
        host1,
        host2,
        client,
    } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    client.start("httpd", &format!("NAME=outside busybox {SERVER}"));

    start(
        host1,
        "db",
        "--network app --network-alias store --ip 10.7.0.11",
    );
    start(host2, "web", "--network app --ip 10.7.0.12 -p 8081:80");
    host2.sh("podman pod create --name shop --network app --infra-image busybox --infra-command 'sleep 999'");
    start(host2, "in-pod", "--pod shop");

    expect(host2, "web", "db", "db answers 10.7.0.12");
    expect(host2, "web", "store", "db answers 10.7.0.12");
    expect(host1, "db", "web", "web answers 10.7.0.11");
    expect(host1, "db", "shop", "in-pod answers 10.7.0.11");
    expect(host2, "web", "192.168.99.3", "outside answers 192.168.99.2");

    let answer = ["web answers 192.168.99.3"];
    expect_answers(client, "busybox", "http://192.168.99.2:8081", &answer);
    host2.consistently("curl -sS -m 5 http://192.168.99.2:8081 | grep 'web answers'");
    host2.consistently("curl -sS -m 5 http://127.0.0.1:8081 | grep 'web answers'");
    client.sh("! curl -sS -m 5 http://192.168.99.1:8081");

    host1.sh("podman rm -f -t 0 db");
    host2.eventually("! podman exec web timeout 2 nslookup -type=a db. | grep 10.7.0.11");
    host2.sh("podman pod rm -f -t 0 shop");
    remove_containers(&hosts);
}

fn members_share_the_virtual_ip_and_the_published_port(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts { host1, host2, .. } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    add_web(&hosts);

    start(host1, "web1", "--network app-web");
    start(host2, "web2", "--network app-web");

    // This container serves too, but its alias must neither make it a member nor get it the name.
    start(
        host2,
        "user",
        "--network app --network-alias web --ip 10.7.0.99",
    );
    let service = host1.sh("swarm-bin service inspect web");
    let answer = host2.eventually("podman exec user nslookup -type=a web. | grep -o '10\\.7\\..*'");
    assert!(service.contains(&format!("\"{answer}/24\"")), "{answer}");

    let both = ["web1 answers 10.7.0.99", "web2 answers 10.7.0.99"];
    expect_answers(host2, "podman exec user", "http://web", &both);
    hosts.expect_published(&["web1", "web2"]);

    let on_host2 = host1.sh("swarm-bin node ps host2 --format '{{.Name}}'");
    assert_eq!(on_host2, "web2");

    host2.sh("podman stop -t 0 web2");
    expect_answers(host2, "podman exec user", "http://web", &both[..1]);
    hosts.expect_published(&["web1"]);

    remove_containers(&hosts);
}

fn only_an_encrypted_network_hides_its_traffic(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts { host1, host2, .. } = &hosts;

    for (network, flags, is_readable) in [("plain", "", true), ("secret", "-o encrypted", false)] {
        hosts.add_network(network, flags);
        start(
            host1,
            &format!("{network}-db"),
            &format!("--network {network}"),
        );
        start(
            host2,
            &format!("{network}-web"),
            &format!("--network {network}"),
        );

        let wire = hosts.capture(|| {
            host2.eventually(&format!(
                "podman exec {network}-web timeout 5 wget -qO- http://{network}-db | grep 'db answers'"
            ));
        });

        assert!(wire.contains("> 192.168.99.2.4789"), "{wire}");
        assert_eq!(wire.contains("db answers"), is_readable, "{wire}");
        assert_eq!(wire.contains("GET /"), is_readable, "{wire}");
    }

    remove_containers(&hosts);
}

fn networks_are_connected_and_disconnected_while_a_container_runs(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts {
        host1,
        host2,
        client,
    } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    hosts.add_network("back", "--subnet 10.8.0.0/24 -o encrypted");
    client.start("httpd", &format!("NAME=outside busybox {SERVER}"));
    start(host1, "api", "--network app");
    start(host1, "db", "--network back --ip 10.8.0.11");
    start(host2, "web", "--network app --ip 10.7.0.12");
    host2.sh("! podman exec web timeout 2 wget -qO- http://10.8.0.11");

    host2.sh("podman network connect --ip 10.8.0.12 --alias front back web");
    expect(host2, "web", "api", "api answers 10.7.0.12");
    expect(host2, "web", "db", "db answers 10.8.0.12");
    expect(host1, "db", "front", "web answers 10.8.0.11");

    // Podman removes the DNS servers of this network from `resolv.conf`.
    host2.sh("podman network disconnect app web");
    expect(host2, "web", "db", "db answers 10.8.0.12");
    expect(host2, "web", "192.168.99.3", "outside answers 192.168.99.2");
    host2.sh("! podman exec web ip address | grep 10.7.0.12");

    host2.sh("podman network connect --ip 10.7.0.12 app web");
    host2.sh("podman network disconnect back web");
    expect(host2, "web", "api", "api answers 10.7.0.12");

    host2.sh("podman network disconnect app web");
    assert_eq!(
        host2.sh("podman exec web ip -o link | cut -d ' ' -f 2"),
        "lo:"
    );
    remove_containers(&hosts);
}

fn a_container_can_also_have_a_bridge_of_podman(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts {
        host1,
        host2,
        client,
    } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    client.start("httpd", &format!("NAME=outside busybox {SERVER}"));

    // Podman's own DNS server does not know our names, and may come first in `resolv.conf`.
    host2.sh("podman network create --disable-dns --subnet 10.89.0.0/24 local");
    start(host1, "db", "--network app --ip 10.7.0.11");
    start(host2, "cache", "--network local --ip 10.89.0.11 -p 8082:80");

    // With both from the start, and with each of them added later.
    start(
        host2,
        "both",
        "--network app:ip=10.7.0.21 --network local:ip=10.89.0.21 -p 8021:80",
    );
    start(
        host2,
        "bridge-first",
        "--network local:ip=10.89.0.22 -p 8022:80",
    );
    host2.sh("podman network connect --ip 10.7.0.22 app bridge-first");
    start(
        host2,
        "overlay-first",
        "--network app:ip=10.7.0.23 -p 8023:80",
    );
    host2.sh("podman network connect --ip 10.89.0.23 local overlay-first");

    for (name, number) in [("both", 21), ("bridge-first", 22), ("overlay-first", 23)] {
        expect(host2, name, "db", &format!("db answers 10.7.0.{number}"));
        expect(host1, "db", name, &format!("{name} answers 10.7.0.11"));
        expect(
            host2,
            name,
            "10.89.0.11",
            &format!("cache answers 10.89.0.{number}"),
        );
        expect(host2, name, "192.168.99.3", "outside answers 192.168.99.2");
        expect_host_port(&hosts, name, 8000 + number);
    }
    client.consistently("curl -sS -m 5 http://192.168.99.2:8082 | grep 'cache answers'");

    // Each network has a way out of its own.
    host2.sh("podman network disconnect local bridge-first");
    host2.sh("podman network disconnect app overlay-first");
    for (name, port) in [("bridge-first", 8022), ("overlay-first", 8023)] {
        expect(host2, name, "192.168.99.3", "outside answers 192.168.99.2");
        expect_host_port(&hosts, name, port);
    }

    remove_containers(&hosts);
}

fn addresses_survive_reload_and_restart(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts {
        host1,
        host2,
        client,
    } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    start(host1, "db", "--network app --ip 10.7.0.11");
    start(host2, "web", "--network app -p 8081:80");
    start(
        host2,
        "fixed",
        "--network app --ip 10.7.0.12 --mac-address 02:00:00:00:00:12",
    );
    let address = host2.sh("podman inspect -f '{{.NetworkSettings.Networks.app.IPAddress}}' web");
    expect(host2, "web", "db", &format!("db answers {address}"));

    // A new daemon finds Podman's socket at the host port.
    host2.stop("daemon", "TERM");
    host2.start_daemon();
    client.consistently("curl -sS -m 5 http://192.168.99.2:8081 | grep 'web answers'");

    host2.sh("podman network reload web");
    expect(host2, "web", "db", &format!("db answers {address}"));
    expect(host1, "db", "web", "web answers 10.7.0.11");
    client.consistently("curl -sS -m 5 http://192.168.99.2:8081 | grep 'web answers'");

    for command in [
        "podman restart -t 0 fixed",
        "podman stop -t 0 fixed; podman start fixed",
    ] {
        host2.sh(command);
        expect(host2, "fixed", "db", "db answers 10.7.0.12");
        expect(host1, "db", "fixed", "fixed answers 10.7.0.11");
        host2.sh("podman exec fixed ip link show eth0 | grep 02:00:00:00:00:12");
    }

    // systemd units replace their container, so the new one has another ID.
    host2.sh("podman rm -f -t 0 fixed");
    start(host2, "fixed", "--network app --ip 10.7.0.12");
    expect(host1, "db", "10.7.0.12", "fixed answers 10.7.0.11");

    remove_containers(&hosts);
}

fn a_reboot_frees_the_addresses_and_containers_start_again(podman: &str) {
    let mut hosts = Hosts::with_swarm(podman);
    hosts.add_network("app", "--subnet 10.7.0.0/24 -o encrypted");
    add_web(&hosts);
    start(&hosts.host1, "web1", "--network app-web --ip 10.7.0.11");
    start(&hosts.host2, "web2", "--network app-web --ip 10.7.0.12");
    start(&hosts.host2, "forgotten", "--network app --ip 10.7.0.13");
    hosts.expect_published(&["web1", "web2"]);

    // Unlike a real machine, this one has another MAC address after a reboot.
    let flush_arp_cache = "busybox ip neigh flush dev eth1";

    hosts.host2.reboot();
    hosts.client.sh(flush_arp_cache);
    hosts.host2.start_daemon();
    hosts.host2.sh("podman start web2");
    expect(&hosts.host1, "web1", "web2", "web2 answers 10.7.0.11");
    hosts.expect_published(&["web1", "web2"]);

    // Podman has sent no DEL for this container.
    hosts
        .host1
        .eventually("! swarm-bin network inspect app | grep forgotten");
    hosts
        .host1
        .eventually("podman run --rm --network app --ip 10.7.0.13 busybox true");

    hosts.host1.reboot();
    hosts.client.sh(flush_arp_cache);
    hosts.host1.start_daemon();
    hosts.host1.sh("podman start web1");
    expect(&hosts.host2, "web2", "web1", "web1 answers 10.7.0.12");
    hosts.expect_published(&["web1", "web2"]);

    remove_containers(&hosts);
}

fn containers_work_and_can_be_removed_while_the_daemon_is_down(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts { host1, host2, .. } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    start(host1, "db", "--network app --ip 10.7.0.11");
    start(host2, "web", "--network app --ip 10.7.0.12");
    start(host2, "old", "--network app -p 8081:80");
    expect(host2, "web", "db", "db answers 10.7.0.12");

    host2.stop("daemon", "KILL");
    expect(host2, "web", "10.7.0.11", "db answers 10.7.0.12");
    host2.sh("podman rm -f -t 0 old");
    let error = refusal(host2, "--network app");
    assert!(
        error.contains("start it with `swarm-bin daemon`"),
        "{error}"
    );

    host2.start_daemon();
    expect(host2, "web", "db", "db answers 10.7.0.12");
    expect(host1, "db", "web", "web answers 10.7.0.11");
    host2.eventually("! swarm-bin attachment ls | grep -w old");

    remove_containers(&hosts);
}

fn a_refused_container_gets_the_reason_and_leaves_nothing(podman: &str) {
    let hosts = Hosts::with_swarm(podman);
    let Hosts { host1, host2, .. } = &hosts;
    hosts.add_network("app", "--subnet 10.7.0.0/24");
    host1.sh("swarm-bin network create closed");
    host2.sh("swarm-bin plugins install closed missing");
    start(host1, "db", "--network app --ip 10.7.0.11");

    for (flags, reason) in [
        ("--network missing", "not found"),
        ("--network closed", "attachable"),
        ("--network app --ip 10.7.0.11", "10.7.0.11"),
        ("--network app --ip 10.9.0.11", "10.9.0.11"),
        ("--network app --network missing", "not found"),
    ] {
        let error = refusal(host2, flags);
        assert!(error.contains(reason), "{flags}: {error}");
    }

    remove_containers(&hosts);
}

#[test(slow, root)]
fn podman_5_creates_networks_and_selects_services_itself() {
    let hosts = Hosts::with_swarm("podman5");
    let Hosts { host1, host2, .. } = &hosts;
    host1.sh("swarm-bin plugins install");
    host2.sh("swarm-bin plugins install");
    let error = host2
        .run("podman network create -d overlay app")
        .expect_error();
    assert!(error.contains("manager"), "{error}");

    host1.sh("podman network create -d overlay -o encrypted --subnet 10.7.0.0/24 app");
    host2.sh("podman network create -d overlay app");
    hosts.add_service("web");
    start(host1, "db", "--network app --ip 10.7.0.11");
    start(host2, "web2", "--network app:service=web");

    let wire = hosts.capture(|| expect(host1, "db", "web", "web2 answers 10.7.0.11"));
    assert!(
        wire.contains("> 192.168.99.2.4789") && !wire.contains("answers"),
        "{wire}"
    );
    hosts.expect_published(&["web2"]);

    remove_containers(&hosts);
}

#[test(variant, root)]
fn doctor_reports_a_configuration_whose_ports_cannot_work() {
    let hosts = Hosts::with_swarm("podman4");
    let Hosts { host1, host2, .. } = &hosts;
    hosts.add_network("app", "");
    let configure = |plugins: &str| {
        let list = format!(r#"{{"cniVersion": "1.0.0", "name": "mine", "plugins": [{plugins}]}}"#);
        host2.write("/etc/cni/net.d/mine.conflist", &list);
    };

    configure(
        r#"{"type": "overlay", "network": "app"},
           {"type": "portmap", "capabilities": {"portMappings": true}}"#,
    );
    start(host2, "web", "--network mine -p 8081:80");
    host1.eventually("swarm-bin doctor | grep 'PROBLEM (host2).*mine.conflist.*portmap'");
    host2.sh("podman stop -t 0 web");

    configure(r#"{"type": "overlay", "network": "app"}"#);
    host2.sh("podman start web");
    host1.eventually("swarm-bin doctor | grep 'NOTE (host2).*portMappings.*mine.conflist'");

    configure(r#"{"type": "overlay", "network": "app", "capabilities": {"portMappings": true}}"#);
    host2.sh("podman restart -t 0 web");
    expect_host_port(&hosts, "web", 8081);
    host1.eventually("! swarm-bin doctor | grep mine.conflist");

    remove_containers(&hosts);
}

/// Starts a container with a web server.
fn start(host: &Machine, name: &str, flags: &str) {
    host.sh(&format!(
        "podman run -d --name {name} -e NAME={name} {flags} busybox {SERVER}"
    ));
}

/// Creates the service `web`, and the network `app-web` whose containers are its members.
fn add_web(hosts: &Hosts) {
    hosts.add_service("web");
    for node in hosts.nodes() {
        node.sh("swarm-bin plugins install app --service web");
    }
}

/// Waits until a request of a container to `server` gets this answer.
#[track_caller]
fn expect(host: &Machine, container: &str, server: &str, answer: &str) {
    let request = format!("podman exec {container} timeout 5 wget -qO- http://{server}");
    host.expect_output(&request, answer);
}

/// Waits until a container on `host2` answers at a port of that host, from outside and locally.
#[track_caller]
fn expect_host_port(hosts: &Hosts, container: &str, port: u16) {
    let request = format!("curl -sS -m 5 http://192.168.99.2:{port} | grep '{container} answers'");
    hosts.client.consistently(&request);
    hosts.host2.consistently(&request);
}

/// Returns the error of a container that must not start.
fn refusal(host: &Machine, flags: &str) -> String {
    let command = format!("podman run --rm {flags} busybox true");
    let error = host.run(&command).expect_error();
    println!("{}$ {command}\n{error}", host.name);
    error
}

fn remove_containers(hosts: &Hosts) {
    for node in hosts.nodes() {
        node.sh("podman rm --all -f -t 0");
    }
    hosts.expect_nothing_left();
}
