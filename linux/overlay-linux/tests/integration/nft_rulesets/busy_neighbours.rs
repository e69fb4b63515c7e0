//! Our tables beside a program that keeps changing its own.

use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use overlay_linux::firewall::{Firewall, Packet, Transport};
use overlay_linux::link::IpVersion;
use overlay_linux::nft::{
    BaseChain, Chain, Field, Hook, Nft, NftError, Rule, Ruleset, Set, TableKey, Type, Verdict,
};

use super::support::{in_namespace, list, run_nft};

#[test(namespaces)]
fn tables_are_read_and_changed_while_others_never_rest() {
    in_namespace(|_| {
        let mut desired = long_chain("ours", Hook::Input);

        while_others_change(|| {
            for (round, is_protected) in (0..).zip([false, false, true, true]) {
                let mut restarted = Nft::open().unwrap();
                if is_protected {
                    restarted = restarted.with_protection();
                }

                desired
                    .table(TableKey::ip("ours"))
                    .set("ports", ports(round));
                assert!(!restarted.reconcile(&desired).unwrap().ops.is_empty());
                assert!(restarted.reconcile(&desired).unwrap().ops.is_empty());
                if round % 2 == 1 {
                    restarted.clear().unwrap();
                }
            }
        });
    });
}

#[test(namespaces, programs("nft"))]
fn a_firewall_is_read_and_opened_while_others_never_rest() {
    in_namespace(|nft| {
        let mut administrator = Nft::open().unwrap().with_owner("administrator");
        administrator
            .reconcile(&long_chain("firewall", Hook::Forward))
            .unwrap();

        while_others_change(|| {
            let packet = Packet::new(IpVersion::V4, Transport::Tcp, LAST_PORT);
            let blocker = Firewall::read().unwrap().find_drop(&Hook::Forward, &packet);
            let position = blocker.and_then(|blocker| blocker.rule);
            assert_eq!(position, Some(("long".to_owned(), LAST_PORT.into())));

            nft.accept_forwarding(&["br0"]).unwrap();
        });
        assert_eq!(list().matches("overlay networks").count(), 2);
    });
}

#[test(namespaces, programs("nft"))]
fn a_watch_tells_changes_of_our_tables_from_those_of_others() {
    in_namespace(|_| {
        let with_port = |port| {
            let mut ruleset = Ruleset::default();
            ruleset
                .table(TableKey::ip("ours"))
                .set("ports", ports(port));
            ruleset
        };
        let mut nft = Nft::open().unwrap().with_watch().unwrap();
        nft.reconcile(&with_port(1)).unwrap();

        // The same name in another family is another table.
        run_nft("add table ip6 ours; add set ip6 ours ports { type inet_service; }");
        assert!(nft.is_unchanged().unwrap());
        nft.update(&with_port(1), &with_port(2)).unwrap();
        assert!(nft.is_unchanged().unwrap());

        for change in [
            "add element ip ours ports { 9 }",
            "add chain ip ours stray",
            "add table ip saved { comment \"managed by overlay\"; }",
            "flush ruleset",
        ] {
            run_nft(change);
            let updated = nft.update(&with_port(2), &with_port(3));
            assert!(matches!(updated, Err(NftError::Busy { .. })), "{change}");

            assert!(!nft.reconcile(&with_port(2)).unwrap().ops.is_empty());
            assert!(nft.is_unchanged().unwrap(), "{change}");
        }

        // The watch does not listen during a transaction of this size.
        nft.reconcile(&long_chain("ours", Hook::Input)).unwrap();
        assert!(nft.is_unchanged().unwrap());
        run_nft("flush chain ip ours long");
        assert!(!nft.is_unchanged().unwrap());
    });
}

#[test(namespaces, programs("nft"))]
fn only_changes_to_tables_that_filter_affect_the_firewall() {
    in_namespace(|_| {
        run_nft(
            "add table ip bans; add set ip bans ports { type inet_service; }
             add table ip filter; add set ip filter ports { type inet_service; }
             add chain ip filter input { type filter hook input priority 0; }",
        );
        let mut nft = Nft::open().unwrap().with_watch().unwrap();

        for (change, is_affected) in [
            ("add element ip bans ports { 1 }", false),
            ("add chain ip bans jail; add rule ip bans jail drop", false),
            ("add element ip filter ports { 1 }", true),
            ("add rule ip filter input drop", true),
            (
                "add chain ip bans input { type filter hook input priority 0; }",
                true,
            ),
            ("add element ip bans ports { 2 }", true),
        ] {
            let firewall = Firewall::read().unwrap();
            run_nft(change);
            let changes = nft.take_foreign_changes();
            assert_eq!(firewall.is_affected_by(&changes), is_affected, "{change}");
        }
    });
}

/// Runs `work` while another owner adds and deletes elements and chains. Its table is older than any that `work` creates,
/// so the kernel counts those chains first in a dump.
fn while_others_change(work: impl FnOnce()) {
    let bans = |port| {
        let mut ruleset = Ruleset::default();
        let table = ruleset.table(TableKey::ip("bans"));
        table.set("ports", ports(port));
        if port % 2 == 0 {
            table.chain("jail", Chain::regular());
        }
        ruleset
    };
    let mut other = Nft::open().unwrap().with_owner("other");
    other.reconcile(&bans(0)).unwrap();

    thread::scope(|scope| {
        // This is also dropped if `work` panics.
        let (_working, has_ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            let is_working = |_: &u16| has_ended.try_recv() == Err(TryRecvError::Empty);
            for port in (1..=u16::MAX).take_while(is_working) {
                other.reconcile(&bans(port)).unwrap();
            }
        });
        work();
    });
}

/// A table whose chains and rules each take several datagrams to list.
fn long_chain(name: &str, hook: Hook) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::ip(name));

    let mut chain = Chain::base(BaseChain::allow_list(hook, 0));
    for port in 1..=LAST_PORT {
        let rule = Rule::new().when(Field::TcpDestination, port);
        chain.rules.push(rule.verdict(Verdict::Drop));
        table.chain(format!("port-{port}"), Chain::regular());
    }
    table.chain("long", chain);
    ruleset
}

fn ports(port: u16) -> Set {
    Set::keys([Type::Port]).member(port)
}

const LAST_PORT: u16 = 1000;
