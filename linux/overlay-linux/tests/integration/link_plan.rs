//! The planner against a model of the kernel: from any state a plan leads to the desired one, and
//! the next plan is empty.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_core::{MacAddr, Vni};
use overlay_linux::link::{
    Change, Desired, FdbEntry, IpVersion, Link, LinkKind, LinkName, Macvlan, NeighbourKey,
    NetnsLink, Observed, ObservedKind, ObservedLink, ObservedNetnsLink, ObservedVxlan, Op,
    OrphanMacvlan, Ownership, Route, Rule, Vxlan, plan,
};
use overlay_linux::netns::NetNs;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;

proptest! {
    #[test]
    fn plans_lead_from_any_state_to_any_other(first in desired(), second in desired(), changes in foreign_changes()) {
        let mut state = Observed::default();
        reconcile_fully(&mut state, &first)?;
        state.rules.extend(changes.rules);
        state.rules.sort();
        state.routes.extend(changes.routes.into_iter().filter(|route| route.dev.is_none()));
        for link in state.links.values_mut() {
            link.mtu = changes.mtu.unwrap_or(link.mtu);
            link.up &= changes.up;
            if let ObservedKind::Macvlan { link: peer, bridge_mode, .. } = &mut link.kind {
                peer.mtu = changes.mtu.unwrap_or(peer.mtu);
                (peer.mac, *bridge_mode) = (None, changes.up);
            }
        }
        reconcile_fully(&mut state, &second)?;
        reconcile_fully(&mut state, &Desired::default())?;
        prop_assert!(state.orphan_macvlans.is_empty() && state.links.is_empty() && state.fdb.is_empty() && state.neighbours.is_empty());
        prop_assert!(state.routes.is_empty() && state.rules.is_empty());
    }

    #[test]
    fn links_are_created_before_they_are_used(desired in desired()) {
        let mut created = BTreeSet::new();
        for op in plan(&Ownership::new("test"), &Observed::default(), &desired) {
            if let Change::CreateLink { name, .. } = &op.change {
                created.insert(name.clone());
            }
            if let (None, Some(needs)) = (&op.netns, op.required_link()) {
                prop_assert!(created.contains(needs), "{op}");
            }
            if let Change::SetMaster { master: Some(master), .. } = &op.change {
                prop_assert!(created.contains(master), "{op}");
            }
        }
    }
}

#[test]
fn sysctls_of_all_interfaces_are_written_last() {
    let names = [
        "net.ipv6.conf.all.forwarding",
        "net/ipv6/conf/eth0.7/accept_ra",
        "net.ipv4.ip_forward",
    ];
    let sysctls = names.map(|name| (name.to_owned(), "1".to_owned())).into();
    let desired = Desired {
        sysctls,
        ..Desired::default()
    };
    let written = plan(&Ownership::new("test"), &Observed::default(), &desired)
        .into_iter()
        .map(|op| op.change);
    let written: Vec<String> = written
        .map(|change| {
            if let Change::SetSysctl { name, .. } = change {
                name
            } else {
                panic!()
            }
        })
        .collect();
    assert_eq!(
        written.last().map(String::as_str),
        Some("net.ipv6.conf.all.forwarding"),
        "{written:?}"
    );
}

#[test]
fn a_recreated_link_gets_its_sysctls_again_even_if_its_name_has_a_dot() {
    let name = LinkName::new("ov.1").unwrap();
    let mut desired = Desired::default();
    desired.links.insert(name.clone(), Link::bridge());
    desired
        .sysctls
        .insert("net/ipv6/conf/ov.1/accept_ra".to_owned(), "0".to_owned());
    let mut state = Observed::default();
    reconcile_fully(&mut state, &desired).unwrap();

    let vxlan = Vxlan::new(Vni::from_be_bytes([0, 0, 1]), addr(1));
    desired.links.insert(name, Link::vxlan(vxlan));
    let ops = plan(&Ownership::new("test"), &state, &desired);
    assert!(
        ops.iter()
            .any(|op| matches!(op.change, Change::SetSysctl { .. }))
    );
}

