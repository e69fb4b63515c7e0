//! Rules of the administrator that drop packets by the name of Docker's gateway bridge.
//!
//! Our devices have other names, so such a rule would silently stop protecting the host's workloads.

use std::process::{Command, Stdio};

use overlay_linux::{
    firewall::{Blocker, Device, Firewall, Side, Tool},
    shell,
    shell::CommandLine,
};

use super::firewall::{WORKLOAD_LINK, run_and_save};
use crate::{
    Cause, Finding,
    health::names::list_names,
    model::link_names::{GATEWAY_BRIDGE, GATEWAY_LINKS, INGRESS_DEVICE},
};

/// A rule that has to be repeated for one of our devices.
struct MissingRule {
    original: Blocker,
    side: Side,
    /// May end with `*`.
    device: &'static str,
}

/// Returns a finding with the rules to add, if there are any.
pub(super) fn examine(firewall: &Firewall) -> Option<Finding> {
    let bridge = Device::named(DOCKER_BRIDGE);

    let mut missing = Vec::new();
    for (side, device, example) in SUCCESSORS {
        for original in firewall.drops_without_counterpart(side, &bridge, &Device::named(example)) {
            missing.push(MissingRule {
                original,
                side,
                device,
            });
        }
    }
    if missing.is_empty() {
        return None;
    }

    // Each insertion moves the rules after it, so the last one has to come first.
    missing.sort_by(|one, other| other.original.cmp(&one.original));
    let mut originals = Vec::from_iter(missing.iter().map(|rule| rule.original.to_string()));
    originals.dedup();
    let problem = format!(
        "this host's firewall filters the packets of {DOCKER_BRIDGE} by {}, which does not cover the \
         workloads of this swarm, because their devices have other names",
        list_names(originals)
    );

    // Some of the commands would do harm without the others.
    let commands = (missing.len() <= MAX_COMMANDS)
        .then(|| {
            missing
                .iter()
                .map(MissingRule::command)
                .collect::<Option<Vec<_>>>()
        })
        .flatten();
    let remedy = match commands {
        Some(commands) => format!("Run {}", run_and_save(commands)),
        None => format!(
            "Repeat each such rule, with {GATEWAY_BRIDGE} as the incoming device, or with \
             {INGRESS_DEVICE} and with {GATEWAY_LINKS} as the outgoing one"
        ),
    };
    Some(Finding::new(Cause::HostFirewall, problem, remedy).about(DOCKER_BRIDGE))
}

impl MissingRule {
    /// `None` if the firewall's own program cannot print the original, which only it can do in full.
    fn command(&self) -> Option<CommandLine> {
        let list = self.original.list_command().to_string();
        let output = Command::new("sh")
            .args(["-c", &list])
            .stdin(Stdio::null())
            .output()
            .ok()?;
        let listing = String::from_utf8(output.stdout).ok()?;

        let (_, position) = self.original.rule.as_ref()?;
        let rule = match self.original.tool {
            Tool::Nft => self.rule_for_nft(&listing, position - 1)?,
            Tool::IptablesLegacy(_) | Tool::IptablesNft(_) => {
                self.rule_for_iptables(&listing, position - 1)?
            }
        };
        Some(shell!(
            "{insert} {rule}",
            insert = self.original.insert_before_command(),
            rule
        ))
    }

    fn rule_for_iptables(&self, listing: &str, index: usize) -> Option<CommandLine> {
        let line = listing
            .lines()
            .filter(|line| line.starts_with("-A "))
            .nth(index)?;
        let mut words = shlex::split(line)?;

        let option = if self.side == Side::Input { "-i" } else { "-o" };
        let position = words.iter().position(|word| word == option)?;
        *words.get_mut(position + 1)? = self.device.replace('*', "+");

        // The line begins with `-A` and the chain.
        Some(CommandLine::words(words.iter().skip(2)))
    }

    fn rule_for_nft(&self, listing: &str, index: usize) -> Option<CommandLine> {
        let (rule, _) = listing
            .lines()
            .filter_map(|line| line.strip_prefix("\t\t")?.rsplit_once(" # handle "))
            .nth(index)?;

        let keyword = if self.side == Side::Input {
            "iif"
        } else {
            "oif"
        };
        let (before, rest) = rule.split_once(keyword)?;
        let (_, operand) = rest.split_once(' ')?;
        if operand.starts_with("vmap") {
            return None;
        }

        // The operand is one word, or a list in braces.
        let (_, after) = operand.split_once(if operand.starts_with('{') { "} " } else { " " })?;
        let rule = format!("{before}{keyword}name {} {after}", self.device);
        Some(shell!("{rule}", rule))
    }
}

const DOCKER_BRIDGE: &str = "docker_gwbridge";

/// The devices that take the place of Docker's bridge, each with a name that its pattern matches.
const SUCCESSORS: [(Side, &str, &str); 3] = [
    (Side::Input, GATEWAY_BRIDGE, GATEWAY_BRIDGE),
    (Side::Output, GATEWAY_LINKS, WORKLOAD_LINK),
    (Side::Output, INGRESS_DEVICE, INGRESS_DEVICE),
];

/// Keeps a finding short.
const MAX_COMMANDS: usize = 16;
