//! The rulesets of the tests.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use overlay_core::MacAddr;
use overlay_linux::nft::{
    BaseChain, Chain, CompareOp, Expression, Field, Hook, NatTarget, Policy, Reject, Rule, Ruleset,
    Set, Statement, TableKey, Type, Value, Verdict, VerdictMapRef, WritableField,
};

pub(crate) fn mesh(backends: &[&str]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let port = 8080_u16;
    let pick = |slots: [u32; 4]| {
        let hash = Expression::Hash {
            input: Box::new(Expression::concat([Field::IpSource, Field::TcpSource])),
            modulus: 4,
            seed: 0xfeed,
            offset: 0,
        };
        Chain::regular().rule(Rule::new().set(WritableField::Mark, hash.map((0_u32..).zip(slots))))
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
    mesh.chain("raw", raw)
        .chain("pick", pick([0x102, 0x103, 0x102, 0x103]));
    mesh.chain("second", pick([0x103, 0x102, 0x103, 0x102]));
    mesh.chain("mangle", mangle_chain(port));
    let backends: Vec<SocketAddr> = backends.iter().map(|addr| addr.parse().unwrap()).collect();
    let nat = Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(
        Rule::new()
            .when(Field::IifName, "vxf")
            .when_in(Field::Mark, [0_u32, 0x103])
            .when(Field::TcpDestination, port)
            .then(round_robin(&backends, [Type::Ipv4, Type::Port])),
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
                .unless(
                    Expression::from(Field::TcpFlags).masked(Field::SYN),
                    Field::SYN,
                )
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

pub(crate) fn fabric(slots: &[u8]) -> Ruleset {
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
        map: VerdictMapRef::Anonymous(
            nodes
                .iter()
                .map(|node| (Value::from(*node), goto(*node)))
                .collect(),
        ),
    };
    let modulus = u32::try_from(slots.len()).unwrap();
    let input = Box::new(Expression::concat([Field::IpSource, Field::TcpSource]));
    let pick = Statement::VerdictMap {
        key: Expression::Hash {
            input,
            modulus,
            seed: 0xfeed,
            offset: 0,
        },
        map: VerdictMapRef::Anonymous(
            (0..modulus)
                .map(Value::from)
                .zip(slots.iter().map(|node| goto(*node)))
                .collect(),
        ),
    };
    let table = ruleset.table(TableKey::netdev("fabric"));
    let flows = Set::map([Type::Ipv4, Type::Port, Type::Port], [Type::Mark]);
    let ingress = Chain::base(BaseChain::filter(
        Hook::Ingress {
            device: "lo".into(),
        },
        0,
    ));
    table.set("flows", flows).chain(
        "ingress",
        ingress
            .rule(
                to_service()
                    .set(WritableField::Mark, key().lookup("flows"))
                    .then(known),
            )
            .rule(to_service().then(pick)),
    );
    for node in nodes {
        let forward = Statement::Forward {
            device: 1_u32.into(),
            neighbour: IpAddr::from([10, 0, 0, node]).into(),
        };
        let send = Chain::regular().rule(Rule::new().then(forward));
        table.chain(format!("to-{node}"), send);
    }
    ruleset
}

pub(crate) fn vips(services: &[(u16, &str)]) -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::ip("vips"));
    let mut map = Set::verdicts([Type::Ipv4, Type::Protocol]);
    for (host, chain) in services {
        let [high, low] = host.to_be_bytes();
        let key = Value::concat([Ipv4Addr::new(10, 0, high + 1, low).into(), 6_u8.into()]);
        map = map.verdict(key, Verdict::Goto((*chain).into()));
        let dnat = round_robin(&[v4(2), v4(3)], [Type::Ipv4]);
        table.chain(*chain, Chain::regular().rule(Rule::new().then(dnat)));
    }
    table.set("services", map);
    let lookup = || Statement::VerdictMap {
        key: Expression::concat([Field::IpDestination, Field::L4Protocol]),
        map: VerdictMapRef::Named("services".into()),
    };
    table.chain(
        "pre",
        Chain::base(BaseChain::nat(Hook::Prerouting, -100)).rule(Rule::new().then(lookup())),
    );
    table.chain(
        "out",
        Chain::base(BaseChain::nat(Hook::Output, -100))
            .rule(Rule::new().then(lookup()))
            .rule(
                Rule::new()
                    .when(Field::IpDestination, Ipv4Addr::new(10, 0, 1, 200))
                    .then(Statement::DestinationNat(NatTarget::address(v4(2)))),
            ),
    );
    ruleset
}

