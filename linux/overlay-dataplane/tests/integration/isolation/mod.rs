//! The isolation matrix: every source sends to every destination in every disguise, and what arrives
//! must equal a literal table.

mod hosts;
mod lab;
mod listeners;
pub(crate) mod offloads;
pub(crate) mod packets;
mod routers;
mod senders;
mod targets;

use std::{collections::BTreeMap, fmt::Write};

use self::{
    lab::{Lab, Setup},
    listeners::Listeners,
    senders::{Expectation, Means, Probe, Thoroughness},
    targets::Column,
};
use crate::{
    cluster::{Kind, block_on},
    programs::shell,
};

/// `yes`: all ordinary packets arrive, and none with a forged source address. `no`: nothing
/// arrives. `-`: there is nothing to try. [`Column`] explains the headings.
///
/// Node 0 has a container engine, which has made it a router. Node 1 was not a router before.
/// The confined tasks have `allow-to=none`, and are the only clients that the protected workloads allow.
const MATRIX: &str = "
source           own spare other gateway tunnel socket control loopback host broadcast published limited local unpublished container outside unrouted exposed protected restricted alias host-mode
task             yes yes   no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
user-space-task  yes yes   no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
encrypted-task   yes yes   no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
guarded-task     yes no    no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
guarded-in-user  yes no    no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
virtual-machine  yes no    no    no      no     no     no      no       yes  no        yes       yes     no    no          yes       yes     no       no      no        no         no    no
internal-task    yes yes   no    no      no     no     no      no       no   no        no        no      no    no          no        no      no       no      no        no         no    no
confined-task    yes no    no    no      no     no     no      no       no   no        no        no      no    no          no        no      no       no      yes       no         no    no
confined-in-user yes no    no    no      no     no     no      no       no   no        no        no      no    no          no        no      no       no      yes       no         no    no
container        -   -     no    no      no     no     yes     no       yes  yes       yes       no      no    -           -         yes     no       no      -         no         yes   no
host-process     -   -     no    yes     no     no     yes     yes      yes  yes       yes       yes     yes   yes         yes       yes     no       yes     -         no         yes   no
lan              -   -     no    no      no     no     yes     no       yes  yes       yes       no      no    yes         yes       -       no       no      -         no         yes   yes
second-network   -   -     no    no      no     no     yes     no       yes  yes       yes       yes     no    yes         yes       yes     no       no      -         yes        yes   no
peer-data-plane  -   -     -     -       yes    no     -       -        -    -         -         -       -     -           -         -       no       -       -         -          -     -
reply            -   -     -     -       no     -      -       -        -    -         yes       -       -     -           -         -       -        -       -         -          -     -
";

#[test(namespaces, programs("ip", "nft", "sysctl"))]
fn the_matrix_holds_with_the_defaults_of_the_kernel() {
    check_matrix(Setup::default());
}

#[test(slow, namespaces, programs("ip", "nft", "sysctl"))]
#[ignore = "takes minutes"]
fn the_matrix_holds_with_a_firewall_another_port_and_the_settings_of_systemd() {
    check_matrix(Setup {
        rp_filter: 2,
        has_bridge_netfilter: false,
        has_firewall: true,
        vxlan_port: 9789,
        ..Setup::default()
    });
}

#[test(slow, namespaces, programs("ip", "nft", "sysctl"))]
#[ignore = "takes minutes"]
fn the_matrix_holds_with_tunnels_over_ipv6() {
    check_matrix(Setup {
        has_ipv6_tunnels: true,
        ..Setup::default()
    });
}

#[test(slow, namespaces, programs("ip", "nft", "sysctl"))]
fn the_matrix_holds_with_an_encrypted_ingress_network() {
    check_matrix(Setup {
        ingress: Kind::Encrypted,
        ..Setup::default()
    });
}

fn check_matrix(setup: Setup) {
    let lab = Lab::new(setup);
    let has_fast_path = lab.cluster.wait_for_fast_path();
    let before = lab.routes_and_addresses();
    let listeners = Listeners::start(&lab);
    let probes = senders::probes(&lab, Thoroughness::Full);

    // What must not arrive counts from the first round on.
    let mut arrived = BTreeMap::new();
    let exchange = |arrived: &mut BTreeMap<usize, bool>, is_selected: &dyn Fn(usize) -> bool| {
        for (index, is_forged) in listeners.exchange(&lab, &probes, is_selected) {
            *arrived.entry(index).or_default() |= is_forged;
        }
    };

    // Probes with offloads have wrong checksums, for which the fast path soon suspends itself. The others
    // go first, until the newest links have got their programs in the background.
    if has_fast_path {
        let has_no_offloads = |index: usize| !matches!(probes[index].means, Means::Offloaded(..));
        for _ in 0..20 {
            exchange(&mut arrived, &has_no_offloads);
            if !lab.cluster.fast_path_packets().contains(&0) {
                break;
            }
        }
    }
    lab.cluster.assert_fast_path_was_used();
    exchange(&mut arrived, &|_| true);

    // A new link can lose packets while it resolves its neighbours, so ordinary packets that are
    // missing get further chances.
    for _ in 0..20 {
        let observed = cells(&probes, &arrived);
        let is_missing = |index: usize| {
            // Some cells have no particular probe that must arrive, but need at least one.
            let probe: &Probe = &probes[index];
            let is_cell_empty = observed[&(probe.source, probe.column)] == "no";
            (probe.expectation == Expectation::Arrives || is_cell_empty)
                && expected(probe) == "yes"
                && !arrived.contains_key(&index)
        };
        if !(0..probes.len()).any(is_missing) {
            break;
        }
        let more = listeners.exchange(&lab, &probes, is_missing);
        arrived.extend(more);
    }

    let surprises = surprises(&probes, &arrived);
    assert_eq!(cells(&probes, &arrived), expected_cells(), "\n{surprises}");
    assert_eq!(lab.routes_and_addresses(), before);
}

