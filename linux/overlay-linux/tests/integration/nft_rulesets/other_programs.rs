//! Our tables next to other programs and their tables.

use overlay_linux::nft::{BaseChain, Chain, Hook, Nft, Ruleset, TableKey};
use test_harness::cannot_run;

use super::rulesets::{mesh, vips};
use super::support::{in_namespace, list, run_nft};

#[test(namespaces, programs("nft"))]
fn changes_by_other_programs_are_undone() {
    in_namespace(|nft| {
        let ruleset = vips(&[(1, "a"), (2, "b")]);
        nft.reconcile(&ruleset).unwrap();
        let before = list();
        for change in [
            "flush chain ip vips pre",
            "delete element ip vips services { 10.0.1.1 . tcp }",
            "add element ip vips services { 10.0.1.77 . tcp : drop }",
            "add rule ip vips pre counter drop",
            "insert rule ip vips pre drop",
            "add chain ip vips stray",
            "add chain ip vips pre { policy drop; }",
            "flush table ip vips; delete chain ip vips pre",
            "add table ip vips { flags dormant; }",
            "flush table ip vips; delete chain ip vips pre|add table ip vips { flags dormant; }",
            "flush table ip vips|delete set ip vips services",
            "delete table ip vips",
            "flush ruleset",
        ] {
            for command in change.split('|') {
                run_nft(command);
            }
            assert_ne!(list(), before, "{change}");
            nft.reconcile(&ruleset).unwrap();
            assert_eq!(sorted(&list()), sorted(&before), "after {change}");
            assert_eq!(
                nft.reconcile(&ruleset).unwrap().ops,
                Vec::<String>::new(),
                "after {change}"
            );
        }
    });
}

#[test(namespaces, programs("nft"))]
fn protected_tables_survive_a_flush_and_their_socket() {
    in_namespace(|nft| {
        let tables = mesh(&["10.0.1.7:80"]);
        let mut protecting = Nft::open().unwrap().with_protection();
        protecting.reconcile(&tables).unwrap();
        if !list().contains("flags owner") {
            cannot_run("needs persistent tables of Linux 6.9");
        }
        run_nft("flush ruleset");
        assert_eq!(
            protecting.reconcile(&tables).unwrap().ops,
            Vec::<String>::new(),
            "nothing was flushed"
        );
        assert!(nft.clear().is_err(), "another socket");
        drop(protecting);
        assert!(!list().contains("flags owner"));
        let mut next = Nft::open().unwrap().with_protection();
        next.reconcile(&tables).unwrap();
        run_nft("flush ruleset");
        assert_eq!(
            next.reconcile(&tables).unwrap().ops,
            Vec::<String>::new(),
            "protected again"
        );
        drop(next);
        nft.clear().unwrap();
        assert_eq!(list(), "");
    });
}

#[test(namespaces, programs("nft"))]
fn a_restarted_program_adds_and_deletes_base_chains_of_its_protected_tables() {
    in_namespace(|_| {
        for chains in [&["first"][..], &["first", "second"], &["second"]] {
            let mut tables = Ruleset::default();
            for name in chains {
                let chain = Chain::base(BaseChain::filter(Hook::Input, 0));
                tables.table(TableKey::ip("guard")).chain(*name, chain);
            }

            let mut restarted = Nft::open().unwrap().with_protection();
            restarted.reconcile(&tables).unwrap();
            assert!(restarted.is_unchanged().unwrap());
            if chains == ["first"] && !list().contains("flags owner") {
                cannot_run("needs persistent tables of Linux 6.9");
            }

            run_nft("flush ruleset");
            let repairs = restarted.reconcile(&tables).unwrap().ops;
            assert_eq!(repairs, Vec::<String>::new(), "{chains:?}");
        }
    });
}

#[test(namespaces, programs("nft"))]
fn tables_of_other_owners_are_not_changed() {
    in_namespace(|nft| {
        run_nft("add table ip theirs; add chain ip theirs c; add table ip vips");
        let error = nft.reconcile(&vips(&[(1, "a")])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "table ip vips already exists and has a different owner"
        );
        run_nft("delete table ip vips");
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
        let mut other = Nft::open().unwrap().with_owner("other");
        assert!(other.observe().unwrap().owned().next().is_none());
        assert_eq!(other.clear().unwrap().ops, Vec::<String>::new());
        nft.clear().unwrap();
        let listed = list();
        assert!(
            listed.contains("theirs") && !listed.contains("vips"),
            "{listed}"
        );
    });
}