pub(crate) fn everything() -> Ruleset {
    let mut ruleset = Ruleset::default();
    let table = ruleset.table(TableKey::inet("all"));
    table.chain(
        "leaf",
        Chain::regular().rule(Rule::new().verdict(Verdict::Return)),
    );
    table.set(
        "blocked",
        Set::keys([Type::Ipv4]).member(Ipv4Addr::new(192, 0, 2, 1)),
    );
    table.chain("input", input_chain());

    let output = Chain::base(BaseChain::nat(Hook::Output, -100)).rule(
        Rule::new()
            .when(Field::TcpDestination, 81_u16)
            .then(Statement::DestinationNat(NatTarget::socket(
                "[fd00::2]:80".parse().unwrap(),
            ))),
    );
    table.chain("output", output);

    let post = Chain::base(BaseChain::nat(Hook::Postrouting, 100))
        .rule(
            Rule::new()
                .when(Field::OifName, "eth0")
                .then(Statement::Masquerade),
        )
        .rule(
            Rule::new()
                .when(Field::L4Protocol, 6_u8)
                .then(Statement::SourceNat(NatTarget::address(v4(9)))),
        );
    table.chain("post", post);

    // A map from hash values to marks.
    table.set(
        "slots",
        Set::map([Type::Integer], [Type::Mark])
            .entry(0_u32, 0x10_u32)
            .entry(1_u32, 0x20_u32),
    );
    let slot = Expression::Hash {
        input: Box::new(Field::IpSource.into()),
        modulus: 2,
        seed: 7,
        offset: 0,
    };
    table.chain(
        "leaf2",
        Chain::regular().rule(Rule::new().set(WritableField::Mark, slot.lookup("slots"))),
    );
    ruleset
}

fn input_chain() -> Chain {
    let cases = [
        (22_u16, Verdict::Accept),
        (23, Verdict::Drop),
        (24, Verdict::Jump("leaf".into())),
    ];
    let cases = cases
        .into_iter()
        .map(|(port, verdict)| (port.into(), verdict))
        .collect();

    let input = BaseChain {
        policy: Policy::Drop,
        ..BaseChain::filter(Hook::Input, 5)
    };
    Chain::base(input)
        .rule(
            Rule::new()
                .when(Field::Ip6Source, "fd00::1".parse::<IpAddr>().unwrap())
                .when(Field::TcpDestination, 80_u16)
                .then(Statement::Counter)
                .then(Statement::Reject(Reject::TcpReset))
                .comment("no"),
        )
        .rule(
            Rule::new()
                .when(Field::UdpDestination, 53_u16)
                .then(Statement::Reject(Reject::PortUnreachable)),
        )
        .rule(
            Rule::new()
                .when_any_bit(Field::CtState, Field::ESTABLISHED | Field::RELATED)
                .verdict(Verdict::Accept),
        )
        .rule(
            Rule::new()
                .when_between(Field::TransportDestination, 1_u16, 1023_u16)
                .verdict(Verdict::Drop),
        )
        .rule(Rule::new().then(Statement::VerdictMap {
            key: Field::TcpDestination.into(),
            map: VerdictMapRef::Anonymous(cases),
        }))
        .rule(
            Rule::new()
                .when_any_bit(Field::CtStatus, Field::DNAT)
                .verdict(Verdict::Accept),
        )
        .rule(
            Rule::new().set(
                WritableField::Mark,
                Expression::NumberGenerator {
                    random: true,
                    modulus: 3,
                    offset: 0,
                }
                .map([(0_u32, 1_u32), (1, 2), (2, 3)]),
            ),
        )
        .rule(
            Rule::new()
                .when_in_set(Field::IpSource, "blocked")
                .verdict(Verdict::Drop),
        )
        .rule(
            Rule::new()
                .when(Field::EtherSource, MacAddr::new([2, 0x42, 0, 0, 0, 1]))
                .verdict(Verdict::Drop),
        )
        .rule(
            Rule::new()
                .then(Statement::Match {
                    left: Field::Mark.into(),
                    op: CompareOp::Ne,
                    right: 5_u32.into(),
                })
                .verdict(Verdict::Accept),
        )
}

/// DNAT to these backends in turn.
fn round_robin<V: Copy + Into<Value>>(backends: &[V], types: impl Into<Vec<Type>>) -> Statement {
    let next = Expression::NumberGenerator {
        random: false,
        modulus: u32::try_from(backends.len()).unwrap(),
        offset: 0,
    };
    Statement::DestinationNat(NatTarget {
        to: next.map((0_u32..).zip(backends.iter().copied())),
        types: types.into(),
    })
}

const fn v4(last: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, last))
}
