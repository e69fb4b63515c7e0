//! Docker's clients meet the input chains, except over IPv4 where dockerd manages the firewall.

use super::*;

#[test(namespaces, programs("nft", "iptables-nft"))]
fn a_default_deny_closes_ports_wherever_docker_has_no_dnat() {
    let site = Site::new();

    site.set_rules(DOCKER);
    site.expect_open(&PORTS, &PORTS);

    site.set_rules(&format!("{DOCKER}; {UFW}"));
    site.expect_open(&PORTS, &[LOCAL]);

    // `"iptables": false`
    site.set_rules(UFW);
    site.expect_open(&[LOCAL], &[LOCAL]);

    site.set_rules("");
    site.expect_open(&PORTS, &PORTS);
}

#[test(slow, namespaces, programs("nft"))]
fn ports_follow_the_devices_addresses_and_ports_of_input_rules() {
    let site = Site::new();

    for (rules, over_ipv4, over_ipv6) in INPUT_RULES {
        site.set_rules(&format!(
            "nft -f - <<END
            table inet own {{
                counter seen {{}}
                set banned {{ type ipv4_addr; elements = {{ $(seq -s , -f 10.1.%g.1 0 255) }}; }}
                chain input {{ type filter hook input priority 0; policy drop; {ESSENTIALS}; {rules}; }}
            }}\nEND"
        ));
        site.expect_open(over_ipv4, over_ipv6);
    }
}

#[test(namespaces, programs("nft", "iptables-nft"))]
fn a_refused_client_gets_the_firewalls_answer_and_never_another_program() {
    let site = Site::new();

    site.set_rules("iptables-nft -A INPUT -p tcp --dport 8083 -j REJECT");
    site.expect_error(IPV4, ErrorKind::ConnectionRefused);
    expect("web 192.0.2.10", || ask(site.host(), ip(IPV4), REMOTE));

    // Our translation assumes that the client has no mark, whereas the real chain accepts it.
    site.set_rules(
        "nft 'table inet own {
            chain marking { type filter hook prerouting priority mangle; meta mark set 7; }
            chain input { type filter hook input priority 0; meta mark 7 accept; th dport 8083 drop; }
        }'"
,
    );
    site.expect_open(&[HOST_PORT, LOCAL], &[HOST_PORT, LOCAL]);
    site.expect_error(IPV4, ErrorKind::TimedOut);
}

#[test(slow, namespaces, programs("nft", "iptables-nft", "iptables-legacy"))]
fn an_ordinary_client_meets_the_extensions_of_iptables() {
    let site = Site::new();

    for (rules, open) in [
        (
            ["-i eth+ -j DROP", "-i wg+ -j DROP", "! -i eth+ -j DROP"],
            &[LOCAL, REMOTE][..],
        ),
        (
            [
                "",
                "-m iprange ! --src-range 192.0.2.1-192.0.2.99 -j DROP",
                "-m mark ! --mark 1 -j DROP",
            ],
            &[HOST_PORT, LOCAL],
        ),
        (
            [
                "-m iprange --src-range 192.0.2.99-192.0.2.99 -j DROP",
                "-m pkttype --pkt-type unicast -j DROP",
                "",
            ],
            &[REMOTE],
        ),
        (
            [
                "-m recent --rcheck --name other -j DROP",
                "-m recent --set -j DROP",
                "",
            ],
            &[HOST_PORT, REMOTE],
        ),
    ] {
        let mut script = "iptables-legacy -F".to_owned();
        for protocol in ["tcp", "udp"] {
            for (port, rule) in PORTS.iter().zip(rules).filter(|(_, rule)| !rule.is_empty()) {
                script +=
                    &format!("; iptables-legacy -A INPUT -p {protocol} --dport {port} {rule}");
            }
        }

        // Only the change of nf_tables that follows is announced.
        shell(site.host(), &script);
        site.set_rules("");
        site.expect_open(open, &PORTS);
    }
}

#[test(slow, root, programs("nft", "iptables-nft", "ipset"))]
fn long_lists_ban_and_admit_clients() {
    let site = Site::new();

    site.set_rules(
        "list=$(seq 0 19999 | awk '{ printf \"10.%d.%d.%s, \", $1 / 200, $1 % 200, $1 % 2 ? 1 : \"0/25\" }')
        nft -f - <<END
        table inet own {
            set banned { type ipv4_addr; flags interval; elements = { $list 192.0.2.96/29 }; }
            chain input { type filter hook input priority 0; th dport 8082 ip saddr @banned drop; }
        }\nEND",
    );
    site.expect_open(&[HOST_PORT, REMOTE], &PORTS);

    site.set_rules(
        "ipset create friends hash:net family inet6; ipset add friends fd99::90/124
        ipset create banned hash:ip; ipset add banned 192.0.2.98
        iptables-nft -A INPUT -m set --match-set banned src -j DROP
        ip6tables-nft -A INPUT -m set --match-set friends src -j ACCEPT
        for protocol in tcp udp; do ip6tables-nft -A INPUT -p $protocol --dport 8081:8083 -j DROP; done",
    );
    site.expect_open(&PORTS, &PORTS);

    // The kernel does not announce the change of an ipset, but it does that of a table.
    shell(
        site.host(),
        "ipset add banned 192.0.2.99; ipset flush friends; nft add table ip other",
    );
    site.expect_open(&[], &[]);
}

