//! Rulesets in the kernel, compared with the output of `nft list ruleset`.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, clippy::print_stdout, missing_docs, reason = "tests")]

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use overlay_core::MacAddr;
use overlay_linux::netns::NetNs;
use overlay_linux::nft::{
    BaseChain, Chain, CompareOp, Expression, Field, Hook, NatTarget, Nft, NftError, Policy, Reject, Rule,
    Ruleset, Selector, Set, Statement, TableKey, Type, UpdateOp, Value, Verdict, VerdictMapRef,
    WritableField,
};

#[test]
fn chains_and_rules_are_listed_by_nft() {
    in_namespace("chains_and_rules", |nft| {
        let ruleset = mesh(&["172.18.3.2:80", "172.18.3.3:80"]);
        let report = nft.reconcile(&ruleset).unwrap();
        assert!(!report.ops.is_empty());
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new(), "nothing is left to do");
        let Some(listed) = list() else { return };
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

#[test]
fn a_changed_backend_replaces_only_its_rule() {
    in_namespace("a_changed_backend", |nft| {
        nft.reconcile(&mesh(&["172.18.3.2:80", "172.18.3.3:80"])).unwrap();
        let report = nft.reconcile(&mesh(&["172.18.3.9:80"])).unwrap();
        assert_eq!(report.ops.len(), 2, "{report:?}");
        assert!(report.ops[0].starts_with("delete rule"), "{report:?}");
        assert_eq!(report.ops[1], "add rule 0 of chain ip mesh natpre");
        if let Some(listed) = list() {
            assert!(listed.contains("dnat to 172.18.3.9:80"), "{listed}");
        }
    });
}

#[test]
fn a_dynamic_map_selects_chains_at_ingress() {
    in_namespace("a_dynamic_map", |nft| {
        let ruleset = fabric(&[1, 2, 1, 2]);
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let Some(listed) = list() else { return };
        for line in [
            "type ipv4_addr . inet_service . inet_service : mark",
            "flags dynamic,timeout",
            "timeout 1m",
            r#"type filter hook ingress device "lo" priority filter; policy accept;"#,
            "ip daddr 10.0.0.1 tcp dport 8080 meta mark set ip saddr . tcp sport . tcp dport map @flows meta mark vmap { 0x00000001 : goto to-1, 0x00000002 : goto to-2 }",
            "jhash ip saddr . tcp sport mod 4 seed 0xfeed vmap { 0 : goto to-1, 1 : goto to-2, 2 : goto to-1, 3 : goto to-2 }",
            "update @flows { ip saddr . tcp sport . tcp dport : 0x00000002 }",
            r#"fwd ip to 10.0.0.2 device "lo""#,
        ] {
            assert!(listed.contains(line), "no {line}\nin {listed}");
        }
    });
}

#[test]
fn elements_of_dynamic_maps_are_kept_when_rules_change() {
    in_namespace("elements_of_dynamic_maps", |nft| {
        nft.reconcile(&fabric(&[1, 2])).unwrap();
        let flow = "10.9.9.9 . 4242 . 8080";
        if !run_nft(&format!("add element netdev fabric flows {{ {flow} : 2 }}")) {
            return;
        }
        let report = nft.reconcile(&fabric(&[1, 1, 1])).unwrap();
        assert!(!report.ops.is_empty() && report.ops.iter().all(|op| !op.contains("flows")), "{report:?}");
        let listed = list().unwrap();
        assert!(listed.contains(flow), "{listed}");
        let mut longer = fabric(&[1, 1, 1]);
        longer.table(TableKey::netdev("fabric")).sets.get_mut("flows").unwrap().timeout =
            Some(Duration::from_secs(90));
        nft.reconcile(&longer).unwrap();
        let listed = list().unwrap();
        assert!(listed.contains("timeout 1m30s") && !listed.contains(flow), "{listed}");
        assert_eq!(nft.reconcile(&longer).unwrap().ops, Vec::<String>::new());
    });
}

#[test]
fn elements_are_changed_without_reading_the_tables() {
    in_namespace("update", |nft| {
        let part = |elements| {
            let mut ruleset = vips(elements);
            ruleset.tables.values_mut().for_each(|table| table.chains.clear());
            ruleset
        };
        let before = vips(&[(1, "a"), (2, "b"), (3, "a")]);
        let (from, to) = (part(&[(2, "b")]), part(&[(2, "a"), (4, "b")]));
        assert!(matches!(nft.update(&from, &to), Err(NftError::Busy { .. })), "nothing is known yet");
        nft.reconcile(&before).unwrap();
        let report = nft.update(&from, &to).unwrap();
        assert_eq!(
            report.ops,
            ["delete 1 elements of set ip vips services", "add 2 elements to set ip vips services"]
        );
        assert!(nft.update(&to, &to).unwrap().ops.is_empty());
        let after = vips(&[(1, "a"), (2, "a"), (3, "a"), (4, "b")]);
        assert_eq!(nft.reconcile(&after).unwrap().ops, Vec::<String>::new());

        let mut other = Nft::open().unwrap().with_owner("other");
        other.reconcile(&Ruleset { tables: [(TableKey::ip("other"), Default::default())].into() }).unwrap();
        assert!(!nft.is_unchanged().unwrap());
        assert!(matches!(nft.update(&to, &from), Err(NftError::Busy { .. })), "another program");
        assert_eq!(nft.reconcile(&after).unwrap().ops, Vec::<String>::new(), "nothing was changed");
        nft.update(&to, &from).unwrap();
        assert_eq!(nft.reconcile(&before).unwrap().ops, Vec::<String>::new());
    });
}

#[test]
fn chains_are_added_changed_and_deleted_without_reading_the_tables() {
    in_namespace("update of chains", |nft| {
        let mut from = vips(&[(1, "a")]);
        nft.reconcile(&from).unwrap();
        for chain in [Some((0, 80_u16)), Some((0, 81)), Some((10, 81)), None] {
            let mut to = vips(&[(1, "a")]);
            if let Some((priority, port)) = chain {
                let closed = Rule::new().when(Field::TcpDestination, port).verdict(Verdict::Drop);
                let input = Chain::base(BaseChain::filter(Hook::Input, priority)).rule(closed);
                to.table(TableKey::ip("vips")).chain("input", input);
            }
            nft.update(&from, &to).unwrap();
            assert_eq!(nft.reconcile(&to).unwrap().ops, Vec::<String>::new(), "{chain:?}");
            from = to;
        }
        Nft::open().unwrap().clear().unwrap();
        nft.accept_forwarding(&["eth0"]).unwrap();
        assert!(!nft.is_unchanged().unwrap(), "it has not read the own tables");
    });
}

#[test]
fn elements_of_static_maps_are_added_and_deleted_one_by_one() {
    in_namespace("static_maps", |nft| {
        nft.reconcile(&vips(&[(1, "a"), (2, "b"), (3, "a")])).unwrap();
        let report = nft.reconcile(&vips(&[(1, "a"), (2, "a"), (4, "b")])).unwrap();
        assert_eq!(
            report.ops,
            ["delete 2 elements of set ip vips services", "add 2 elements to set ip vips services"]
        );
        assert_eq!(nft.reconcile(&vips(&[(1, "a"), (2, "a"), (4, "b")])).unwrap().ops, Vec::<String>::new());
        if let Some(listed) = list() {
            assert!(listed.contains("10.0.1.2 . tcp : goto a"), "{listed}");
            assert!(listed.contains("ip daddr . meta l4proto vmap @services"), "{listed}");
        }
        // A chain is deleted together with the elements that call it.
        let report = nft.reconcile(&vips(&[(1, "a")])).unwrap();
        assert!(report.ops.contains(&"delete chain ip vips b".to_owned()), "{report:?}");
        assert_eq!(nft.clear().unwrap().ops, ["delete table ip vips"]);
    });
}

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
            assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new(), "after {change}");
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
        assert_eq!(protecting.reconcile(&tables).unwrap().ops, Vec::<String>::new(), "nothing was flushed");
        assert!(nft.clear().is_err(), "another socket");
        close(protecting);
        let mut next = Nft::open().unwrap().with_protection();
        next.reconcile(&tables).unwrap();
        assert!(run_nft("flush ruleset"));
        assert_eq!(next.reconcile(&tables).unwrap().ops, Vec::<String>::new(), "protected again");
        close(next);
        nft.clear().unwrap();
        assert_eq!(list().as_deref(), Some(""));
    });
}

