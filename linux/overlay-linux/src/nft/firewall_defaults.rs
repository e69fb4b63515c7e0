//! Locates a foreign firewall's *default*: the point at which it drops whatever no rule has accepted.
//!
//! | firewall | its default for forwarded packets |
//! |---|---|
//! | Docker, ufw | the policy `drop` of the base chain |
//! | hand-written rules | a last rule that drops or rejects without conditions |
//! | ufw with `reject` | such a rule in a chain that the base chain always jumps to |
//! | firewalld | the same in the chain of a zone, or a rule that only selects the output device |

use std::collections::{BTreeMap, BTreeSet};

use super::fingerprint::Fingerprint;
use super::foreign_verdict::{Verdict, verdict};
use super::ruleset::{Family, TableKey};
use super::uapi::*;
use crate::netlink::{attributes, find, find_str, find_u32};

/// A table of another owner that filters forwarded packets.
#[derive(Debug, Default)]
pub(super) struct ForeignTable {
    /// The base chains at the forward hook, and whether their policy is `drop`.
    pub(super) drop_policies: BTreeMap<String, bool>,
    pub(super) chains: BTreeMap<String, Vec<ForeignRule>>,
}

#[derive(Debug)]
pub(super) struct ForeignRule {
    pub(super) handle: u64,
    pub(super) effect: Effect,
}

/// What a rule does to a packet that reaches it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Effect {
    /// One of our accepting rules. A copy that was restored from text has no fingerprint.
    Ours(Option<Fingerprint>),
    /// Counts or logs every packet, possibly with a rate limit.
    Observes,
    /// Drops every packet.
    Drops,
    /// Rejects every packet.
    Rejects,
    /// Rejects every packet of one transport protocol, usually with an error that suits it.
    RejectsProtocol,
    /// Drops or rejects every packet that leaves through one device.
    DropsByOutputDevice,
    /// Jumps or goes to this chain with every packet.
    Calls(String),
    /// Anything else, which we treat as a deliberate decision by the administrator.
    Decides,
}

/// The default with which a chain ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct DefaultDrop {
    /// The handle of its first rule, or `None` for the end of the chain.
    pub(super) start: Option<u64>,
    pub(super) exemption: Exemption,
}

/// The packets of our devices that a default must not drop.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Exemption {
    /// All of them, in the firewalls that Docker opens for its published ports.
    All,
    /// Those that come from the devices, and the replies to them. Docker leaves such a firewall alone,
    /// so its administrator expects it to close published ports.
    Outgoing,
}

impl ForeignTable {
    /// The defaults, by their chains.
    pub(super) fn defaults(&self, key: &TableKey) -> BTreeMap<&str, DefaultDrop> {
        let mut search = Search {
            table: self,
            has_zones: key.name == "firewalld",
            visited: BTreeSet::new(),
            defaults: BTreeMap::new(),
        };
        for (chain, &has_drop_policy) in &self.drop_policies {
            let is_of_iptables = key.family != Family::Inet && chain == "FORWARD";
            let exemption = match key.name.as_str() {
                "filter" if is_of_iptables => Exemption::All,
                "firewalld" => Exemption::All,
                // iptables could not list its table with our rule for replies in it.
                "mangle" | "security" if is_of_iptables => continue,
                _ => Exemption::Outgoing,
            };
            search.visit(chain, has_drop_policy, exemption);
        }
        search.defaults
    }

    /// The rules of a chain without ours.
    fn rules(&self, chain: &str) -> impl Iterator<Item = &ForeignRule> {
        self.chains
            .get(chain)
            .into_iter()
            .flatten()
            .filter(|rule| !rule.is_ours())
    }

    /// A rule's effect, following any jump. Returns `None` if it does nothing, such as jumping to
    /// an empty chain.
    fn resolve(&self, effect: &Effect, depth: usize) -> Option<Effect> {
        let Effect::Calls(chain) = effect else {
            return Some(effect.clone());
        };
        if chain == DOCKER_USER || depth > MAX_DEPTH {
            return Some(Effect::Decides);
        }

        let mut result = None;
        for rule in self.rules(chain) {
            match self.resolve(&rule.effect, depth + 1) {
                None => {}
                Some(Effect::Observes) => result = Some(Effect::Observes),
                Some(Effect::Drops | Effect::Rejects) => return Some(Effect::Drops),
                Some(_) => return Some(Effect::Decides),
            }
        }
        result
    }
}

/// Walks the chains that every forwarded packet passes through unless an earlier rule decides its fate.
struct Search<'t> {
    table: &'t ForeignTable,
    /// firewalld 2 ends the rules of each pair of zones with a rejection, which is their default.
    has_zones: bool,
    visited: BTreeSet<&'t str>,
    defaults: BTreeMap<&'t str, DefaultDrop>,
}

