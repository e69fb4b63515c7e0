//! Our tables next to other programs and their tables.

use overlay_linux::nft::{BaseChain, Chain, Hook, Nft, Ruleset, TableKey};

use crate::rulesets::{mesh, vips};
use crate::support::{in_namespace, list, run_nft};

#[test]
fn changes_by_other_programs_are_undone() {
    in_namespace("changes_by_other_programs", |nft| {
        let ruleset = vips(&[(1, "a"), (2, "b")]);
        nft.reconcile(&ruleset).unwrap();
        let Some(before) = list() else { return };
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
            "flush table ip vips|delete set ip vips services",
            "delete table ip vips",
            "flush ruleset",
        ] {
            assert!(change.split('|').all(run_nft), "{change}");
            assert_ne!(list().unwrap(), before, "{change}");
            nft.reconcile(&ruleset).unwrap();
            assert_eq!(sorted(&list().unwrap()), sorted(&before), "after {change}");
            assert_eq!(
                nft.reconcile(&ruleset).unwrap().ops,
                Vec::<String>::new(),
                "after {change}"
            );
        }
    });
}

#[test]
fn protected_tables_survive_a_flush_and_their_socket() {
    in_namespace("protection", |nft| {
        let tables = mesh(&["10.0.1.7:80"]);
        let mut protecting = Nft::open().unwrap().with_protection();
        protecting.reconcile(&tables).unwrap();
        if !list().is_some_and(|listed| listed.contains("flags owner")) {
            println!("skipped: protection (needs nft and Linux 6.9)");
            return;
        }
        assert!(run_nft("flush ruleset"));
        assert_eq!(
            protecting.reconcile(&tables).unwrap().ops,
            Vec::<String>::new(),
            "nothing was flushed"
        );
        assert!(nft.clear().is_err(), "another socket");
        close(protecting);
        let mut next = Nft::open().unwrap().with_protection();
        next.reconcile(&tables).unwrap();
        assert!(run_nft("flush ruleset"));
        assert_eq!(
            next.reconcile(&tables).unwrap().ops,
            Vec::<String>::new(),
            "protected again"
        );
        close(next);
        nft.clear().unwrap();
        assert_eq!(list().as_deref(), Some(""));
    });
}

#[test]
fn tables_of_other_owners_are_not_changed() {
    in_namespace("tables_of_other_owners", |nft| {
        if !run_nft("add table ip theirs; add chain ip theirs c; add table ip vips") {
            return;
        }
        let error = nft.reconcile(&vips(&[(1, "a")])).unwrap_err();
        assert_eq!(
            error.to_string(),
            "table ip vips exists and has another owner"
        );
        assert!(run_nft("delete table ip vips"));
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
        let mut other = Nft::open().unwrap().with_owner("other");
        assert!(other.observe().unwrap().owned().next().is_none());
        assert_eq!(other.clear().unwrap().ops, Vec::<String>::new());
        nft.clear().unwrap();
        let listed = list().unwrap();
        assert!(
            listed.contains("theirs") && !listed.contains("vips"),
            "{listed}"
        );
    });
}

#[test]
fn forward_chains_of_other_owners_accept_packets_of_our_devices() {
    in_namespace("forward_chains", |nft| {
        let firewall = "add table ip filter; \
            add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }; \
            add rule ip filter FORWARD counter; \
            add table inet fw; add chain inet fw f { type filter hook forward priority 5; }; \
            add chain inet fw i { type filter hook input priority 5; policy drop; }";
        if !run_nft(firewall) {
            return;
        }
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
        let devices = ["docker_gwbridge", "ofabric"];
        assert_eq!(nft.accept_forwarding(&devices).unwrap().ops.len(), 8);
        assert_eq!(
            nft.accept_forwarding(&devices).unwrap().ops,
            Vec::<String>::new()
        );
        let listed = list().unwrap();
        let rule = r#"policy drop;
		iifname "docker_gwbridge" accept comment "overlay networks""#;
        assert!(listed.contains(rule), "{listed}");
        assert_eq!(listed.matches("overlay networks").count(), 8, "{listed}");

        // Our rules are moved before rules that others have inserted.
        run_nft("insert rule ip filter FORWARD drop");
        assert_eq!(nft.accept_forwarding(&devices).unwrap().ops.len(), 8);
        assert!(list().unwrap().contains(rule));
        nft.accept_forwarding(&[]).unwrap();
        assert!(!list().unwrap().contains("overlay networks"));
    });
}

#[test]
fn a_table_that_cannot_be_changed_does_not_affect_others() {
    in_namespace("protected_table", |nft| {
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
            println!("skipped: protected_table: this kernel does not protect tables");
            return;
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

/// Waits until the tables have no socket. A process that another test starts has a copy of it until
/// its `exec`.
fn close(nft: Nft) {
    drop(nft);
    assert!((0..1000).any(|_| !list().unwrap().contains("flags owner")));
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}
