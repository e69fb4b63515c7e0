//! Changes of rules, chains and elements, and their transactions.

use overlay_linux::nft::{
    BaseChain, Chain, Expression, Field, Hook, Nft, NftError, Rule, Ruleset, Statement, TableKey,
    Verdict, WritableField,
};

use super::rulesets::{mesh, vips};
use super::support::{in_namespace, list};

#[test(namespaces, programs("nft"))]
fn a_changed_backend_replaces_only_its_rule() {
    in_namespace(|nft| {
        nft.reconcile(&mesh(&["172.18.3.2:80", "172.18.3.3:80"]))
            .unwrap();
        let report = nft.reconcile(&mesh(&["172.18.3.9:80"])).unwrap();
        assert_eq!(report.ops.len(), 2, "{report:?}");
        assert!(report.ops[0].starts_with("delete rule"), "{report:?}");
        assert_eq!(report.ops[1], "add rule 0 of chain ip mesh natpre");
        let listed = list();
        assert!(listed.contains("172.18.3.9 . 80"), "{listed}");
    });
}

#[test(namespaces)]
fn elements_are_changed_without_reading_the_tables() {
    in_namespace(|nft| {
        let part = |elements| {
            let mut ruleset = vips(elements);
            ruleset
                .tables
                .values_mut()
                .for_each(|table| table.chains.clear());
            ruleset
        };
        let before = vips(&[(1, "a"), (2, "b"), (3, "a")]);
        let (from, to) = (part(&[(2, "b")]), part(&[(2, "a"), (4, "b")]));
        assert!(
            matches!(nft.update(&from, &to), Err(NftError::Busy { .. })),
            "nothing is known yet"
        );
        nft.reconcile(&before).unwrap();
        let report = nft.update(&from, &to).unwrap();
        assert_eq!(
            report.ops,
            [
                "delete 1 elements of set ip vips services",
                "add 2 elements to set ip vips services"
            ]
        );
        assert!(nft.update(&to, &to).unwrap().ops.is_empty());
        let after = vips(&[(1, "a"), (2, "a"), (3, "a"), (4, "b")]);
        assert_eq!(nft.reconcile(&after).unwrap().ops, Vec::<String>::new());

        let mut other = Nft::open().unwrap().with_owner("other");
        other
            .reconcile(&Ruleset {
                tables: [(TableKey::ip("other"), Default::default())].into(),
            })
            .unwrap();
        assert!(!nft.is_unchanged().unwrap());
        assert!(
            matches!(nft.update(&to, &from), Err(NftError::Busy { .. })),
            "another program"
        );
        assert_eq!(
            nft.reconcile(&after).unwrap().ops,
            Vec::<String>::new(),
            "nothing was changed"
        );
        nft.update(&to, &from).unwrap();
        assert_eq!(nft.reconcile(&before).unwrap().ops, Vec::<String>::new());
    });
}

#[test(namespaces)]
fn chains_are_added_changed_and_deleted_without_reading_the_tables() {
    in_namespace(|nft| {
        let mut from = vips(&[(1, "a")]);
        nft.reconcile(&from).unwrap();
        for chain in [Some((0, 80_u16)), Some((0, 81)), Some((10, 81)), None] {
            let mut to = vips(&[(1, "a")]);
            if let Some((priority, port)) = chain {
                let closed = Rule::new()
                    .when(Field::TcpDestination, port)
                    .verdict(Verdict::Drop);
                let input = Chain::base(BaseChain::filter(Hook::Input, priority)).rule(closed);
                to.table(TableKey::ip("vips")).chain("input", input);
            }
            nft.update(&from, &to).unwrap();
            assert_eq!(
                nft.reconcile(&to).unwrap().ops,
                Vec::<String>::new(),
                "{chain:?}"
            );
            from = to;
        }
        Nft::open().unwrap().clear().unwrap();
        nft.accept_forwarding(&["eth0"]).unwrap();
        assert!(
            !nft.is_unchanged().unwrap(),
            "it has not read the own tables"
        );
    });
}