#[test]
fn new_rules_are_added_before_old_ones_are_deleted() {
    let rule = |pref| Rule::new(IpVersion::V4, pref, Route::LOCAL);
    let observed = Observed {
        rules: vec![rule(0), rule(0)],
        ..Observed::default()
    };
    let mut desired = Desired::default();
    assert!(
        plan(&Ownership::new("test"), &observed, &desired).len() == 1,
        "the last rule for the local table is kept"
    );
    desired.rules.insert(rule(100));
    let changes: Vec<Change> = plan(&Ownership::new("test"), &observed, &desired)
        .into_iter()
        .map(|op| op.change)
        .collect();
    let delete = || Change::DeleteRule { rule: rule(0) };
    assert_eq!(
        changes,
        [Change::AddRule { rule: rule(100) }, delete(), delete()]
    );
}

/// Plans and applies until a plan is empty, at most three times.
fn reconcile_fully(state: &mut Observed, desired: &Desired) -> Result<(), TestCaseError> {
    for _ in 0..3 {
        find_orphans(state, desired);
        let ops = plan(&Ownership::new("test"), state, desired);
        if ops.is_empty() {
            return Ok(());
        }
        for op in ops {
            apply(state, &op).map_err(|why| TestCaseError::fail(format!("{op}: {why}")))?;
        }
    }
    let left: Vec<String> = plan(&Ownership::new("test"), state, desired)
        .iter()
        .map(ToString::to_string)
        .collect();
    Err(TestCaseError::fail(format!("remaining steps: {left:?}")))
}

/// Turns macvlans that are not desired into orphans, as an observation does.
fn find_orphans(state: &mut Observed, desired: &Desired) {
    state.links.retain(|name, link| {
        let ObservedKind::Macvlan {
            lower, link: peer, ..
        } = &link.kind
        else {
            return true;
        };
        let known = desired.links.get(name).is_some_and(
            |link| matches!(&link.kind, LinkKind::Macvlan(wanted) if wanted.link.name == peer.name),
        );
        if !known {
            state.orphan_macvlans.insert(OrphanMacvlan {
                nsid: 0,
                name: peer.name.clone(),
                lower: lower.clone(),
            });
        }
        known
    });
}

/// Applies a step as the kernel does, with the kernel's errors.
fn apply(state: &mut Observed, op: &Op) -> Result<(), &'static str> {
    if op.netns.is_some() {
        return apply_in_netns(state, op);
    }
    if let Some(needs) = op.required_link() {
        state.links.get(needs).ok_or("ENODEV")?;
    }
    match op.change.clone() {
        Change::CreateLink { name, link, .. } => create(state, name, &link)?,
        Change::DeleteLink { name, .. } => delete(state, &name)?,
        Change::DeleteOrphanMacvlan { macvlan } => {
            state
                .orphan_macvlans
                .remove(&macvlan)
                .then_some(())
                .ok_or("ENODEV")?;
        }
        Change::SetMac { name, mac } => state.links.get_mut(&name).unwrap().mac = Some(mac),
        Change::SetMtu { name, mtu } => set_mtu(state, &name, mtu),
        Change::SetGsoMaxSize { name, size } => {
            state.links.get_mut(&name).unwrap().gso_max_size = size
        }
        Change::SetMaster { name, master } => set_master(state, &name, master)?,
        Change::SetIsolated { name, isolated } => {
            let link = state.links.get_mut(&name).unwrap();
            link.master.as_ref().ok_or("EINVAL")?;
            link.isolated = isolated;
        }
        Change::SetBridgeOptions { name } => {
            state.links.get_mut(&name).unwrap().kind = ObservedKind::Bridge { plain: true };
        }
        Change::SetUp { name, up } => state.links.get_mut(&name).unwrap().up = up,
        Change::AddAddress { dev, address } => {
            state.links.get_mut(&dev).unwrap().addresses.insert(address);
        }
        Change::DeleteAddress { dev, address } => {
            // In the worst case the kernel deletes all addresses of the network.
            state
                .links
                .get_mut(&dev)
                .unwrap()
                .addresses
                .retain(|other| other.trunc() != address.trunc());
        }
        Change::SetNeighbour { key, mac } => drop(state.neighbours.insert(key, mac)),
        Change::DeleteNeighbour { key } => drop(state.neighbours.remove(&key).ok_or("ENOENT")?),
        Change::SetFdb { entry } => {
            state.fdb.retain(|old| {
                entry.mac == MacAddr::ZERO || (&old.dev, old.mac) != (&entry.dev, entry.mac)
            });
            state.fdb.insert(entry);
        }
        Change::DeleteFdb { entry } => {
            state.fdb.remove(&entry).then_some(()).ok_or("ENOENT")?;
        }
        Change::SetRoute { route } => set_route(&mut state.routes, route),
        Change::DeleteRoute { route } => {
            state.routes.remove(&route).then_some(()).ok_or("ESRCH")?;
        }
        Change::AddRule { rule } => {
            state.rules.push(rule);
            state.rules.sort();
        }
        Change::DeleteRule { rule } => {
            let at = state
                .rules
                .iter()
                .position(|other| *other == rule)
                .ok_or("ENOENT")?;
            state.rules.remove(at);
        }
        Change::SetSysctl { name, value } => drop(state.sysctls.insert(name, value)),
        other => panic!("unknown step {other}"),
    }
    Ok(())
}

