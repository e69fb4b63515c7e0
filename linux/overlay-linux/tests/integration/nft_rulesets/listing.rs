//! Rules and statements as `nft` lists them.

use super::rulesets::{everything, fabric, mesh};
use super::support::{in_namespace, list};

#[test(namespaces, programs("nft"))]
fn chains_and_rules_are_listed_by_nft() {
    in_namespace(|nft| {
        let ruleset = mesh(&["172.18.3.2:80", "172.18.3.3:80"]);
        let report = nft.reconcile(&ruleset).unwrap();
        assert!(!report.ops.is_empty());
        assert_eq!(
            nft.reconcile(&ruleset).unwrap().ops,
            Vec::<String>::new(),
            "nothing is left to do"
        );
        let listed = list();
        for line in [
            "type filter hook prerouting priority raw; policy accept;",
            r#"iifname "eth0" fib daddr type local tcp dport 8080 jump pick"#,
            r#"iifname "eth0" meta mark != 0x00000000 meta mark != 0x00000103 notrack"#,
            "meta mark set jhash ip saddr . tcp sport mod 4 seed 0xfeed map { 0 : 0x00000102, 1 : 0x00000103, 2 : 0x00000102, 3 : 0x00000103 }",
            r#"iifname { "eth0", "vxf" } tcp dport 8080 ct state new tcp flags & syn != syn meta mark & 0x00000f00 != 0x00000200 jump second"#,
            r#"iifname "vxf" tcp dport 8080 ct state new ct mark set ether saddr map { 02:fa:00:00:00:01 : 0x00000201, 02:fa:00:00:00:02 : 0x00000202 }"#,
            r#"iifname "gw0" ct direction reply ct mark 0x00000200-0x000002ff meta mark set ct mark map { 0x00000201 : 0x00000101, 0x00000202 : 0x00000102 }"#,
            "tcp flags syn tcp option maxseg size set 1400",
            r#"iifname "vxf" meta mark { 0x00000000, 0x00000103 } tcp dport 8080 dnat ip to numgen inc mod 2 map { 0 : 172.18.3.2 . 80, 1 : 172.18.3.3 . 80 }"#,
            r#"iifname { "eth0", "vxf" } tcp dport 8080 drop"#,
        ] {
            assert!(listed.contains(line), "no {line}\nin {listed}");
        }
    });
}

#[test(namespaces, programs("nft"))]
fn maps_select_chains_at_ingress() {
    crate::common::require_fwd();
    in_namespace(|nft| {
        let ruleset = fabric(&[1, 2, 1, 2]);
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let listed = list();
        for line in [
            "type ipv4_addr . inet_service . inet_service : mark",
            r#"type filter hook ingress device "lo" priority filter; policy accept;"#,
            "ip daddr 10.0.0.1 tcp dport 8080 meta mark set ip saddr . tcp sport . tcp dport map @flows meta mark vmap { 0x00000001 : goto to-1, 0x00000002 : goto to-2 }",
            "jhash ip saddr . tcp sport mod 4 seed 0xfeed vmap { 0 : goto to-1, 1 : goto to-2, 2 : goto to-1, 3 : goto to-2 }",
            r#"fwd ip to 10.0.0.2 device "lo""#,
        ] {
            assert!(listed.contains(line), "no {line}\nin {listed}");
        }
    });
}

#[test(namespaces, programs("nft"))]
fn the_kernel_accepts_every_statement() {
    in_namespace(|nft| {
        let ruleset = everything();
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let listed = list();
        for line in [
            r#"ip6 saddr fd00::1 tcp dport 80 counter packets 0 bytes 0 reject with tcp reset comment "no""#,
            "udp dport 53 reject",
            "ct state established,related accept",
            "th dport 1-1023 drop",
            "tcp dport vmap { 22 : accept, 23 : drop, 24 : jump leaf }",
            "ct status dnat accept",
            "meta mark set numgen random mod 3 map { 0 : 0x00000001, 1 : 0x00000002, 2 : 0x00000003 }",
            "dnat ip6 to [fd00::2]:80",
            "ip saddr @blocked drop",
            "masquerade",
            "snat ip to 10.0.0.9",
            "ether saddr 02:42:00:00:00:01 drop",
            "meta mark != 0x00000005 accept",
        ] {
            assert!(listed.contains(line), "no {line}\nin {listed}");
        }
    });
}
