//! The encoding of rules, and the planner against a model of the kernel that checks references.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use proptest::prelude::*;

use super::batch::Action;
use super::compile::compile;
use super::fingerprint::Fingerprint;
use super::instruction::Instruction;
use super::observed::{ObservedBaseChain, ObservedChain, ObservedRule, ObservedSet, ObservedTable};
use super::program::{EncodedData, EncodedElement, Program};
use super::*;
use crate::netlink::{ErrorReply, messages};

#[test]
fn a_port_match_is_encoded_as_by_nft() {
    let rule = Rule::new()
        .when(Field::TcpDestination, 8080_u16)
        .verdict(Verdict::Drop);
    assert_eq!(
        encoded(&rule),
        [
            "meta 0800020000000010 0800010000000008",
            "cmp 0800010000000008 0800020000000000 0c000380 0500010006000000",
            "payload 0800010000000008 0800020000000002 0800030000000002 0800040000000002",
            "cmp 0800010000000008 0800020000000000 0c000380 060001001f900000",
            "immediate 0800010000000000 10000280 0c000280 0800010000000000",
        ]
        .map(|line| line.replace(' ', ""))
    );
}

#[test]
fn forwarding_is_encoded_as_by_nft() {
    let neighbour = std::net::IpAddr::from([10, 0, 0, 3]).into();
    let rule = Rule::new().then(Statement::Forward {
        device: 7_u32.into(),
        neighbour,
    });
    let instructions = encoded(&rule);
    assert_eq!(
        instructions.last().unwrap(),
        &"fwd 0800010000000009 0800020000000008 0800030000000002".replace(' ', "")
    );
}

#[test]
fn the_mask_of_an_address_is_in_network_byte_order() {
    let network = Expression::from(Field::IpSource).masked(0xffff_ff00);
    let instructions = encoded(&Rule::new().when(network, Ipv4Addr::new(10, 0, 0, 0)));
    let mask = instructions
        .iter()
        .find(|instruction| instruction.starts_with("bitwise"))
        .unwrap();
    assert!(mask.contains("ffffff00"), "{mask}");
}

#[test]
fn a_range_of_marks_is_compared_in_network_byte_order() {
    let rule = Rule::new().when_between(Field::CtMark, 0x200_u32, 0x2ff_u32);
    let instructions = encoded(&rule);
    assert_eq!(instructions.len(), 3);
    assert!(instructions[1].starts_with("byteorder"), "{instructions:?}");
    assert!(
        instructions[2].contains("00000200") && instructions[2].ends_with("000002ff"),
        "{instructions:?}"
    );
}

#[test]
fn invalid_rules_are_rejected_with_a_reason() {
    let sets = BTreeMap::from([("m".to_owned(), Set::map([Type::Port], [Type::Ether]))]);
    let cases = [
        (
            Rule::new().when(Field::IpSource, 5_u32),
            "5 cannot be used as [Ipv4]",
        ),
        (
            Rule::new().when(Field::TcpDestination, 70_000_u32),
            "70000 cannot be used as [Port]",
        ),
        (
            Rule::new().when(Field::VxlanVni, 1_u32 << 24),
            "16777216 cannot be used as [Vni]",
        ),
        (
            Rule::new().when(Field::Ip6Source, "x"),
            "\"x\" cannot be used as [Ipv6]",
        ),
        (
            Rule::new().when(Field::Ip6Source, std::net::Ipv6Addr::LOCALHOST),
            "ipv6 does not exist in a table of family ip",
        ),
        (
            Rule::new().when_in_set(Field::Mark, "nowhere"),
            "the table has no set \"nowhere\"",
        ),
        (
            Rule::new().set(
                WritableField::Mark,
                Expression::from(Field::TcpSource).lookup("m"),
            ),
            "expected [Mark], found [Ether]",
        ),
        (
            Rule::new().when_in_set(Field::Mark, "m"),
            "expected [Port], found [Mark]",
        ),
        (
            Rule::new().when_in(
                Expression::concat([Field::IifName; 5]),
                [Value::concat(vec!["lo".into(); 5])],
            ),
            "a statement needs more than 64 bytes of registers",
        ),
    ];

    for (rule, reason) in cases {
        assert_eq!(compile_ip(&rule, &sets).unwrap_err().to_string(), reason);
    }
}