/// Waits until the tables have no socket. A process that another test starts has a copy of it until its `exec`.
fn close(nft: Nft) {
    drop(nft);
    assert!((0..1000).any(|_| !list().unwrap().contains("flags owner")));
}

#[test]
fn a_rejected_batch_changes_nothing_and_names_the_operation() {
    in_namespace("a_rejected_batch", |nft| {
        let good = vips(&[(1, "a")]);
        nft.reconcile(&good).unwrap();
        let mut bad = vips(&[(1, "a"), (2, "b")]);
        let table = bad.table(TableKey::ip("vips"));
        // The kernel allows `masquerade` only in NAT chains. It rejects the last operation of the batch.
        table.chain(
            "z",
            Chain::base(BaseChain::filter(Hook::Input, 0)).rule(Rule::new().then(Statement::Masquerade)),
        );
        let error = nft.reconcile(&bad).unwrap_err();
        let NftError::Rejected { operation, .. } = &error else { panic!("{error}") };
        assert_eq!(operation, "add rule 0 of chain ip vips z", "{error}");
        assert_eq!(nft.reconcile(&good).unwrap().ops, Vec::<String>::new());
    });
}

#[test]
fn tables_of_other_owners_are_not_changed() {
    in_namespace("tables_of_other_owners", |nft| {
        if !run_nft("add table ip theirs; add chain ip theirs c; add table ip vips") {
            return;
        }
        let error = nft.reconcile(&vips(&[(1, "a")])).unwrap_err();
        assert_eq!(error.to_string(), "table ip vips exists and has another owner");
        assert!(run_nft("delete table ip vips"));
        nft.reconcile(&vips(&[(1, "a")])).unwrap();
        let mut other = Nft::open().unwrap().with_owner("other");
        assert!(other.observe().unwrap().owned().next().is_none());
        assert_eq!(other.clear().unwrap().ops, Vec::<String>::new());
        nft.clear().unwrap();
        let listed = list().unwrap();
        assert!(listed.contains("theirs") && !listed.contains("vips"), "{listed}");
    });
}