/// Deletes a link, and everything that the kernel deletes with it.
fn delete(state: &mut Observed, name: &LinkName) -> Result<(), &'static str> {
    state.links.remove(name).ok_or("ENODEV")?;

    state
        .links
        .retain(|_, link| lower_device(link) != Some(name));
    state
        .orphan_macvlans
        .retain(|macvlan| macvlan.lower != *name);
    state.neighbours.retain(|key, _| key.dev != *name);
    state.fdb.retain(|entry| entry.dev != *name);
    state
        .routes
        .retain(|route| route.dev.as_ref() != Some(name));

    for link in state.links.values_mut() {
        link.master.take_if(|master| master == name);
        link.isolated &= link.master.is_some();
    }
    Ok(())
}

fn set_mtu(state: &mut Observed, name: &LinkName, mtu: u32) {
    state.links.get_mut(name).unwrap().mtu = mtu;
    for link in state
        .links
        .values_mut()
        .filter(|link| lower_device(link) == Some(name))
    {
        if let ObservedKind::Macvlan { link: peer, .. } = &mut link.kind {
            peer.mtu = peer.mtu.min(mtu);
        }
    }
}

fn set_master(
    state: &mut Observed,
    name: &LinkName,
    master: Option<LinkName>,
) -> Result<(), &'static str> {
    let above = state
        .links
        .values()
        .any(|link| lower_device(link) == Some(name))
        || state
            .orphan_macvlans
            .iter()
            .any(|macvlan| macvlan.lower == *name);
    if above && master.is_some() {
        return Err("EBUSY");
    }
    if master
        .as_ref()
        .is_some_and(|master| !state.links.contains_key(master))
    {
        return Err("ENODEV");
    }
    let link = state.links.get_mut(name).unwrap();
    (link.master, link.isolated) = (master, false);
    Ok(())
}

fn create(state: &mut Observed, name: LinkName, link: &Link) -> Result<(), &'static str> {
    let kind = match &link.kind {
        LinkKind::Bridge => ObservedKind::Bridge { plain: true },
        LinkKind::Vxlan(vxlan) => {
            let holds = |link: &ObservedLink| matches!(&link.kind, ObservedKind::Vxlan(held) if held.vni == Some(vxlan.vni) && held.port == vxlan.port);
            if state.links.values().any(holds) {
                return Err("EEXIST");
            }
            ObservedKind::Vxlan(ObservedVxlan {
                vni: Some(vxlan.vni),
                local: Some(vxlan.local),
                port: vxlan.port,
                learning: false,
                proxy: vxlan.proxy,
                checksums: true,
            })
        }
        LinkKind::Veth(peer) => ObservedKind::Veth {
            other_end: Some(new_link(peer)),
        },
        LinkKind::Macvlan(Macvlan { lower, link: peer }) => {
            let device = state.links.get(lower).ok_or("ENODEV")?;
            if device.master.is_some() {
                return Err("EBUSY");
            }
            if peer.mtu.is_some_and(|mtu| mtu > device.mtu) {
                return Err("EINVAL");
            }
            let peer = NetnsLink {
                mtu: Some(peer.mtu.unwrap_or(device.mtu)),
                ..peer.clone()
            };
            ObservedKind::Macvlan {
                lower: lower.clone(),
                bridge_mode: true,
                link: new_link(&peer),
            }
        }
        LinkKind::Existing => return Err("existing links are not created"),
    };
    let mtu = link.mtu.unwrap_or(1500);
    let new = ObservedLink {
        group: Ownership::new("test").group(),
        kind,
        mac: link.mac,
        mtu,
        gso_max_size: link.gso_max_size.unwrap_or(65536),
        master: None,
        isolated: false,
        addresses: BTreeSet::new(),
        up: false,
    };
    state
        .links
        .insert(name, new)
        .map_or(Ok(()), |_| Err("EEXIST"))
}