impl<'t> Search<'t> {
    fn visit(&mut self, chain: &'t str, has_drop_policy: bool, exemption: Exemption) {
        // Respect everything in DOCKER-USER: even an unconditional rule there was written with
        // containers in mind.
        if chain == DOCKER_USER || !self.visited.insert(chain) {
            return;
        }

        // Ignore the unreachable rules that tools often append after the final rejection. A drop at
        // the very top is different: it is meant to stop everything, and is not a default.
        let mut rules: Vec<&ForeignRule> = self.table.rules(chain).collect();
        let last = rules.iter().enumerate().position(|(index, rule)| {
            rule.effect == Effect::Rejects || (rule.effect == Effect::Drops && index > 0)
        });
        if let Some(index) = last {
            rules.truncate(index + 1);
        }

        // The default begins after the last decision. It includes the rules that log what is about
        // to be dropped, or accepted packets would be logged as blocked.
        let mut drops = false;
        let mut start = None;
        while let Some(rule) = rules.last() {
            match self.table.resolve(&rule.effect, 0) {
                None => {}
                Some(Effect::Observes) => start = Some(rule.handle),
                Some(Effect::RejectsProtocol) if drops => start = Some(rule.handle),
                Some(Effect::Drops | Effect::Rejects) => {
                    start = Some(rule.handle);
                    drops = true;
                }
                Some(_) => break,
            }
            rules.pop();
        }
        if drops || has_drop_policy {
            self.defaults
                .insert(chain, DefaultDrop { start, exemption });
        }

        // The chains that the remaining rules call unconditionally may have defaults of their own.
        for rule in rules.into_iter().rev() {
            if self.has_zones && rule.effect == Effect::DropsByOutputDevice {
                let start = Some(rule.handle);
                self.defaults
                    .insert(chain, DefaultDrop { start, exemption });
            }
            if let Effect::Calls(next) = &rule.effect
                && self.table.resolve(&rule.effect, 0) == Some(Effect::Decides)
            {
                self.visit(next, false, exemption);
            }
        }
    }
}

impl ForeignRule {
    pub(super) const fn is_ours(&self) -> bool {
        matches!(self.effect, Effect::Ours(_))
    }
}

impl Effect {
    /// Classifies a rule by its netlink attributes. It may come from `nft` or from `iptables-nft`.
    pub(super) fn of(rule: &[u8]) -> Self {
        let mut conditions = BTreeSet::new();
        let mut action = Self::Observes;

        let instructions = find(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default();
        for (_, instruction) in attributes(instructions) {
            let kind = find_str(instruction, NFTA_EXPR_NAME).unwrap_or_default();
            let data = find(instruction, NFTA_EXPR_DATA).unwrap_or_default();

            // For iptables extensions, use the extension's name. Matches and targets keep it in the
            // same attribute.
            let name = match kind.as_str() {
                "match" | "target" => find_str(data, NFTA_MATCH_NAME).unwrap_or_default(),
                _ => kind,
            };
            match name.as_str() {
                // A comparison belongs to the field that was loaded before it.
                "cmp" | "counter" | "comment" | "log" | "LOG" | "NFLOG" => {}
                "reject" | "REJECT" => action = Self::Rejects,
                "immediate" => match find(data, NFTA_IMMEDIATE_DATA).and_then(verdict) {
                    Some(Verdict::Drop) => action = Self::Drops,
                    Some(Verdict::Jump(chain) | Verdict::Goto(chain)) => {
                        action = Self::Calls(chain)
                    }
                    Some(Verdict::Accept | Verdict::Return | Verdict::Mangle) | None => {
                        return Self::Decides;
                    }
                },
                other => drop(conditions.insert(Condition::of(other, data))),
            }
        }

        // `nft` adds the IP version implicitly when a rejection names an ICMP code.
        if action == Self::Rejects {
            conditions.remove(&Condition::IpVersion);
        }
        match (action, Vec::from_iter(conditions).as_slice()) {
            (action, []) | (action @ Self::Observes, [Condition::RateLimit]) => action,
            (Self::Rejects, [Condition::Protocol]) => Self::RejectsProtocol,
            (Self::Drops | Self::Rejects, [Condition::OutputDevice]) => Self::DropsByOutputDevice,
            _ => Self::Decides,
        }
    }
}

/// What a rule selects packets by.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Condition {
    RateLimit,
    IpVersion,
    Protocol,
    OutputDevice,
    Other,
}

impl Condition {
    fn of(instruction: &str, data: &[u8]) -> Self {
        // The protocol is the byte at offset 9 of an IPv4 header, and at offset 6 of an IPv6 header.
        let payload = [NFTA_PAYLOAD_BASE, NFTA_PAYLOAD_OFFSET, NFTA_PAYLOAD_LEN];
        let is_protocol_byte = matches!(
            payload.map(|attribute| find_u32(data, attribute)),
            [Some(NFT_PAYLOAD_NETWORK_HEADER), Some(6 | 9), Some(1)]
        );

        match (instruction, find_u32(data, NFTA_META_KEY)) {
            ("limit", _) => Self::RateLimit,
            ("meta", Some(NFT_META_NFPROTO)) => Self::IpVersion,
            ("meta", Some(NFT_META_L4PROTO)) => Self::Protocol,
            ("payload", _) if is_protocol_byte => Self::Protocol,
            ("meta", Some(NFT_META_OIFNAME)) => Self::OutputDevice,
            _ => Self::Other,
        }
    }
}

const DOCKER_USER: &str = "DOCKER-USER";
/// nf_tables allows 16 levels of chains.
const MAX_DEPTH: usize = 16;
