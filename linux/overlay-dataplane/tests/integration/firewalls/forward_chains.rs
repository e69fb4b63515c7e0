//! The forward chains see a connection to the mesh as they do under Docker.

use overlay_dataplane::health::check_mesh_ports;
use test_harness::cannot_run;

use super::*;
use crate::{
    cluster::block_on,
    host_settings::{add_link, publish},
    programs::ask_again,
};

#[test(root, programs("nft", "iptables-nft"))]
fn rules_for_private_ranges_and_published_ports_close_the_mesh() {
    let site = Site::new();

    site.set_rules(UFW_DOCKER);
    site.expect_open(&[], &PORTS);
    site.set_rules(NAMED_SET);
    site.expect_open(&[], &[]);

    // A host port shows its target, as in Docker.
    site.set_rules(&forward_chain("th dport { 8081, 8083 } drop"));
    site.expect_open(&[HOST_PORT, LOCAL], &[HOST_PORT, LOCAL]);
    site.set_rules(&forward_chain(
        "meta l4proto { tcp, udp } ct original proto-dst 8082 drop",
    ));
    site.expect_open(&[HOST_PORT, REMOTE], &[HOST_PORT, REMOTE]);

    // The kernel only rejects a packet whose checksums are right.
    for reject in ["reject", "meta l4proto tcp reject with tcp reset"] {
        site.set_rules(&forward_chain(&format!("th dport 8083 {reject}")));
        site.expect_error(IPV4, ErrorKind::ConnectionRefused);
        site.expect_error(IPV6, ErrorKind::ConnectionRefused);
    }

    site.set_rules(&forward_chain("ip daddr 172.18.0.2 drop"));
    site.expect_open(&[HOST_PORT], &PORTS);
    let answer = ask(&site.cluster.client, ip(IPV6), REMOTE);
    assert_eq!(answer.unwrap(), "web fd99::99");
}

#[test(root, programs("nft", "iptables-nft"))]
fn later_packets_are_only_rewritten_for_rules_that_could_tell() {
    let site = Site::new();
    let stream = connect(&site.cluster.client, ip(IPV4), REMOTE).unwrap();
    let expect_rewriting = |expected: bool| {
        wait_until("the chain follows the firewall", TIMEOUT, || {
            let chain = shell(site.host(), "nft list chain ip swarm-mesh before-firewall");
            chain.contains("established") == expected
        });
    };

    // The rule is meant for another service, which publishes the port that is this one's target.
    site.set_rules(&forward_chain("tcp dport 80 drop"));
    expect_rewriting(true);
    assert_eq!(ask_again(&stream).unwrap(), "web 192.0.2.99");

    let harmless = "iptables-nft -A DOCKER-USER -d 169.254.169.254 -p tcp --syn -j DROP
        iptables-nft -A DOCKER-FORWARD -d 172.17.0.2 -p tcp --dport 80 -j ACCEPT";
    site.set_rules(&format!("{DOCKER}; {harmless}"));
    expect_rewriting(false);

    // The first packet needs no help from the data plane.
    block_on(site.cluster.planes[0].stop());
    shell(
        site.host(),
        "iptables-nft -A DOCKER-USER -p tcp --dport 8083 -j REJECT",
    );
    site.expect_error(IPV4, ErrorKind::ConnectionRefused);
}

#[test(slow, root, programs("nft", "iptables-nft"))]
fn the_notes_have_the_rules_that_open_the_ports() {
    let site = Site::new();
    site.set_rules(UFW_DOCKER);
    site.follow_notes(1);
}

#[test(slow, namespaces, programs("nft"))]
fn the_default_of_the_administrators_own_table_closes_ports_but_not_the_way_out() {
    let site = Site::new();
    site.set_rules(&forward_chain("policy drop"));
    site.expect_open(&[], &[]);

    serve(&site.cluster.client, "outside");
    expect("outside 192.0.2.10", || {
        ask(&site.workloads[0], ip("192.0.2.99"), 80)
    });
    site.follow_notes(2);
}