#[test]
fn a_long_list_of_elements_is_split_into_messages() {
    let elements = (0..10_000_u32)
        .map(|at| EncodedElement {
            key: at.to_be_bytes().to_vec(),
            data: EncodedData::Nothing,
        })
        .collect();
    let op = Op {
        table: TableKey::ip("t"),
        action: Action::AddElements {
            set: "s".into(),
            elements,
        },
    };
    let requests = op.requests(&mut 0);
    assert!(requests.len() > 5);
    assert!(
        requests
            .iter()
            .all(|request| request.attributes.finish().is_some())
    );
}

proptest! {
    #[test]
    fn a_plan_leads_to_the_desired_state(from in any_ruleset(), to in any_ruleset()) {
        let mut kernel = Kernel::default();
        for desired in [&Ruleset::default(), &from, &to, &from, &Ruleset::default()] {
            let batch = plan(&kernel.observed, desired).unwrap();
            for op in batch.ops() {
                kernel.apply(op);
            }
            let again = plan(&kernel.observed, desired).unwrap();
            prop_assert!(again.is_empty(), "remaining: {:?}", again.ops().iter().map(ToString::to_string).collect::<Vec<_>>());
        }
        prop_assert!(kernel.observed.tables.is_empty());
    }

    #[test]
    fn changes_by_other_programs_are_undone(desired in any_ruleset(), change in any::<(u8, usize)>()) {
        let mut kernel = Kernel::default();
        for op in plan(&kernel.observed, &desired).unwrap().ops() {
            kernel.apply(op);
        }
        kernel.change(change.0, change.1);
        for op in plan(&kernel.observed, &desired).unwrap().ops() {
            kernel.apply(op);
        }
        prop_assert!(plan(&kernel.observed, &desired).unwrap().is_empty());
    }

    #[test]
    fn parsing_random_messages_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let mut observed = Observed::empty("o");
        let key = TableKey::ip("t");
        observed.tables.insert(key, ObservedTable::default());
        for message in messages(&bytes).flatten() {
            let _ = ErrorReply::parse(message);
            let _ = message.netfilter();
        }
        // After the name of an existing table the other attributes are parsed, too.
        let mut named = vec![6, 0, 1, 0, b't', 0, 0, 0];
        named.extend(&bytes);
        for bytes in [&bytes, &named] {
            observed.add_table(2, bytes);
            observed.add_chain(2, bytes);
            observed.add_rule(2, bytes);
            observed.add_set(2, bytes);
            observed.add_elements(2, bytes);
        }
        let _ = user_data::find_tag(&bytes, 0xe1);
    }
}

/// Few tables, chains and sets, so that two rulesets have much in common.
fn any_ruleset() -> impl Strategy<Value = Ruleset> {
    let rule = (0..6_u8, 0..3_u8);
    let chain = (any::<Option<bool>>(), proptest::collection::vec(rule, 0..5));
    let chains = proptest::collection::btree_map(0..3_u8, chain, 0..3);
    let elements = proptest::collection::btree_map(0..6_u16, 0..3_u8, 0..5);
    let table = (chains, elements, 0..3_u8);

    proptest::collection::btree_map(0..2_u8, table, 0..3).prop_map(|tables| {
        let mut ruleset = Ruleset::default();
        for (name, (chains, elements, variant)) in tables {
            let table = ruleset.table(TableKey::ip(format!("t{name}")));
            table.chain("leaf", Chain::regular());

            let mut map = Set::verdicts([Type::Port]);
            map.size = (variant == 2).then_some(99);
            for (port, chain) in &elements {
                let regular = chains.get(chain).is_some_and(|(base, _)| base.is_none());
                let target = if regular {
                    format!("c{chain}")
                } else {
                    "leaf".to_owned()
                };
                map = map.verdict(*port, Verdict::Jump(target));
            }
            table.set("services", map);

            let mut flows = Set::map([Type::Ipv4], [Type::Mark]);
            flows.size = Some(10 + u32::from(variant));
            table.set("flows", flows);

            for (chain, (base, rules)) in chains {
                let mut built = Chain::regular();
                built.base = base.map(|drop| BaseChain {
                    policy: if drop { Policy::Drop } else { Policy::Accept },
                    ..BaseChain::filter(Hook::Input, i32::from(variant / 2))
                });
                built.rules = rules
                    .into_iter()
                    .map(|(kind, value)| any_rule(kind, value))
                    .collect();
                table.chain(format!("c{chain}"), built);
            }
        }
        ruleset
    })
}

