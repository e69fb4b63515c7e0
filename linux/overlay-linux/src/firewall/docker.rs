//! Tells the rules that dockerd has added to a firewall from those of the administrator.

use std::{collections::BTreeSet, net::IpAddr};

use super::{
    Blocker, Device, Firewall, InputFilter, Packet, Transport,
    packet::Field,
    rules::{Condition, Rule, Table},
};
use crate::{
    link::IpVersion,
    nft::{Family, Hook, foreign_verdict::Verdict},
};

/// The end of its way through the host at which a packet passes a device.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Side {
    /// It arrives on the device.
    Input,
    /// It leaves through the device.
    Output,
}

impl Firewall {
    /// The input rules that the clients of a published port would meet under Docker, if they can refuse any.
    ///
    /// dockerd only uses DNAT over IPv4, and only if it manages the firewall. Everywhere else its ports are
    /// sockets of a proxy on the host.
    #[must_use]
    pub fn filter_of_published_ports(&self, version: IpVersion) -> Option<InputFilter> {
        let has_dnat = version == IpVersion::V4 && self.is_managed_by_docker();
        (!has_dnat).then(|| self.input_filter(version)).flatten()
    }

    /// Whether dockerd manages the IPv4 firewall, with iptables or with nftables. It does unless it is
    /// missing, or runs with `"iptables": false`.
    pub(super) fn is_managed_by_docker(&self) -> bool {
        let mut tables = self
            .tables
            .iter()
            .filter(|table| table.key.family == Family::Ip);
        tables.any(|table| {
            let rules = table.chains.get("FORWARD").into_iter().flatten();
            table.key.name == DOCKER_TABLE || rules.filter_map(Rule::target).any(is_docker_chain)
        })
    }

    /// Whether one of the administrator's rules in the forward chains compares the destination port, or names
    /// `address` as the destination.
    #[must_use]
    pub fn forwards_by_destination(&self, address: IpAddr) -> bool {
        let packet = Packet {
            destination: Some(address),
            ..Packet::new(IpVersion::of(address), Transport::Tcp, 0)
        };

        self.tables
            .iter()
            .filter(|table| table.sees(packet.version) && table.key.name != DOCKER_TABLE)
            .flat_map(forward_rules)
            .flat_map(|rule| &rule.conditions)
            .any(|condition| selects_destination(condition, &packet))
    }

    /// The administrator's rules that drop packets on one `side` of `bridge`, and have no counterpart in their
    /// chain that does the same for `successor`. A rule that jumps to a chain with a drop counts
    /// too, and so do the exceptions before them.
    #[must_use]
    pub fn drops_without_counterpart(
        &self,
        side: Side,
        bridge: &Device,
        successor: &Device,
    ) -> Vec<Blocker> {
        // firewalld names the devices of all zones in its own rules.
        let tables = self
            .tables
            .iter()
            .filter(|table| ![DOCKER_TABLE, "firewalld"].contains(&table.key.name.as_str()));

        let mut found = Vec::new();
        for table in tables {
            for (chain, rules) in table
                .chains
                .iter()
                .filter(|(name, _)| !is_docker_chain(name))
            {
                let missed = side.missed_rules(table, rules, bridge, successor);
                found.extend(missed.into_iter().map(|rule| Blocker {
                    tool: table.tool,
                    table: table.name_for_tool(),
                    base_chain: chain.clone(),
                    rule: Some((chain.clone(), rule.position)),
                }));
            }
        }
        found.dedup();
        found
    }
}

