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
            "table ip vips exists and has another owner"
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

#[test(namespaces, programs("nft"))]
fn forward_chains_of_other_owners_accept_packets_of_our_devices() {
    in_namespace(|nft| {
        let firewall = "add table ip filter; \
            add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }; \
            add rule ip filter FORWARD counter; \
            add table inet fw; add chain inet fw f { type filter hook forward priority 5; }; \
            add chain inet fw i { type filter hook input priority 5; policy drop; }";
        run_nft(firewall);
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
        let devices = ["docker_gwbridge", "ofabric"];
        assert_eq!(nft.accept_forwarding(&devices).unwrap().ops.len(), 8);
        assert_eq!(
            nft.accept_forwarding(&devices).unwrap().ops,
            Vec::<String>::new()
        );
        let listed = list();
        let rule = r#"policy drop;
		iifname "docker_gwbridge" accept comment "overlay networks""#;
        assert!(listed.contains(rule), "{listed}");
        assert_eq!(listed.matches("overlay networks").count(), 8, "{listed}");

        // Our rules are moved before rules that others have inserted.
        run_nft("insert rule ip filter FORWARD drop");
        assert_eq!(nft.accept_forwarding(&devices).unwrap().ops.len(), 8);
        assert!(list().contains(rule));
        nft.accept_forwarding(&[]).unwrap();
        assert!(!list().contains("overlay networks"));
    });
}

#[test(namespaces)]
fn a_table_that_cannot_be_changed_does_not_affect_others() {
    in_namespace(|nft| {
        let mut firewalld = Nft::open()
            .unwrap()
            .with_owner("firewalld")
            .with_protection();
        let mut protected = Ruleset::default();
        let chain = Chain::base(BaseChain::filter(Hook::Forward, 10));
        protected
            .table(TableKey::inet("firewalld"))
            .chain("filter_FORWARD", chain.clone());
        firewalld.reconcile(&protected).unwrap();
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
        assert!(accepted.unwrap_err().to_string().contains("firewalld"));
        drop(firewalld);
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