#[test]
fn thousands_of_elements_are_added_in_one_transaction() {
    in_namespace("thousands", |nft| {
        let elements: Vec<(u16, &str)> =
            (1..=12_000).map(|at| (at, if at % 2 == 0 { "a" } else { "b" })).collect();
        let mut ruleset = vips(&elements);
        let slots = (0..5_000_u32).map(|at| 0x100 + at);
        let pick = Expression::select(Selector::hash([Field::IpSource, Field::TcpSource], 1), slots);
        let table = ruleset.table(TableKey::ip("vips"));
        table.chain("pick", Chain::regular().rule(Rule::new().set(WritableField::Mark, pick)));
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let report = nft.reconcile(&vips(&elements[..11_000])).unwrap();
        assert!(
            report.ops.contains(&"delete 1000 elements of set ip vips services".to_owned()),
            "{report:?}"
        );
    });
}

#[test]
fn the_kernel_accepts_every_statement() {
    in_namespace("every_statement", |nft| {
        let ruleset = everything();
        nft.reconcile(&ruleset).unwrap();
        assert_eq!(nft.reconcile(&ruleset).unwrap().ops, Vec::<String>::new());
        let Some(listed) = list() else { return };
        for line in [
            r#"ip6 saddr fd00::1 tcp dport 80 counter packets 0 bytes 0 reject with tcp reset comment "no""#,
            "udp dport 53 reject",
            "ct state established,related accept",
            "th dport 1-1023 drop",
            "limit rate over 10/second burst 7 packets drop",
            "tcp dport vmap { 22 : accept, 23 : drop, 24 : jump leaf }",
            "ct status dnat accept",
            "meta mark set numgen random mod 3 map { 0 : 0x00000001, 1 : 0x00000002, 2 : 0x00000003 }",
            "dnat ip6 to [fd00::2]:80",
            "ip saddr @blocked drop",
            "masquerade",
            "redirect to :8053",
            "snat ip to 10.0.0.9",
            "ether saddr 02:42:00:00:00:01 drop",
            "meta mark < 0x00000005 accept",
        ] {
            assert!(listed.contains(line), "no {line}\nin {listed}");
        }
    });
}