fn any_rule(kind: u8, value: u8) -> Rule {
    let rule = Rule::new().when(Field::Mark, u32::from(value));
    match kind {
        0 => rule.jump("leaf"),
        1 => rule.then(Statement::VerdictMap {
            key: Field::TcpDestination.into(),
            map: VerdictMapRef::Named("services".into()),
        }),
        2 => rule.set(
            WritableField::Mark,
            Expression::from(Field::IpSource).lookup("flows"),
        ),
        3 => rule.when_in(Field::IpSource, [Ipv4Addr::new(10, 0, 0, value)]),
        4 => rule.then(Statement::Counter),
        _ => rule.verdict(Verdict::Accept),
    }
}

/// A model of the kernel. It panics where the kernel returns an error.
#[derive(Default)]
struct Kernel {
    observed: Observed,
    /// The named sets of each rule, by handle.
    sets_of_rules: BTreeMap<u64, BTreeSet<String>>,
    handles: u64,
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "`apply` selects the function for each action"
)]
impl Kernel {
    fn apply(&mut self, op: &Op) {
        let tables = &mut self.observed.tables;
        match op.action {
            Action::AddTable { .. } => {
                let before = tables.insert(op.table.clone(), ObservedTable::default());
                assert!(before.is_none(), "{op}: exists");
            }
            Action::DeleteTable => {
                tables.remove(&op.table).unwrap();
            }
            Action::ActivateTable { .. } => tables.get_mut(&op.table).unwrap().dormant = false,
            Action::AddChain { .. } | Action::SetPolicy { .. } | Action::DeleteChain { .. } => {
                self.change_chains(op)
            }
            Action::FlushChain { .. } | Action::DeleteRule { .. } | Action::AddRule { .. } => {
                self.change_rules(op)
            }
            Action::AddSet { .. }
            | Action::DeleteSet { .. }
            | Action::AddElements { .. }
            | Action::DeleteElements { .. } => self.change_sets(op),
        }
    }

    fn change_chains(&mut self, op: &Op) {
        let table = self.observed.tables.get_mut(&op.table).unwrap();
        match &op.action {
            Action::AddChain { chain, base } => {
                let base = base.as_ref().map(|base| ObservedBaseChain {
                    kind: base.kind.name().to_owned(),
                    hook: base.hook.number(op.table.family),
                    priority: base.priority,
                    policy: base.policy.number(),
                    device: base.hook.device().map(ToOwned::to_owned),
                });
                let new = ObservedChain {
                    base,
                    rules: Vec::new(),
                };
                assert!(
                    table.chains.insert(chain.clone(), new).is_none(),
                    "{op}: exists"
                );
            }
            Action::SetPolicy { chain, policy } => {
                table
                    .chains
                    .get_mut(chain)
                    .unwrap()
                    .base
                    .as_mut()
                    .unwrap()
                    .policy = policy.number();
            }
            Action::DeleteChain { chain } => {
                let gone = table.chains.remove(chain).unwrap();
                assert!(gone.rules.is_empty(), "{op}: has rules");
                let data = table.sets.values().flat_map(|set| set.elements.values());
                let verdict = EncodedData::Verdict(Verdict::Jump(chain.clone()));
                assert!(
                    data.into_iter().all(|data| *data != verdict),
                    "{op}: an element calls it"
                );
            }
            _ => unreachable!("{op}"),
        }
    }

