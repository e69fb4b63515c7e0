//! Keeps a container's outside connections while the engine changes its default route.
//!
//! The engine fails to connect a network if it finds a default route that is not its own. Simply deleting
//! ours would send open connections out of an interface that their source address does not belong to. So
//! each default route is first copied to a table of its own:
//!
//! ```text
//! 32765: from all        lookup main suppress_prefixlength 0
//! 32765: from 172.18.0.2 lookup COPY
//! 32766: from all        lookup main
//! 32768: from all        lookup COPY      only while the engine is at work
//! ```

use std::io;
use std::path::Path;

use ipnet::IpNet;
use overlay_linux::link::{Change, IpVersion, LinkError, Netlink, Op, Route, Rule};
use overlay_linux::netns::NetNs;
use swarm_io::blocking;

/// Lets the engine set or remove the default route of a network namespace.
pub(super) async fn step_aside(namespace: &Path) {
    edit(namespace, copy_defaults).await;
}

/// Ends [`step_aside`], whichever daemon has called it. If the engine has left no default route, ours comes back.
pub(super) async fn step_back(namespace: &Path) {
    edit(namespace, restore_defaults).await;
}

async fn edit(namespace: &Path, work: fn(&Netlink) -> Result<(), LinkError>) {
    let namespace = namespace.to_owned();
    let edited = blocking(move || {
        let netlink = Netlink::open_in(&NetNs::open(namespace)?)?;
        work(&netlink).map_err(io::Error::other)
    })
    .await;

    if let Err(error) = &edited {
        tracing::warn!(%error, "cannot preserve the default route of a container");
    }
}

fn copy_defaults(netlink: &Netlink) -> Result<(), LinkError> {
    let interfaces = netlink.interfaces()?;

    for route in netlink.routes()?.into_iter().filter(is_default) {
        let Some(interface) = interfaces
            .iter()
            .find(|interface| route.dev.as_ref() == Some(&interface.name))
        else {
            continue;
        };
        let version = version_of(&route);

        let table = FIRST_TABLE | (interface.index & INDEX_MASK);
        netlink.set_unowned_route(&route.clone().in_table(table))?;
        let specific_routes = Rule::new(version, BEFORE_MAIN, Route::MAIN).without_default_route();
        add_rule(netlink, &specific_routes)?;

        let sources = interface.addresses.iter().map(IpNet::addr).chain(route.src);
        for source in sources.filter(|source| IpVersion::of(*source) == version) {
            let mut rule = Rule::new(version, BEFORE_MAIN, table);
            rule.from = Some(source.into());
            add_rule(netlink, &rule)?;
        }

        add_rule(netlink, &Rule::new(version, AFTER_MAIN, table))?;
        if is_ours(&route) {
            apply(netlink, Change::DeleteRoute { route })?;
        }
    }
    Ok(())
}

fn restore_defaults(netlink: &Netlink) -> Result<(), LinkError> {
    let mut defaults = netlink.routes_of_all_tables()?;
    defaults.retain(is_default);
    let rules = netlink.rules_of_others()?;

    for copy in defaults
        .iter()
        .filter(|route| is_copy(route.table) && is_ours(route))
    {
        // Without such a rule, the container has deleted its default route on purpose.
        let had_default = rules.iter().any(|rule| {
            is_copy(rule.table) && *rule == Rule::new(version_of(copy), AFTER_MAIN, rule.table)
        });
        let has_default = defaults
            .iter()
            .any(|route| route.table == Route::MAIN && route.dest == copy.dest);
        if had_default && !has_default {
            netlink.set_unowned_route(&copy.clone().in_table(Route::MAIN))?;
        }
    }

    // The kernel deletes a copy along with its interface, but not the rules for it.
    for rule in rules.into_iter().filter(|rule| is_copy(rule.table)) {
        if rule.pref == AFTER_MAIN || defaults.iter().all(|route| route.table != rule.table) {
            apply(netlink, Change::DeleteRule { rule })?;
        }
    }
    Ok(())
}

fn add_rule(netlink: &Netlink, rule: &Rule) -> Result<(), LinkError> {
    if netlink.rules_of_others()?.contains(rule) {
        return Ok(());
    }
    netlink.add_unowned_rule(rule)
}

fn apply(netlink: &Netlink, change: Change) -> Result<(), LinkError> {
    match netlink.apply(&[Op::new(change)]).failed.pop() {
        Some((_, error)) => Err(error),
        None => Ok(()),
    }
}

fn is_default(route: &Route) -> bool {
    route.dest.prefix_len() == 0
}

fn is_ours(route: &Route) -> bool {
    route
        .dev
        .as_ref()
        .is_some_and(|dev| dev.as_str() == "eth99")
}

const fn is_copy(table: u32) -> bool {
    table & !INDEX_MASK == FIRST_TABLE
}

fn version_of(route: &Route) -> IpVersion {
    IpVersion::of(route.dest.addr())
}

/// The tables for the copies are numbered by interface index, below those of the data plane.
const FIRST_TABLE: u32 = 0x5800_0000;
const INDEX_MASK: u32 = 0x00ff_ffff;
const BEFORE_MAIN: u32 = 32765;
const AFTER_MAIN: u32 = 32768;