#[test(slow, namespaces, programs("nft", "iptables-nft"))]
fn the_rule_of_a_note_lifts_no_ban() {
    let site = Site::new();
    site.set_rules(
        "iptables-nft -A INPUT -s 192.0.2.99 -j DROP
        iptables-nft -A INPUT -d 192.0.2.10 -p tcp --dport 8081 -j DROP",
    );

    wait_until("the closed port is reported", TIMEOUT, || {
        !site.notes().is_empty()
    });
    shell(site.host(), command_in(&site.notes()[0].remedy));
    wait_until("the note ends", TIMEOUT, || site.notes().is_empty());
    site.expect_open(&[], &PORTS);
}

#[test(namespaces, programs("nft"))]
fn rules_that_the_kernel_rejects_in_translation_close_the_ports_and_are_reported() {
    let site = Site::new();

    // The chains are nested as deeply as the kernel allows, and the translation needs one more level.
    let mut script = "nft 'table ip filter { chain c15 { tcp dport 22 drop; };".to_owned();
    for level in (1..15).rev() {
        script += &format!("chain c{level} {{ jump c{}; }};", level + 1);
    }
    shell(
        site.host(),
        &(script + "chain input { type filter hook input priority 0; jump c1; }; }'"),
    );

    site.expect_open(&[], &PORTS);
    let report = site.cluster.sync(0);
    assert!(
        report.failures[0].to_string().contains("input rules"),
        "{report:?}"
    );

    site.set_rules("");
    site.expect_open(&PORTS, &PORTS);
}

#[test(namespaces, programs("ip", "nft"))]
fn a_host_without_ipv6_addresses_accepts_rules_for_both_versions() {
    let cluster = Cluster::with_prepared_hosts(1, |_, host| {
        let rules = "table inet own { chain input { type filter hook input priority 0; tcp dport 22 drop; }; }";
        shell(
            host.netns(),
            &format!("ip -6 address flush dev eth1; nft '{rules}'"),
        );
    });

    crate::host_settings::publish(&cluster, 0);
    assert_eq!(cluster.sync(0).failures, []);
    expect("web 192.0.2.99", || ask(&cluster.client, ip(IPV4), 8080));
}

#[test(slow, namespaces, programs("nft", "iptables-nft"))]
fn the_notes_have_the_rules_that_open_the_ports() {
    let site = Site::new();
    site.set_rules(UFW);
    site.follow_notes(2);
}

/// Rules under a default deny, with the ports that they open over IPv4 and over IPv6.
const INPUT_RULES: &[(&str, &[u16], &[u16])] = &[
    (
        "th dport { 8081, 8083-8090 } accept",
        &[HOST_PORT, REMOTE],
        &[HOST_PORT, REMOTE],
    ),
    (
        "th dport != 8082 counter name seen accept",
        &[HOST_PORT, REMOTE],
        &[HOST_PORT, REMOTE],
    ),
    ("ip saddr 192.0.2.0/24 accept", &PORTS, &[]),
    (
        "meta l4proto . th dport { tcp . 8081, udp . 8081 } accept",
        &[HOST_PORT],
        &[HOST_PORT],
    ),
    (
        "ip6 saddr . th dport { fd99::/64 . 8082-8083, fd98::/64 . 8081 } accept",
        &[],
        &[LOCAL, REMOTE],
    ),
    (
        "ip saddr . th dport vmap { 192.0.2.99 . 8083 : accept, 192.0.2.98 . 8081 : accept }",
        &[REMOTE],
        &[],
    ),
    (
        "ip saddr != { 10.0.0.1, 192.0.2.96/28 } accept; ip6 saddr fd99::/64 accept",
        &[],
        &PORTS,
    ),
    (
        "ip saddr 192.0.2.99 ip daddr 192.0.2.10 accept",
        &PORTS,
        &[],
    ),
    (
        "iifname eth* th dport 8082 accept; iifname != eth1 accept",
        &[LOCAL],
        &[LOCAL],
    ),
    (
        "iif eth1 th dport 8083 limit rate 1000/second accept",
        &[REMOTE],
        &[REMOTE],
    ),
    (
        "fib daddr type local th dport 8081 accept; meta mark 7 accept",
        &[HOST_PORT],
        &[HOST_PORT],
    ),
    (
        "ip saddr @banned drop; ip saddr != @banned th dport 8082 drop; accept",
        &[HOST_PORT, REMOTE],
        &PORTS,
    ),
    (
        "meta protocol ip6 meta mark != 1 th dport 8081 drop; meta pkttype host accept",
        &PORTS,
        &[LOCAL, REMOTE],
    ),
    (
        "meta length 1400 accept; th dport 8082 meta mark set 1 ct mark set 2 accept",
        &[LOCAL],
        &[LOCAL],
    ),
    (
        "th dport 8083 meter rate { th sport limit rate 9/second } accept",
        &[REMOTE],
        &[REMOTE],
    ),
];

/// What the hosts need to reach each other.
const ESSENTIALS: &str =
    "ct state established,related accept; meta l4proto ipv6-icmp accept; udp dport 4789 accept";

/// The shape of ufw's rules, after `ufw allow 8082`.
const UFW: &str = "
    for tool in iptables-nft ip6tables-nft; do
        for chain in before not-local user; do $tool -N $chain; done
        $tool -A INPUT -j before
        $tool -A before -i lo -j ACCEPT
        $tool -A before -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
        $tool -A before -m conntrack --ctstate INVALID -j DROP
        $tool -A before -p ipv6-icmp -j ACCEPT
        $tool -A before -j not-local
        $tool -A before -j user
        $tool -A not-local -m addrtype --dst-type LOCAL -j RETURN
        $tool -A not-local -j DROP
        $tool -A user -p tcp --dport 8082 -j ACCEPT
        $tool -A user -p udp -m multiport --dports 4789,8082 -j ACCEPT
        $tool -P INPUT DROP; $tool -P FORWARD DROP
    done";