    fn change_rules(&mut self, op: &Op) {
        let table = self.observed.tables.get_mut(&op.table).unwrap();
        match &op.action {
            Action::FlushChain { chain } => table.chains.get_mut(chain).unwrap().rules.clear(),
            Action::DeleteRule { chain, handle } => {
                let rules = &mut table.chains.get_mut(chain).unwrap().rules;
                rules.remove(
                    rules
                        .iter()
                        .position(|rule| rule.handle == *handle)
                        .unwrap(),
                );
            }
            Action::AddRule {
                chain,
                index,
                before,
                program,
            } => {
                assert!(
                    program
                        .named_sets
                        .iter()
                        .all(|set| table.sets.contains_key(set)),
                    "{op}: no such set"
                );

                let rules = &mut table.chains.get_mut(chain).unwrap().rules;
                self.handles += 1;
                self.sets_of_rules
                    .insert(self.handles, program.named_sets.clone());

                let position = match before {
                    Some(handle) => rules
                        .iter()
                        .position(|rule| rule.handle == *handle)
                        .unwrap(),
                    None => rules.len(),
                };
                assert_eq!(position, *index, "{op}: at {position}");

                let fingerprint = Some(program.fingerprint);
                rules.insert(
                    position,
                    ObservedRule {
                        handle: self.handles,
                        fingerprint,
                    },
                );
            }
            _ => unreachable!("{op}"),
        }
    }

    fn change_sets(&mut self, op: &Op) {
        let table = self.observed.tables.get_mut(&op.table).unwrap();
        match &op.action {
            Action::AddSet { set, definition } => {
                let fingerprint = Some(Fingerprint::of_definition(definition));
                let new = ObservedSet {
                    fingerprint,
                    elements: BTreeMap::new(),
                    is_tally: false,
                };
                assert!(
                    table.sets.insert(set.clone(), new).is_none(),
                    "{op}: exists"
                );
            }
            Action::DeleteSet { set } => {
                assert!(table.sets.remove(set).is_some());
                for rule in table.chains.values().flat_map(|chain| &chain.rules) {
                    assert!(
                        !self.sets_of_rules[&rule.handle].contains(set),
                        "{op}: a rule uses it"
                    );
                }
            }
            Action::AddElements { set, elements } => {
                let set = table.sets.get_mut(set).unwrap();
                for element in elements {
                    if let EncodedData::Verdict(Verdict::Jump(chain)) = &element.data {
                        assert!(
                            table.chains[chain].base.is_none(),
                            "{op}: calls a base chain"
                        );
                    }
                    let before = set
                        .elements
                        .insert(element.key.clone(), element.data.clone());
                    assert!(before.is_none(), "{op}: exists");
                }
            }
            Action::DeleteElements { set, keys } => {
                let set = table.sets.get_mut(set).unwrap();
                for key in keys {
                    assert!(set.elements.remove(key).is_some(), "{op}: not there");
                }
            }
            _ => unreachable!("{op}"),
        }
    }

    fn change(&mut self, kind: u8, at: usize) {
        self.handles += 1;
        let added = ObservedRule {
            handle: self.handles,
            fingerprint: None,
        };
        self.sets_of_rules.insert(self.handles, BTreeSet::new());
        let Some(table) = self.observed.tables.values_mut().next() else {
            return;
        };

        match kind % 5 {
            0 => {
                for chain in table.chains.values_mut() {
                    chain.rules.clear();
                }
            }
            1 => {
                for chain in table.chains.values_mut() {
                    chain.rules.insert(at % (chain.rules.len() + 1), added);
                }
            }
            2 => {
                for set in table.sets.values_mut() {
                    set.elements.clear();
                }
            }
            3 => {
                for chain in table.chains.values_mut() {
                    chain.rules.reverse();
                }
            }
            _ => table.dormant = true,
        }
    }
}

fn compile_ip(rule: &Rule, sets: &BTreeMap<String, Set>) -> Result<Program, CompileError> {
    compile(rule, Family::Ip, sets)
}

fn encoded(rule: &Rule) -> Vec<String> {
    let program = compile_ip(rule, &BTreeMap::new()).unwrap();
    let lines = program
        .instructions
        .iter()
        .map(|instruction| match instruction {
            Instruction::Plain {
                name,
                attributes: attrs,
            } => {
                let hex: String = attrs
                    .finish()
                    .unwrap()
                    .iter()
                    .map(|byte| format!("{byte:02x}"))
                    .collect();
                format!("{name}{hex}")
            }
            Instruction::LookupAnonymous { set, .. } => format!("lookup anonymous {set}"),
        });
    lines.collect()
}
