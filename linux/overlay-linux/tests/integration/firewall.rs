//! The verdicts of `Firewall` are compared with what the kernel does to real connections.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use overlay_linux::firewall::{Blocker, Device, Firewall, Packet, Transport};
use overlay_linux::link::IpVersion;
use overlay_linux::nft::Hook;
use test_harness::scaled;

use crate::common;

/// Commands of iptables, separated by semicolons, and the name of what drops a connection to port
/// 2377.
const IPTABLES: &[(&str, &str)] = &[
    ("-L", ""),
    ("-P INPUT DROP", "the policy DROP of the chain INPUT"),
    ("-P INPUT DROP; -A INPUT -i l+ -j ACCEPT", ""),
    ("-P INPUT DROP; -A INPUT ! -i lo -j ACCEPT", "the policy"),
    ("-P INPUT DROP; -A INPUT -s $NET -j ACCEPT", ""),
    ("-P INPUT DROP; -A INPUT ! -d $NET -j ACCEPT", "the policy"),
    ("-P INPUT DROP; -A INPUT -m limit -j ACCEPT", ""),
    (
        "-P INPUT DROP; -A INPUT -m state --state ESTABLISHED -j ACCEPT",
        "the policy",
    ),
    (
        "-P INPUT DROP; -A INPUT -m conntrack --ctstate NEW,ESTABLISHED -j ACCEPT",
        "",
    ),
    (
        "-A INPUT -m conntrack ! --ctstate ESTABLISHED -j DROP",
        "rule 1",
    ),
    (
        "-A INPUT -p udp -j DROP; -A INPUT -p tcp --dport 2378:3000 -j DROP",
        "",
    ),
    (
        "-A INPUT -j LOG; -A INPUT -p tcp --syn --dport 2377 -j REJECT",
        "rule 2",
    ),
    (
        "-A INPUT -p tcp -m multiport --dports 1,2000:2400 -j DROP",
        "rule 1",
    ),
    ("-A INPUT -m mark --mark 7 -j DROP", ""),
    (
        "-N a; -A INPUT -j a; -A a -m comment --comment c -j DROP",
        "rule 1 of the chain a",
    ),
    (
        "-N a; -A INPUT -j a; -A a -m addrtype --dst-type LOCAL -j RETURN; -A a -j DROP",
        "",
    ),
    (
        "-N a; -A INPUT -j a; -A a -j RETURN; -A INPUT -j DROP",
        "rule 2 of the chain INPUT",
    ),
    ("-N a; -A INPUT -g a; -A INPUT -j DROP", ""),
    ("-t mangle -A INPUT -j DROP", "table mangle"),
];

/// The rules of a chain with the policy `drop`.
const NFT: &[(&str, &str)] = &[
    (
        "counter",
        "the policy DROP of the chain in (nft, table inet t)",
    ),
    ("iif lo accept", ""),
    (
        "iifname { eth0, eth1 } accept; meta l4proto { icmp, udp } accept",
        "the policy",
    ),
    (
        "ct state established,related accept; tcp dport { 22, 2377 } accept",
        "",
    ),
    (
        "ct state established,related accept; tcp dport { 22, 2000-2376 } accept",
        "the policy",
    ),
    (
        "ct state established accept; tcp dport { 22, 2377-2400 } accept",
        "",
    ),
    (
        "ct state vmap { established : accept, new : drop }; accept",
        "rule 1",
    ),
    ("tcp dport 2000-3000 reject; accept", "rule 1"),
    (
        "tcp dport < 2377 drop; tcp dport > 65000 tcp dport < 9 drop; accept",
        "",
    ),
    ("ip saddr 127.0.0.0/8 accept; ip6 saddr ::/127 accept", ""),
    (
        "ip saddr { 10.0.0.0/8, 11.0.0.1 } accept; ip6 saddr fd00::/8 accept",
        "the policy",
    ),
    ("fib daddr type local accept", ""),
    (
        "meta l4proto . th dport vmap { tcp . 2377 : accept }; ct state established accept",
        "",
    ),
];

#[test(namespaces, programs("iptables-legacy", "iptables-nft"))]
fn the_rule_of_iptables_that_drops_a_connection_is_found() {
    let versions = [("iptables", "127.0.0.1", 8), ("ip6tables", "::1", 127)];
    for backend in ["legacy", "nft"] {
        for (program, ip, prefix) in versions {
            let program = format!("{program}-{backend}");
            for (commands, expected) in IPTABLES {
                let commands = commands.replace(';', &format!("; {program}"));
                let script = format!("NET={ip}/{prefix}; {program} {commands}");
                compare(&script, ip.parse().unwrap(), expected);
            }
        }
    }
}

#[test(namespaces, programs("nft"))]
fn the_rule_of_nft_that_drops_a_connection_is_found() {
    for ip in ["127.0.0.1", "::1"] {
        for (rules, expected) in NFT {
            let chain = format!("type filter hook input priority 0; policy drop; {rules};");
            let script = format!("nft 'table inet t {{ chain in {{ {chain} }}; }}'");
            compare(&script, ip.parse().unwrap(), expected);
        }
    }
}

/// `expected` is a part of the blocker's text; empty if there is none.
fn compare(script: &str, ip: IpAddr, expected: &str) {
    let in_namespace = || {
        let lock = tempfile::NamedTempFile::new().unwrap();
        let mut shell = Command::new("sh");
        shell.env("XTABLES_LOCKFILE", lock.path());
        let output = shell.args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");

        let found = blocker(ip)
            .map(|blocker| blocker.to_string())
            .unwrap_or_default();
        let is_expected = found.contains(expected) && found.is_empty() == expected.is_empty();
        assert!(is_expected, "{script}: {found:?}");

        // On the loopback device, a connection that is possible needs no time.
        let timeout = if found.is_empty() {
            scaled(Duration::from_secs(10))
        } else {
            Duration::from_millis(20)
        };
        let server = SocketAddr::new(ip, 2377);
        let _listener = TcpListener::bind(server).unwrap();
        let connected = TcpStream::connect_timeout(&server, timeout);
        assert_eq!(connected.is_ok(), found.is_empty(), "{script}");
    };
    common::netns().run(in_namespace).unwrap();
}

fn blocker(ip: IpAddr) -> Option<Blocker> {
    let packet = Packet {
        input: Some(Device::named("lo")),
        source: Some(ip),
        destination: Some(ip),
        ..Packet::new(IpVersion::of(ip), Transport::Tcp, 2377)
    };
    Firewall::read().unwrap().find_drop(&Hook::Input, &packet)
}