/// Each firewall has its chains in the syntax of `nft`, with `HERE` where our rules belong.
const FIREWALLS: [(&str, &[&str]); 13] = [
    (
        "lone_reject",
        &["f { HOOK accept; HERE; reject; udp dport 54 accept }"],
    ),
    (
        "icmp_code",
        &["f { HOOK accept; HERE; reject with icmp type host-prohibited }"],
    ),
    (
        "tcp_reset",
        &["f { HOOK accept; HERE; meta l4proto tcp reject with tcp reset; reject }"],
    ),
    (
        "no_udp",
        &["f { HOOK drop; meta l4proto udp reject; HERE }"],
    ),
    ("accepting", &["f { HOOK accept; udp dport 53 drop }"]),
    ("drop_policy", &["f { HOOK drop; udp dport 53 drop; HERE }"]),
    (
        "last_rule",
        &["f { HOOK accept; udp dport 53 drop; HERE; log; reject }"],
    ),
    (
        "dead_rules",
        &["f { HOOK accept; udp dport 53 drop; HERE; reject; udp dport 54 accept }"],
    ),
    (
        "kill_switch",
        &["f { HOOK drop; drop; udp dport 53 accept; HERE }"],
    ),
    (
        "docker",
        &[
            "DOCKER-USER { drop }",
            "f { HOOK drop; jump DOCKER-USER; HERE }",
        ],
    ),
    (
        "ufw",
        &[
            "before { udp dport 53 drop }",
            "logging { limit rate 3/minute burst 10 packets log }",
            "rejecting { reject }",
            "track { }",
            "f { HOOK drop; jump before; HERE; jump logging; jump rejecting; jump track }",
        ],
    ),
    (
        "shared_chain",
        &[
            "logdrop { log; drop }",
            "f { HOOK accept; udp dport 53 jump logdrop; HERE; jump logdrop }",
        ],
    ),
    (
        "firewalld",
        &[
            "public { udp dport 53 drop; HERE; reject }",
            "zones { udp dport 54 drop; HERE; oifname \"eth0\" reject; goto public }",
            "f { HOOK accept; jump zones; HERE; reject }",
        ],
    ),
];

#[test(namespaces, programs("nft"))]
fn forwarded_packets_are_accepted_just_before_the_default_of_a_firewall() {
    in_namespace(|nft| {
        for (table, chains) in FIREWALLS {
            let chains = chains
                .iter()
                .map(|chain| format!("chain {};", chain.replace(" }", "; }")));
            let chains = chains
                .collect::<String>()
                .replace("HOOK", "type filter hook forward priority 0; policy");
            let define =
                |here: &str| format!("table inet {table} {{ {} }}", chains.replace("HERE;", here));

            let comment = "accept comment \"overlay networks\";";
            // Docker does not open such a table for its published ports, unless it is firewalld's.
            let replies = if table == "firewalld" {
                ""
            } else {
                "ct state established,related"
            };
            run_nft(&define(&format!(
                "iifname br0 {comment} oifname br0 {replies} {comment}"
            )));
            let expected = list();
            run_nft("flush ruleset");
            run_nft(&define(""));
            let before = list();

            nft.accept_forwarding(&["br0"]).unwrap();
            assert_eq!(list(), expected);
            assert_eq!(
                nft.accept_forwarding(&["br0"]).unwrap().ops,
                Vec::<String>::new()
            );

            nft.accept_forwarding(&[]).unwrap();
            assert_eq!(list(), before);
            run_nft("flush ruleset");
        }
    });
}

#[test(namespaces, programs("nft"))]
fn our_rules_move_behind_a_rule_that_the_administrator_appends() {
    in_namespace(|nft| {
        run_nft(
            "table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }",
        );
        nft.accept_forwarding(&["br0"]).unwrap();

        run_nft("add rule ip filter FORWARD ip daddr 169.254.169.254 drop");
        nft.accept_forwarding(&["br0"]).unwrap();

        let listed = list();
        assert!(
            listed.find("169.254.169.254") < listed.find("overlay networks"),
            "{listed}"
        );
        assert_eq!(listed.matches("overlay networks").count(), 2, "{listed}");
    });
}

#[test(namespaces)]
fn a_table_that_cannot_be_changed_does_not_affect_others() {
    in_namespace(|nft| {
        let mut locker = Nft::open().unwrap().with_owner("locker").with_protection();
        let mut protected = Ruleset::default();
        let chain = Chain::base(BaseChain::allow_list(Hook::Forward, 10));
        protected
            .table(TableKey::inet("locker"))
            .chain("filter_FORWARD", chain.clone());
        locker.reconcile(&protected).unwrap();
        let mut other = Ruleset::default();
        other
            .table(TableKey::inet("zzz"))
            .chain("forward", chain.clone());
        other.table(TableKey::inet("aaa")).chain("forward", chain);
        Nft::open()
            .unwrap()
            .with_owner("others")
            .reconcile(&other)
            .unwrap();

        let accepted = nft.accept_forwarding(&["ofabric"]);
        if accepted
            .as_ref()
            .is_ok_and(|accepted| accepted.ops.len() == 6)
        {
            cannot_run("needs persistent tables of Linux 6.9");
        }
        assert!(accepted.unwrap_err().to_string().contains("locker"));
        drop(locker);
        assert_eq!(
            nft.accept_forwarding(&["ofabric"]).unwrap().ops.len(),
            2,
            "the others have the rules"
        );
    });
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}