fn mesh(backends: &[&str]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let port = 8080_u16;
    let flow = [Field::IpSource, Field::TcpSource];
    let pick = |slots: [u32; 4]| {
        Chain::regular().rule(
            Rule::new().set(WritableField::Mark, Expression::select(Selector::hash(flow, 0xfeed), slots)),
        )
    };
    let mesh = ruleset.table(TableKey::ip("mesh"));
    let raw = Chain::base(BaseChain::filter(Hook::Prerouting, -300))
        .rule(
            Rule::new()
                .when(Field::IifName, "eth0")
                .when(Field::RouteOfDestination, Field::LOCAL)
                .when(Field::TcpDestination, port)
                .jump("pick"),
        )
        .rule(
            Rule::new()
                .when(Field::IifName, "eth0")
                .unless(Field::Mark, 0_u32)
                .unless(Field::Mark, 0x103_u32)
                .then(Statement::NoTrack),
        );
    mesh.chain("raw", raw).chain("pick", pick([0x102, 0x103, 0x102, 0x103]));
    mesh.chain("second", pick([0x103, 0x102, 0x103, 0x102]));
    mesh.chain("mangle", mangle_chain(port));
    let backends: Vec<SocketAddr> = backends.iter().map(|addr| addr.parse().unwrap()).collect();
    let nat = Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(
        Rule::new()
            .when(Field::IifName, "vxf")
            .when_in(Field::Mark, [0_u32, 0x103])
            .when(Field::TcpDestination, port)
            .then(Statement::DestinationNat(NatTarget::sockets(Selector::RoundRobin, &backends))),
    );
    mesh.chain("natpre", nat);
    ruleset.table(TableKey::ip("guard")).chain(
        "inp",
        Chain::base(BaseChain::filter(Hook::Input, 0)).rule(
            Rule::new()
                .when_in(Field::IifName, ["eth0", "vxf"])
                .when(Field::TcpDestination, port)
                .verdict(Verdict::Drop),
        ),
    );
    ruleset
}

fn mangle_chain(port: u16) -> Chain {
    Chain::base(BaseChain::filter(Hook::Prerouting, -150))
        .rule(
            Rule::new()
                .when_in(Field::IifName, ["vxf", "eth0"])
                .when(Field::TcpDestination, port)
                .when_any_bit(Field::CtState, Field::NEW)
                .unless(Expression::from(Field::TcpFlags).masked(Field::SYN), Field::SYN)
                .unless(Expression::from(Field::Mark).masked(0xf00), 0x200_u32)
                .jump("second"),
        )
        .rule(
            Rule::new()
                .when(Field::IifName, "vxf")
                .when(Field::TcpDestination, port)
                .when_any_bit(Field::CtState, Field::NEW)
                .set(
                    WritableField::CtMark,
                    Expression::from(Field::EtherSource).map([
                        (MacAddr::new([2, 0xfa, 0, 0, 0, 1]), 0x201_u32),
                        (MacAddr::new([2, 0xfa, 0, 0, 0, 2]), 0x202),
                    ]),
                ),
        )
        .rule(
            Rule::new()
                .when(Field::IifName, "gw0")
                .when(Field::CtDirection, Field::REPLY)
                .when_between(Field::CtMark, 0x200_u32, 0x2ff_u32)
                .set(
                    WritableField::Mark,
                    Expression::from(Field::CtMark).map([(0x201_u32, 0x101_u32), (0x202, 0x102)]),
                ),
        )
        .rule(
            Rule::new()
                .when_any_bit(Field::TcpFlags, Field::SYN)
                .set(WritableField::TcpSegmentSize, 1400_u16),
        )
}

fn fabric(slots: &[u8]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let key = || Expression::concat([Field::IpSource, Field::TcpSource, Field::TcpDestination]);
    let goto = |node: u8| Verdict::Goto(format!("to-{node}"));
    let to_service = || {
        Rule::new()
            .when(Field::IpDestination, Ipv4Addr::new(10, 0, 0, 1))
            .when(Field::TcpDestination, 8080_u16)
    };
    let nodes: BTreeSet<u8> = slots.iter().copied().collect();
    let known = Statement::VerdictMap {
        key: Field::Mark.into(),
        map: VerdictMapRef::Anonymous(nodes.iter().map(|node| (Value::from(*node), goto(*node))).collect()),
    };
    let modulus = u32::try_from(slots.len()).unwrap();
    let input = Box::new(Expression::concat([Field::IpSource, Field::TcpSource]));
    let pick = Statement::VerdictMap {
        key: Expression::Hash { input, modulus, seed: 0xfeed, offset: 0 },
        map: VerdictMapRef::Anonymous(
            (0..modulus).map(Value::from).zip(slots.iter().map(|node| goto(*node))).collect(),
        ),
    };
    let table = ruleset.table(TableKey::netdev("fabric"));
    let flows = Set::map([Type::Ipv4, Type::Port, Type::Port], [Type::Mark]);
    let ingress = Chain::base(BaseChain::filter(Hook::Ingress { device: "lo".into() }, 0));
    table.set("flows", flows.dynamic(Duration::from_secs(60), 4096)).chain(
        "ingress",
        ingress
            .rule(to_service().set(WritableField::Mark, key().lookup("flows")).then(known))
            .rule(to_service().then(pick)),
    );
    for node in nodes {
        let remember = Statement::Update {
            set: "flows".into(),
            op: UpdateOp::Update,
            key: key(),
            value: Some(Expression::Value(Value::from(node))),
            timeout: None,
        };
        let forward =
            Statement::Forward { device: 1_u32.into(), neighbour: Ipv4Addr::new(10, 0, 0, node).into() };
        let send = Chain::regular().rule(Rule::new().then(remember)).rule(Rule::new().then(forward));
        table.chain(format!("to-{node}"), send);
    }
    ruleset
}