fn new_link(peer: &NetnsLink) -> ObservedNetnsLink {
    ObservedNetnsLink {
        ipv6: overlay_linux::link::Ipv6State::On,
        netns: peer.netns.clone(),
        name: peer.name.clone(),
        mac: peer.mac,
        mtu: peer.mtu.unwrap_or(1500),
        gso_max_size: peer.gso_max_size.unwrap_or(65536),
        addresses: BTreeSet::new(),
        up: false,
        routes: BTreeSet::new(),
    }
}

fn lower_device(link: &ObservedLink) -> Option<&LinkName> {
    if let ObservedKind::Macvlan { lower, .. } = &link.kind {
        Some(lower)
    } else {
        None
    }
}

/// Applies a step in another namespace. The model has one link of each name there.
fn apply_in_netns(state: &mut Observed, op: &Op) -> Result<(), &'static str> {
    if let Change::DeleteLink { name, .. } = &op.change {
        let is_it = |link: &ObservedLink| matches!(&link.kind, ObservedKind::Macvlan { link: peer, .. } if peer.name == *name);
        let key = state
            .links
            .iter()
            .find(|(_, link)| is_it(link))
            .map(|(key, _)| key.clone())
            .ok_or("ENODEV")?;
        state.links.remove(&key);
        return Ok(());
    }
    let name = op.required_link().ok_or("no device")?.clone();
    let peer = state
        .links
        .values_mut()
        .find_map(|link| match &mut link.kind {
            ObservedKind::Veth {
                other_end: Some(peer),
            } if peer.name == name => Some(peer),
            ObservedKind::Macvlan { link: peer, .. } if peer.name == name => Some(peer),
            _ => None,
        })
        .ok_or("ENODEV")?;
    match op.change.clone() {
        Change::SetMac { mac, .. } => peer.mac = Some(mac),
        Change::SetMtu { mtu, .. } => peer.mtu = mtu,
        Change::SetGsoMaxSize { size, .. } => peer.gso_max_size = size,
        Change::SetUp { up, .. } => peer.up = up,
        Change::AddAddress { address, .. } => drop(peer.addresses.insert(address)),
        Change::DeleteAddress { address, .. } => {
            peer.addresses
                .retain(|other| other.trunc() != address.trunc());
        }
        Change::SetRoute { route } => set_route(&mut peer.routes, route),
        Change::DeleteRoute { route } => {
            peer.routes.remove(&route).then_some(()).ok_or("ESRCH")?;
        }
        other => panic!("unexpected step in another namespace: {other}"),
    }
    Ok(())
}

fn set_route(routes: &mut BTreeSet<Route>, route: Route) {
    routes.retain(|old| (old.table, old.dest) != (route.table, route.dest));
    routes.insert(route);
}

/// Changes by other programs.
#[derive(Clone, Debug)]
struct ForeignChanges {
    rules: Vec<Rule>,
    routes: Vec<Route>,
    mtu: Option<u32>,
    up: bool,
}

fn foreign_changes() -> impl Strategy<Value = ForeignChanges> {
    (
        vec(rule(), 0..3),
        vec(route(), 0..3),
        option::of(1300..1500_u32),
        any::<bool>(),
    )
        .prop_map(|(rules, routes, mtu, up)| ForeignChanges {
            rules,
            routes,
            mtu,
            up,
        })
}

