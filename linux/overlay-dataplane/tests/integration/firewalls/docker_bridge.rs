//! Rules that name Docker's bridge, which our workloads do not pass.

use overlay_dataplane::health::check_docker_bridge_rules;

use super::*;

#[test(namespaces, programs("nft", "iptables-nft", "iptables-legacy"))]
fn a_drop_for_dockers_bridge_is_found_until_the_printed_rules_are_added() {
    for (script, added) in [
        (
            "iptables-nft -A DOCKER-USER -i docker_gwbridge -d 169.254.169.254 -m comment --comment 'no $way' -j DROP",
            "-d 169.254.169.254/32 -i swarm-gateway -m comment --comment 'no $way' -j DROP",
        ),
        (
            "iptables-nft -A DOCKER-USER -j RETURN -s 10.0.0.1; iptables-nft -A DOCKER-USER -o docker+ -j REJECT",
            "-I DOCKER-USER 2 -o swarm-ingress -j REJECT",
        ),
        (
            "for rule in 'INPUT -i swarm-gateway' 'DOCKER-USER -i docker_gwbridge'; do iptables-nft -A $rule -j DROP; done",
            "-I DOCKER-USER -i swarm-gateway -j DROP",
        ),
        (
            "for rule in '-d 192.0.2.1 -j RETURN' '-j DROP'; do iptables-nft -A DOCKER-USER -i docker_gwbridge $rule; done",
            "2 -i swarm-gateway -j DROP; iptables-nft -I DOCKER-USER -d 192.0.2.1/32 -i swarm-gateway -j RETURN",
        ),
        (
            "iptables-legacy -N deny; iptables-legacy -A deny -j DROP; iptables-legacy -A INPUT -i docker_gwbridge -j deny",
            "iptables-legacy -I INPUT -i swarm-gateway -j deny",
        ),
        (
            "nft 'table inet own { chain f { type filter hook forward priority 0; counter; tcp dport 25 oifname { docker0, docker_gwbridge } drop; }; }'",
            "index 1 'tcp dport 25 oifname vg.* drop'",
        ),
    ] {
        let host = NetNs::create().unwrap();
        shell(&host, &format!("{DOCKER}; {script}"));

        let remedy = check(&host).unwrap().remedy;
        assert!(remedy.contains(added), "{remedy}");
        shell(&host, command_in(&remedy));
        assert_eq!(check(&host), None, "{script}");
    }
}

#[test(namespaces, programs("iptables-nft"))]
fn dockers_own_rules_and_harmless_ones_are_not_reported() {
    let host = NetNs::create().unwrap();
    shell(&host, DOCKER);
    shell(
        &host,
        "add='iptables-nft -A'
        iptables-nft -N DOCKER
        $add DOCKER ! -i docker_gwbridge -o docker_gwbridge -j DROP
        $add FORWARD -o docker_gwbridge -j DOCKER
        $add FORWARD -i docker_gwbridge -o docker_gwbridge -j DROP
        $add DOCKER-USER -i docker_gwbridge -j ACCEPT
        $add DOCKER-USER -i docker0 -j DROP
        $add DOCKER-USER ! -i docker_gwbridge -j DROP",
    );
    assert_eq!(check(&host), None);
}

fn check(host: &NetNs) -> Option<Finding> {
    host.run(check_docker_bridge_rules).unwrap().unwrap()
}