fn vips(services: &[(u16, &str)]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::ip("vips"));
    let mut map = Set::verdicts([Type::Ipv4, Type::Protocol]);
    for (host, chain) in services {
        let [high, low] = host.to_be_bytes();
        let key = Value::concat([Ipv4Addr::new(10, 0, high + 1, low).into(), 6_u8.into()]);
        map = map.verdict(key, Verdict::Goto((*chain).into()));
        let to = NatTarget::addresses(Selector::RoundRobin, &[v4(2), v4(3)]);
        table.chain(*chain, Chain::regular().rule(Rule::new().then(Statement::DestinationNat(to))));
    }
    table.set("services", map);
    let lookup = || Statement::VerdictMap {
        key: Expression::concat([Field::IpDestination, Field::L4Protocol]),
        map: VerdictMapRef::Named("services".into()),
    };
    table.chain("pre", Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(Rule::new().then(lookup())));
    table.chain(
        "out",
        Chain::base(BaseChain::nat(Hook::Output, -100))
            .rule(Rule::new().then(lookup()))
            // A single address needs no map.
            .rule(
                Rule::new()
                    .when(Field::IpDestination, Ipv4Addr::new(10, 0, 1, 200))
                    .then(Statement::DestinationNat(NatTarget::addresses(Selector::RoundRobin, &[v4(2)]))),
            ),
    );
    ruleset
}

fn everything() -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::inet("all"));
    table.chain("leaf", Chain::regular().rule(Rule::new().verdict(Verdict::Return)));
    table.set("blocked", Set::keys([Type::Ipv4]).member(Ipv4Addr::new(192, 0, 2, 1)));
    let cases = [(22_u16, Verdict::Accept), (23, Verdict::Drop), (24, Verdict::Jump("leaf".into()))];
    let cases = cases.into_iter().map(|(port, verdict)| (port.into(), verdict)).collect();
    let input = BaseChain { policy: Policy::Drop, ..BaseChain::filter(Hook::Input, 5) };
    let input = Chain::base(input)
        .rule(
            Rule::new()
                .when(Field::Ip6Source, "fd00::1".parse::<IpAddr>().unwrap())
                .when(Field::TcpDestination, 80_u16)
                .then(Statement::Counter)
                .then(Statement::Reject(Reject::TcpReset))
                .comment("no"),
        )
        .rule(
            Rule::new().when(Field::UdpDestination, 53_u16).then(Statement::Reject(Reject::PortUnreachable)),
        )
        .rule(
            Rule::new()
                .when_any_bit(Field::CtState, Field::ESTABLISHED | Field::RELATED)
                .verdict(Verdict::Accept),
        )
        .rule(Rule::new().when_between(Field::TransportDestination, 1_u16, 1023_u16).verdict(Verdict::Drop))
        .rule(
            Rule::new()
                .then(Statement::Limit { rate: 10, per: Duration::from_secs(1), burst: 7, over: true })
                .verdict(Verdict::Drop),
        )
        .rule(Rule::new().then(Statement::VerdictMap {
            key: Field::TcpDestination.into(),
            map: VerdictMapRef::Anonymous(cases),
        }))
        .rule(Rule::new().when_any_bit(Field::CtStatus, Field::DNAT).verdict(Verdict::Accept))
        .rule(Rule::new().set(WritableField::Mark, Expression::select(Selector::Random, [1_u32, 2, 3])))
        .rule(Rule::new().when_in_set(Field::IpSource, "blocked").verdict(Verdict::Drop))
        .rule(
            Rule::new().when(Field::EtherSource, MacAddr::new([2, 0x42, 0, 0, 0, 1])).verdict(Verdict::Drop),
        )
        .rule(
            Rule::new()
                .then(Statement::Match { left: Field::Mark.into(), op: CompareOp::Lt, right: 5_u32.into() })
                .verdict(Verdict::Accept),
        );
    table.chain("input", input);
    let output = Chain::base(BaseChain::nat(Hook::Output, -100))
        .rule(
            Rule::new()
                .when(Field::TcpDestination, 81_u16)
                .then(Statement::DestinationNat(NatTarget::socket("[fd00::2]:80".parse().unwrap()))),
        )
        .rule(Rule::new().when(Field::UdpDestination, 53_u16).then(Statement::Redirect { port: Some(8053) }));
    table.chain("output", output);
    let post = Chain::base(BaseChain::nat(Hook::Postrouting, 100))
        .rule(Rule::new().when(Field::OifName, "eth0").then(Statement::Masquerade))
        .rule(
            Rule::new().when(Field::L4Protocol, 6_u8).then(Statement::SourceNat(NatTarget::address(v4(9)))),
        );
    table.chain("post", post);
    // A map from hash values to marks.
    table.set("slots", Set::map([Type::Integer], [Type::Mark]).entry(0_u32, 0x10_u32).entry(1_u32, 0x20_u32));
    let slot = Expression::Hash { input: Box::new(Field::IpSource.into()), modulus: 2, seed: 7, offset: 0 };
    table.chain("leaf2", Chain::regular().rule(Rule::new().set(WritableField::Mark, slot.lookup("slots"))));
    ruleset
}