#[test(slow, ordinary_user, programs("ip", "iptables-nft"))]
fn in_a_user_namespace_ufw_docker_is_reported_with_a_rule_that_closes_the_port() {
    require_kernel_that_forbids_rewriting();
    let cluster = Cluster::new(2);
    publish(&cluster, 1);
    let host = cluster.hosts[0].netns();

    // The rules only apply to the public interface, which does not lead to the other host.
    let client = add_link(host, "public", "203.0.113");
    shell(host, "ip route add default via 203.0.113.2");
    shell(host, &UFW_DOCKER.replace("FORWARD", "FORWARD -i public"));
    expect("web 203.0.113.2", || ask(&client, ip("203.0.113.1"), 8080));

    let find = || {
        let findings = cluster.planes[0].findings();
        findings
            .into_iter()
            .find(|finding| finding.cause == Cause::OpenMeshPorts)
    };
    wait_until("the rules are reported", TIMEOUT, || find().is_some());

    shell(host, command_in(&find().unwrap().remedy));
    assert!(connect(&client, ip("203.0.113.1"), 8080).is_err());
    wait_until("the finding ends", TIMEOUT, || find().is_none());
}

#[test(ordinary_user, programs("iptables-nft", "nft"))]
fn in_a_user_namespace_only_firewalls_that_miss_the_mesh_are_reported() {
    require_kernel_that_forbids_rewriting();
    for (script, misses_mesh) in [
        (UFW_DOCKER.to_owned(), true),
        (format!("{UFW_DOCKER}; iptables-nft -P FORWARD DROP"), true),
        ("iptables-nft -P FORWARD DROP".to_owned(), false),
        (NAMED_SET.to_owned(), true),
        (
            forward_chain("ip daddr 172.16.0.0/12 tcp dport 5432 drop"),
            true,
        ),
        (
            forward_chain("meta length 77 accept; ip daddr 172.16.0.0/12 drop"),
            true,
        ),
        (forward_chain("ip daddr 169.254.169.254 drop"), false),
        (forward_chain("tcp dport 5432 drop"), false),
        (forward_chain("ct state new drop"), false),
    ] {
        let host = NetNs::create().unwrap();
        let check = || host.run(check_mesh_ports).unwrap().unwrap();
        shell(&host, &script);
        assert_eq!(check().is_some(), misses_mesh, "{script}");

        if let Some(finding) = check() {
            shell(&host, command_in(&finding.remedy));
            assert_eq!(check(), None, "{script}");
        }
    }
}

fn require_kernel_that_forbids_rewriting() {
    let script = format!(
        "{} && echo allowed || true",
        forward_chain("tcp dport set 1")
    );
    if shell(&NetNs::create().unwrap(), &script).contains("allowed") {
        cannot_run("needs Linux 6.18.44, which restricts user namespaces");
    }
}

fn forward_chain(rules: &str) -> String {
    format!(
        "nft 'table inet own {{ chain forward {{ type filter hook forward priority 0; {rules}; }}; }}'"
    )
}

/// The shape of ufw-docker's rules: exceptions first, and then a chain that logs and drops.
const UFW_DOCKER: &str = "
    add='iptables-nft -A'
    iptables-nft -N DOCKER-USER; iptables-nft -N deny
    $add FORWARD -j DOCKER-USER
    $add deny -m limit --limit 3/min
    $add deny -j DROP
    for range in 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16; do $add DOCKER-USER -s $range -j RETURN; done
    for range in 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16; do
        $add DOCKER-USER -d $range -p tcp --syn -j deny
        $add DOCKER-USER -d $range -p udp --dport 0:32767 -j deny
    done
    $add DOCKER-USER -j RETURN";

const NAMED_SET: &str = "nft 'table inet own {
    set private { type ipv4_addr; flags interval; elements = { 10.0.0.0/8, 172.16.0.0/12 }; }
    chain forward { type filter hook forward priority 0; ip daddr @private ct state new drop; ip6 daddr fc00::/7 ct state new drop; }
}'";
