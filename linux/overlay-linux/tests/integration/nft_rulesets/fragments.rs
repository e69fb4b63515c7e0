//! The changes of fragments, applied without reading the kernel.

use overlay_linux::nft::{
    BaseChain, Chain, Field, Fragments, Hook, Rule, Ruleset, Set, TableKey, Type, Verdict,
};

use super::support::in_namespace;

#[test(namespaces)]
fn the_kernel_has_the_union_while_tables_and_sets_come_grow_and_go() {
    in_namespace(|nft| {
        nft.clear().unwrap();
        let mut fragments = Fragments::default();
        let mut change = |key: u16, fragment: Ruleset| {
            fragments.replace(key, fragment);
            let (from, to) = fragments.take_changes();
            let report = nft.update_tables(&from, &to).unwrap();

            let left = nft.reconcile(&fragments.to_ruleset()).unwrap();
            assert!(left.ops.is_empty(), "{key}: {left:?}");
            report.ops
        };

        assert_eq!(change(1, closed(1..11))[0], "add table ip guard");
        assert_eq!(
            change(2, closed(5..13)),
            ["add 2 elements to set ip guard closed"]
        );
        assert_eq!(
            change(1, Ruleset::default()),
            ["delete 4 elements of set ip guard closed"]
        );

        // The set outgrows its size, which it then keeps.
        assert!(change(3, closed(100..350)).contains(&"delete set ip guard closed".to_owned()));
        assert_eq!(
            change(3, Ruleset::default()),
            ["delete 250 elements of set ip guard closed"]
        );

        // Two versions of a chain add up.
        let mut other = Ruleset::default();
        let ssh = Rule::new()
            .when(Field::TcpDestination, 22_u16)
            .verdict(Verdict::Accept);
        other
            .table(TableKey::ip("guard"))
            .chain("input", input().rule(ssh));
        assert_eq!(change(4, other).len(), 3);

        assert!(change(2, Ruleset::default()).contains(&"delete set ip guard closed".to_owned()));
        assert_eq!(change(4, Ruleset::default()), ["delete table ip guard"]);
    });
}

fn closed(ports: std::ops::Range<u16>) -> Ruleset {
    let set = ports
        .fold(Set::keys([Type::Port]), Set::member)
        .with_fixed_size();
    let drop = Rule::new()
        .when_in_set(Field::TcpDestination, "closed")
        .verdict(Verdict::Drop);

    let mut ruleset = Ruleset::default();
    ruleset
        .table(TableKey::ip("guard"))
        .set("closed", set)
        .chain("input", input().rule(drop));
    ruleset
}

fn input() -> Chain {
    Chain::base(BaseChain::filter(Hook::Input, 0))
}