impl Side {
    /// The rules of one chain that have to be repeated for `successor`.
    fn missed_rules<'t>(
        self,
        table: &'t Table,
        rules: &'t [Rule],
        bridge: &Device,
        successor: &Device,
    ) -> Vec<&'t Rule> {
        let counterparts: Vec<_> = rules
            .iter()
            .filter(|rule| self.selects(rule, successor))
            .collect();

        // Traffic from the bridge back to it is between containers, which have no such path here.
        let mut missed: Vec<_> = rules
            .iter()
            .filter(|rule| self.selects(rule, bridge) && !self.opposite().selects(rule, bridge))
            .filter(|rule| !rule.target().is_some_and(is_docker_chain))
            .filter(|rule| !counterparts.iter().any(|other| self.covers(other, rule)))
            .collect();

        // The rules before a drop are its exceptions, without which it would drop too much.
        let last_drop = missed
            .iter()
            .rposition(|rule| may_drop(table, rule, &mut BTreeSet::new()));
        missed.truncate(last_drop.map_or(0, |index| index + 1));
        missed
    }

    /// Whether the rule names the device, alone, in a list or with a wildcard.
    fn selects(self, rule: &Rule, device: &Device) -> bool {
        let packet = Packet {
            input: Some(device.clone()),
            output: Some(device.clone()),
            ..Packet::new(IpVersion::V4, Transport::Tcp, 0)
        };

        rule.conditions.iter().any(|condition| {
            self.is_compared_by(condition)
                && matches!(
                    condition,
                    Condition::InRanges {
                        is_negated: false,
                        ..
                    }
                )
                && condition.holds_for(&packet) == Some(true)
        })
    }

    /// Whether `wider` does the same as `rule` with at least the same packets, apart from their device.
    fn covers(self, wider: &Rule, rule: &Rule) -> bool {
        wider.verdict == rule.verdict
            && wider.conditions.iter().all(|condition| {
                self.is_compared_by(condition) || rule.conditions.contains(condition)
            })
    }

    fn is_compared_by(self, condition: &Condition) -> bool {
        let fields = match self {
            Self::Input => [Field::InputName, Field::InputIndex],
            Self::Output => [Field::OutputName, Field::OutputIndex],
        };
        matches!(condition, Condition::InRanges { field, .. } if fields.contains(field))
    }

    const fn opposite(self) -> Self {
        match self {
            Self::Input => Self::Output,
            Self::Output => Self::Input,
        }
    }
}

/// The rules that a table's forward hooks lead to, except those in Docker's chains.
fn forward_rules(table: &Table) -> impl Iterator<Item = &Rule> {
    let names = table.chains_below(&Hook::Forward, is_docker_chain);
    names
        .into_iter()
        .filter_map(|name| table.chains.get(name))
        .flatten()
}

fn selects_destination(condition: &Condition, packet: &Packet) -> bool {
    let is_port = |field: &Field| {
        matches!(
            field,
            Field::Transport { offset: 2, len: 2 } | Field::Transport { offset: 0, len: 4 }
        )
    };

    if let Condition::InRanges {
        field, is_negated, ..
    } = condition
    {
        // Of the addresses, the packet has only its destination.
        let is_address = matches!(field, Field::Network { offset: 12.., .. });
        let is_named = is_address && condition.holds_for(packet) == Some(!is_negated);
        return is_named || is_port(field);
    }

    // A set of destinations that we have not read may have the address.
    matches!(
        condition,
        Condition::InLargeSet {
            field: Field::Network {
                offset: 16 | 24,
                ..
            },
            ..
        }
    ) || matches!(condition, Condition::DependsOn(field) if is_port(field))
}

fn may_drop<'t>(table: &'t Table, rule: &'t Rule, visited: &mut BTreeSet<&'t str>) -> bool {
    let Some(chain) = rule.target() else {
        return rule.verdict == Verdict::Drop;
    };
    if is_docker_chain(chain) || !visited.insert(chain) {
        return false;
    }

    let mut rules = table.chains.get(chain).into_iter().flatten();
    rules.any(|rule| may_drop(table, rule, visited))
}

/// `DOCKER-USER` belongs to the administrator.
fn is_docker_chain(name: &str) -> bool {
    matches!(
        name,
        "DOCKER"
            | "DOCKER-BRIDGE"
            | "DOCKER-CT"
            | "DOCKER-FORWARD"
            | "DOCKER-INGRESS"
            | "DOCKER-INTERNAL"
            | "DOCKER-ISOLATION-STAGE-1"
            | "DOCKER-ISOLATION-STAGE-2"
    )
}

/// The table of dockerd's nftables backend.
const DOCKER_TABLE: &str = "docker-bridges";