const fn v4(last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, last))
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
        assert_eq!(nft.accept_forwarding(&devices).unwrap().ops, Vec::<String>::new());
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
        let mut firewalld = Nft::open().unwrap().with_owner("firewalld").with_protection();
        let mut protected = Ruleset::default();
        let chain = Chain::base(BaseChain::filter(Hook::Forward, 10));
        protected.table(TableKey::inet("firewalld")).chain("filter_FORWARD", chain.clone());
        firewalld.reconcile(&protected).unwrap();
        let mut other = Ruleset::default();
        other.table(TableKey::inet("zzz")).chain("forward", chain.clone());
        other.table(TableKey::inet("aaa")).chain("forward", chain);
        Nft::open().unwrap().with_owner("others").reconcile(&other).unwrap();

        let accepted = nft.accept_forwarding(&["ofabric"]);
        if accepted.as_ref().is_ok_and(|accepted| accepted.ops.len() == 6) {
            println!("skipped: protected_table: this kernel does not protect tables");
            return;
        }
        assert!(accepted.unwrap_err().to_string().contains("firewalld"));
        drop(firewalld);
        assert_eq!(nft.accept_forwarding(&["ofabric"]).unwrap().ops.len(), 2, "the others have the rules");
    });
}

fn in_namespace(what: &str, test: impl FnOnce(&mut Nft) + Send) {
    let netns = match NetNs::create() {
        Ok(netns) => netns,
        Err(error) => {
            println!("skipped: {what}: no network namespace: {error}");
            return;
        }
    };
    netns
        .run(|| {
            let mut nft = Nft::open().unwrap();
            test(&mut nft);
        })
        .unwrap();
}

/// The output of `nft list ruleset` for the current namespace; `None`: the program is not installed.
fn list() -> Option<String> {
    let Ok(output) = Command::new("nft").args(["list", "ruleset"]).output() else {
        println!("skipped: nft not found");
        return None;
    };
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(ordered(&String::from_utf8(output.stdout).unwrap()))
}

/// Sorts the elements of each set, and joins lists of several lines.
fn ordered(listed: &str) -> String {
    let mut rest = listed.replace(",\n", ", ");
    while let Some(at) = rest.find(",  ").or_else(|| rest.find(", \t")) {
        rest.remove(at + 2);
    }
    let mut text = String::new();
    for line in rest.lines() {
        match line.split_once("{ ").and_then(|(head, tail)| Some((head, tail.rsplit_once(" }")?))) {
            Some((head, (inner, tail))) if !inner.contains('{') => {
                let mut parts: Vec<_> = inner.split(", ").collect();
                parts.sort_unstable();
                text += &format!("{head}{{ {} }}{tail}\n", parts.join(", "));
            }
            _ => text += &format!("{line}\n"),
        }
    }
    text
}

fn run_nft(command: &str) -> bool {
    match Command::new("nft").arg(command).output() {
        Ok(output) => {
            assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
            true
        }
        Err(_) => {
            println!("skipped: nft not found");
            false
        }
    }
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines: Vec<_> = text.lines().collect();
    lines.sort_unstable();
    lines
}