#[test(namespaces, programs("nft"))]
fn elements_of_static_maps_are_added_and_deleted_one_by_one() {
    in_namespace(|nft| {
        nft.reconcile(&vips(&[(1, "a"), (2, "b"), (3, "a")]))
            .unwrap();
        let report = nft
            .reconcile(&vips(&[(1, "a"), (2, "a"), (4, "b")]))
            .unwrap();
        assert_eq!(
            report.ops,
            [
                "delete 2 elements of set ip vips services",
                "add 2 elements to set ip vips services"
            ]
        );
        assert_eq!(
            nft.reconcile(&vips(&[(1, "a"), (2, "a"), (4, "b")]))
                .unwrap()
                .ops,
            Vec::<String>::new()
        );
        let listed = list();
        assert!(listed.contains("10.0.1.2 . tcp : goto a"), "{listed}");
        assert!(
            listed.contains("ip daddr . meta l4proto vmap @services"),
            "{listed}"
        );
        // A chain is deleted together with the elements that call it.
        let report = nft.reconcile(&vips(&[(1, "a")])).unwrap();
        assert!(
            report.ops.contains(&"delete chain ip vips b".to_owned()),
            "{report:?}"
        );
        assert_eq!(nft.clear().unwrap().ops, ["delete table ip vips"]);
    });
}

#[test(namespaces)]
fn a_rejected_batch_changes_nothing_and_names_the_operation() {
    in_namespace(|nft| {
        let good = vips(&[(1, "a")]);
        nft.reconcile(&good).unwrap();
        let mut bad = vips(&[(1, "a"), (2, "b")]);
        let table = bad.table(TableKey::ip("vips"));
        // The kernel allows `masquerade` only in NAT chains. It rejects the last operation of the
        // batch.
        table.chain(
            "z",
            Chain::base(BaseChain::filter(Hook::Input, 0))
                .rule(Rule::new().then(Statement::Masquerade)),
        );
        let error = nft.reconcile(&bad).unwrap_err();
        let NftError::Rejected { operation, .. } = &error else {
            panic!("{error}")
        };
        assert_eq!(operation, "add rule 0 of chain ip vips z", "{error}");
        assert_eq!(nft.reconcile(&good).unwrap().ops, Vec::<String>::new());
    });
}

/// The fallback for kernels before 6.9 depends on seeing why the first operation was rejected.
#[test(namespaces)]
fn the_first_error_is_reported_even_if_the_others_overflow_the_socket() {
    in_namespace(|nft| {
        let mut chain = Chain::base(BaseChain::filter(Hook::Input, 0));
        chain.rules = vec![Rule::new().then(Statement::Masquerade); 15_000];
        let mut bad = Ruleset::default();
        bad.table(TableKey::ip("bad")).chain("z", chain);

        let error = nft.reconcile(&bad).unwrap_err();
        assert!(matches!(error, NftError::Rejected { .. }), "{error}");
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
    });
}

#[test(namespaces)]
fn thousands_of_elements_are_added_in_one_transaction() {
    in_namespace(|nft| {
        let elements: Vec<(u16, &str)> = (1..=12_000)
            .map(|at| (at, if at % 2 == 0 { "a" } else { "b" }))
            .collect();
        let mut ruleset = vips(&elements);
        let slots = (0..5_000_u32).map(|at| 0x100 + at);
        let pick = Expression::from(Field::CtMark).map((0_u32..).zip(slots));
        let table = ruleset.table(TableKey::ip("vips"));
        table.chain(
            "pick",
            Chain::regular().rule(Rule::new().set(WritableField::Mark, pick)),
        );
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let report = nft.reconcile(&vips(&elements[..11_000])).unwrap();
        assert!(
            report
                .ops
                .contains(&"delete 1000 elements of set ip vips services".to_owned()),
            "{report:?}"
        );
    });
}