fn desired() -> impl Strategy<Value = Desired> {
    let links = btree_map(0..6_u8, link(), 0..5);
    let neighbours = btree_map((0..6_u8, 0..4_u8), 0..4_u8, 0..6);
    let fdb = btree_map((0..6_u8, 0..4_u8), (0..4_u8, option::of(0..3_u32)), 0..6);
    let routes = vec(route(), 0..4);
    (
        links,
        neighbours,
        fdb,
        routes,
        btree_set(rule(), 0..4),
        0..3_u8,
    )
        .prop_map(|(links, neighbours, fdb, routes, rules, sysctl)| {
            let mut desired = Desired {
                rules,
                ..Desired::default()
            };
            insert_links(&mut desired, links);

            let has = |desired: &Desired, n| {
                let link = desired.links.get(&dev(n));
                link.is_some_and(|link| !matches!(link.kind, LinkKind::Macvlan(_)))
            };
            for ((n, ip), m) in neighbours {
                if has(&desired, n) {
                    desired.neighbours.insert(
                        NeighbourKey {
                            dev: dev(n),
                            ip: addr(ip),
                        },
                        mac(m),
                    );
                }
            }
            for ((n, m), (dst, id)) in fdb {
                if has(&desired, n) {
                    let vni = id.map(|id| Vni::new(id).unwrap());
                    desired.fdb.insert(FdbEntry {
                        dev: dev(n),
                        mac: mac(m),
                        dst: addr(dst),
                        vni,
                    });
                }
            }
            let mut dests = BTreeSet::new();
            for route in routes {
                let above =
                    |dev: &LinkName| !matches!(desired.links[dev].kind, LinkKind::Macvlan(_));
                let there = route
                    .dev
                    .as_ref()
                    .is_none_or(|dev| desired.links.contains_key(dev) && above(dev));
                if there && dests.insert((route.table, route.dest)) {
                    desired.routes.insert(route);
                }
            }
            desired
                .sysctls
                .insert("net.ipv4.ip_forward".to_owned(), sysctl.to_string());
            desired
        })
}

/// Inserts the links, changed so that the kernel would accept them together.
fn insert_links(desired: &mut Desired, links: impl IntoIterator<Item = (u8, Link)>) {
    let mut tunnels = BTreeSet::new();
    for (n, mut link) in links {
        if let LinkKind::Vxlan(vxlan) = &link.kind
            && !tunnels.insert(vxlan.vni)
        {
            continue; // a namespace has each VNI only once
        }
        if let LinkKind::Veth(peer) | LinkKind::Macvlan(Macvlan { link: peer, .. }) = &mut link.kind
        {
            peer.name = LinkName::new(format!("eth{n}")).unwrap();
        }
        link.master = link.master.filter(|_| link.kind != LinkKind::Bridge);
        desired.links.insert(dev(n), link);
    }
    choose_lower_devices(desired);

    let bridges: BTreeSet<LinkName> = desired
        .links
        .iter()
        .filter(|(_, link)| link.kind == LinkKind::Bridge)
        .map(|(name, _)| name.clone())
        .collect();
    for link in desired.links.values_mut() {
        link.master = link.master.take().filter(|master| bridges.contains(master));
    }
}

/// Chooses lower devices for macvlans, and limits their MTUs.
fn choose_lower_devices(desired: &mut Desired) {
    let tunnels: Vec<(LinkName, Option<u32>)> = desired
        .links
        .iter()
        .filter(|(_, link)| matches!(link.kind, LinkKind::Vxlan(_)))
        .map(|(name, link)| (name.clone(), link.mtu))
        .collect();
    desired.links.retain(|_, link| {
        let LinkKind::Macvlan(macvlan) = &mut link.kind else {
            return true;
        };
        let Some((lower, mtu)) =
            tunnels.get(usize::from(link.up).min(tunnels.len().saturating_sub(1)))
        else {
            return false;
        };
        macvlan.lower = lower.clone();

        // A lower device without a desired MTU keeps whichever it has, so no MTU is sure to fit on it.
        macvlan.link.mtu = macvlan.link.mtu.min(*mtu);
        true
    });
    let lowers: BTreeSet<LinkName> = desired
        .links
        .values()
        .filter_map(|link| {
            if let LinkKind::Macvlan(macvlan) = &link.kind {
                Some(macvlan.lower.clone())
            } else {
                None
            }
        })
        .collect();
    for (name, link) in &mut desired.links {
        link.master = link.master.take().filter(|_| !lowers.contains(name));
    }
}

