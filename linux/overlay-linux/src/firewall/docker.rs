//! Tells the rules that dockerd has added to a firewall from those of the administrator.

use std::collections::BTreeSet;

use super::{
    Blocker, Device, Firewall, InputFilter, Packet, Transport,
    packet::Field,
    rules::{Condition, Rule, Table},
};
use crate::{
    link::IpVersion,
    nft::{Family, foreign_verdict::Verdict},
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
    /// The input rules that the clients of a published port would meet under Docker, if any.
    ///
    /// dockerd only uses DNAT over IPv4, and only if it manages the firewall. Everywhere else its ports are
    /// sockets of a proxy on the host.
    #[must_use]
    pub fn filter_of_published_ports(&self, version: IpVersion) -> Option<InputFilter> {
        let has_dnat = version == IpVersion::V4 && self.is_managed_by_docker();
        (!has_dnat).then(|| self.input_filter(version))
    }

    /// Whether dockerd manages the IPv4 firewall, with iptables or with nftables. It does unless it is
    /// missing, or runs with `"iptables": false`.
    fn is_managed_by_docker(&self) -> bool {
        let mut tables = self
            .tables
            .iter()
            .filter(|table| table.key.family == Family::Ip);
        tables.any(|table| {
            let rules = table.chains.get("FORWARD").into_iter().flatten();
            table.key.name == DOCKER_TABLE || rules.filter_map(Rule::target).any(is_docker_chain)
        })
    }

    /// The administrator's rules that drop packets on one `side` of `bridge`, and have no counterpart that
    /// does the same for `successor`. A rule that jumps to a chain with a drop counts too.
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
            let counterparts: Vec<_> = table
                .chains
                .values()
                .flatten()
                .filter(|rule| side.selects(rule, successor))
                .collect();

            for (chain, rules) in table
                .chains
                .iter()
                .filter(|(name, _)| !is_docker_chain(name))
            {
                for rule in rules {
                    // Traffic from the bridge back to it is between containers, which have no such path here.
                    let is_missed = side.selects(rule, bridge)
                        && !side.opposite().selects(rule, bridge)
                        && may_drop(table, rule, &mut BTreeSet::new())
                        && !counterparts.iter().any(|other| side.covers(other, rule));
                    if is_missed {
                        found.push(Blocker {
                            tool: table.tool,
                            table: table.name_for_tool(),
                            base_chain: chain.clone(),
                            rule: Some((chain.clone(), rule.position)),
                        });
                    }
                }
            }
        }
        found.dedup();
        found
    }
}

impl Side {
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