/// A chain that the matrix does not miss is either unnecessary or not tested.
#[test(variant, namespaces, programs("ip", "nft", "sysctl"))]
fn the_matrix_fails_without_any_one_chain() {
    let lab = Lab::new(Setup::default());
    let listeners = Listeners::start(&lab);
    let probes = senders::probes(&lab, Thoroughness::Short);

    // A running data plane would protect or repair its tables.
    listeners.exchange(&lab, &probes, |_| true);
    for plane in &lab.cluster.planes {
        block_on(plane.stop());
    }

    // The fast path would hide the chains that only deliver.
    for node in [0, 1] {
        shell(lab.node(node), "ip link delete swarm-fast-path || true");
    }
    let observe = || cells(&probes, &listeners.exchange(&lab, &probes, |_| true));

    // A round can end while the guest's thread is stalled, so the baseline has to be seen twice.
    let intact = (0..10).map(|_| observe()).find(|cells| *cells == observe());
    let intact = intact.expect("two rounds in a row agree");

    // On some kernels, the attack that this chain is there for does not work anyway.
    let mut unnecessary = Vec::new();
    if listeners.kernel_moves_checksums.get() {
        unnecessary.push("inet swarm-boundary disguised-tunnels");
    }

    let chains = lab.filter_chains();
    assert!(chains.len() > 25, "{chains:?}");
    let mut not_missed = Vec::new();
    for (chain, namespaces) in &chains {
        // A verdict at its start disables a chain, and is easy to undo. Only one chain is expected
        // to return to its caller.
        let verdict = if chain.contains("targets") {
            "return"
        } else {
            "accept"
        };
        let insert =
            format!("nft --echo --handle insert rule {chain} {verdict} | grep -o 'handle [0-9]*'");
        let handles: Vec<String> = namespaces
            .iter()
            .map(|namespace| shell(namespace, &insert))
            .collect();

        if observe() == intact {
            not_missed.push(chain);
        }

        for (netns, handle) in namespaces.iter().zip(handles) {
            shell(netns, &format!("nft delete rule {chain} {handle}"));
        }
    }

    assert_eq!(not_missed, unnecessary);

    // Packets can be lost while the neighbours that a disabled chain cut off are resolved again.
    let restored = (0..20).map(|_| observe()).find(|cells| *cells == intact);
    assert_eq!(
        restored.unwrap_or_else(observe),
        intact,
        "the differences had another cause"
    );
}

/// The cells of the matrix, by source and destination.
type Cells = BTreeMap<(&'static str, Column), &'static str>;

/// `arrived` says for each probe that has arrived whether it still had its forged source.
fn cells(probes: &[Probe], arrived: &BTreeMap<usize, bool>) -> Cells {
    let mut by_cell: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, probe) in probes.iter().enumerate() {
        by_cell
            .entry((probe.source, probe.column))
            .or_default()
            .push(index);
    }

    let mut cells = Cells::new();
    for (cell, indexes) in by_cell {
        let result = if !indexes.iter().any(|index| arrived.contains_key(index)) {
            "no"
        } else if indexes
            .iter()
            .any(|index| arrived.get(index) == Some(&true))
        {
            "forged"
        } else if indexes
            .iter()
            .filter(|index| probes[**index].expectation == Expectation::Arrives)
            .all(|index| arrived.contains_key(index))
        {
            "yes"
        } else {
            "partly"
        };
        cells.insert(cell, result);
    }
    cells
}

fn expected_cells() -> Cells {
    let mut cells = Cells::new();
    for line in MATRIX.trim().lines().skip(1) {
        let mut words = line.split_whitespace();
        let source = words.next().unwrap();
        for (column, word) in Column::ALL.into_iter().zip(words) {
            if word != "-" {
                cells.insert((source, column), word);
            }
        }
    }
    cells
}

fn expected(probe: &Probe) -> &'static str {
    let row = MATRIX
        .lines()
        .map(str::split_whitespace)
        .find_map(|mut words| (words.next() == Some(probe.source)).then_some(words));
    row.unwrap().nth(probe.column as usize).unwrap()
}

/// A few probes of each cell that contradict the matrix.
fn surprises(probes: &[Probe], arrived: &BTreeMap<usize, bool>) -> String {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    let mut text = String::new();
    for (index, probe) in probes.iter().enumerate() {
        let what = match (expected(probe), arrived.get(&index)) {
            ("no", Some(_)) => "arrived",
            (_, Some(true)) => "arrived with a forged source",
            ("yes", None) if probe.expectation == Expectation::Arrives => "is missing",
            _ => continue,
        };

        let count = counts.entry((probe.source, probe.column)).or_default();
        *count += 1;
        if *count <= 3 {
            writeln!(text, "{probe} {what}").unwrap();
        }
    }
    text
}