fn link() -> impl Strategy<Value = Link> {
    let here = Arc::new(NetNs::current().unwrap());
    let also_here = here.clone();
    let kind = prop_oneof![
        Just(LinkKind::Bridge),
        (0..3_u32, 0..2_u8, any::<bool>()).prop_map(|(vni, local, proxy)| {
            LinkKind::Vxlan(Vxlan {
                proxy,

                ..Vxlan::new(Vni::new(vni).unwrap(), addr(local))
            })
        }),
        (
            option::of(1300..1400_u32),
            btree_set(net(), 0..3),
            option::of(0..3_u8)
        )
            .prop_map(move |(mtu, addresses, via)| {
                let routes = via
                    .map(|via| Route::default_via(addr(via)))
                    .into_iter()
                    .collect();
                let name = LinkName::new("eth0").unwrap();
                let peer = NetnsLink {
                    mtu,
                    addresses,
                    routes,
                    ..NetnsLink::new(also_here.clone(), name)
                };
                LinkKind::Macvlan(Macvlan {
                    lower: dev(0),
                    link: peer,
                })
            }),
        (
            option::of(1300..1400_u32),
            btree_set(net(), 0..3),
            option::of(0..3_u8)
        )
            .prop_map(move |(mtu, addresses, via)| {
                let routes = via
                    .map(|via| Route::default_via(addr(via)))
                    .into_iter()
                    .collect();
                let name = LinkName::new("eth0").unwrap();
                LinkKind::Veth(NetnsLink {
                    mtu,
                    addresses,
                    routes,
                    ..NetnsLink::new(here.clone(), name)
                })
            }),
    ];
    (
        kind,
        option::of(0..3_u8),
        option::of(1300..1400_u32),
        option::of(0..6_u8),
        btree_set(net(), 0..3),
        any::<bool>(),
    )
        .prop_map(|(kind, m, mtu, master, addresses, up)| Link {
            kind,
            mac: m.map(mac),
            mtu,
            gso_max_size: Some(if up { 65536 } else { 62000 }),
            master: master.map(dev),
            isolated: up,
            sticky_mac: None,
            addresses,
            up,
        })
}

fn route() -> impl Strategy<Value = Route> {
    (
        1000..1003_u32,
        0..3_u8,
        option::of(0..3_u8),
        option::of(0..6_u8),
        any::<bool>(),
    )
        .prop_map(|(table, dest, via, on, onlink)| Route {
            table,
            dest: IpNet::new(IpAddr::from([10, dest, 0, 0]), 16).unwrap(),
            via: via.map(addr),
            dev: on.map(dev),
            onlink: onlink && via.is_some(),
            mtu: None,
            tos: 0,
            src: None,
        })
}

fn rule() -> impl Strategy<Value = Rule> {
    (
        100..103_u32,
        1000..1003_u32,
        option::of(0..3_u32),
        option::of(0..6_u8),
    )
        .prop_map(|(pref, table, mark, iif)| {
            let mut rule = Rule::new(IpVersion::V4, pref, table);
            rule.iif = iif.map(dev);
            mark.map_or(rule.clone(), |mark| rule.with_mark(mark, 0xfff))
        })
}

fn net() -> impl Strategy<Value = IpNet> {
    (0..2_u8, 0..3_u8)
        .prop_map(|(net, host)| IpNet::new(IpAddr::from([10, 9, net, host]), 24).unwrap())
}

fn dev(n: u8) -> LinkName {
    LinkName::new(format!("ov{n}")).unwrap()
}

fn addr(n: u8) -> IpAddr {
    IpAddr::from([192, 0, 2, n])
}

/// Number 0 may have several tunnel endpoints.
fn mac(n: u8) -> MacAddr {
    if n == 0 {
        MacAddr::ZERO
    } else {
        MacAddr::new([2, 0, 0, 0, 0, n])
    }
}
