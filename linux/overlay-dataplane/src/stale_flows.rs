//! Deletes conntrack entries that lead to ended tasks or to nodes which no longer serve, and those
//! of closed connections.
//!
//! An established TCP connection ends by itself. But each datagram of a flow, and each repeated
//! SYN, renews its conntrack entry, and with it the translation to the old address. Established
//! connections lose their entry only if their node is down: then the next packet reaches another
//! task, which resets the connection.

use std::{
    collections::{BTreeSet, HashSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use overlay_linux::{
    conntrack::{Conntrack, ConntrackError, Entry},
    link::IpVersion,
    nft::Field,
};
use swarm_state::TaskId;
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{sleep, timeout},
};

use super::{
    desired_state::{DesiredState, DesiredTask, VirtualIps},
    mark, mesh_addresses,
    reconciler::AppliedState,
    routing_mesh,
};

const TCP: u8 = 6;
/// Time between two checks. The answer to a SYN arrives earlier; without one, the client repeats
/// the SYN after a second.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Checks after each change. Packets that were on their way may have created an entry by the old
/// rules.
const CHECKS_PER_CHANGE: u32 = 2;

/// Time between two deletions of expired entries. The kernel may leave them for a minute: with
/// 10,000 connections per second that is more than its table has.
const EXPIRED_INTERVAL: Duration = Duration::from_secs(10);

/// Deletes stale entries after each change of the rules, until the sender is dropped. Passes of the
/// data plane do not wait for it: a busy node has hundreds of thousands of entries.
///
/// Each check of a namespace takes milliseconds. A task's namespace is checked only if the change
/// concerns it and it has entries.
pub(super) async fn run(mut states: watch::Receiver<AppliedState>) {
    let mut stale_flows = StaleFlows::default();
    let mut checked = Arc::<DesiredState>::default();
    loop {
        match timeout(EXPIRED_INTERVAL, states.changed()).await {
            Ok(Ok(())) => {} // the checks delete expired entries, too
            Ok(Err(_)) => return,
            Err(_) => {
                let _ = spawn_blocking(|| Conntrack::open()?.delete_expired()).await;
                continue;
            }
        }
        let (mut checks, mut tasks) = (0, BTreeSet::new());
        while checks < CHECKS_PER_CHANGE || !stale_flows.unanswered.is_empty() {
            let applied = states.borrow_and_update().clone();
            tasks.extend(affected_tasks(&checked, &applied.state));
            checked = Arc::clone(&applied.state);
            let check = spawn_blocking(move || {
                let errors = stale_flows.delete(&applied, &tasks);
                (stale_flows, tasks, errors)
            });
            let Ok((flows, checked_tasks, errors)) = check.await else {
                return;
            };
            (stale_flows, tasks) = (flows, checked_tasks);
            for error in errors {
                tracing::warn!(error, "cannot delete stale conntrack entries");
            }
            sleep(CHECK_INTERVAL).await;
            checks = if states.has_changed().unwrap_or_default() {
                0
            } else {
                checks + 1
            };
        }
    }
}

/// The tasks that are new or whose virtual IPs differ; all if the nodes differ.
fn affected_tasks(before: &DesiredState, after: &DesiredState) -> impl Iterator<Item = TaskId> {
    let has_other_nodes = before.ingress != after.ingress;
    let affected = after.tasks.iter().filter(move |(id, task)| {
        has_other_nodes
            || !before.tasks.contains_key(id)
            || !before.vips_of(task).eq(after.vips_of(task))
    });
    affected.map(|(id, _)| *id)
}

/// Finds and deletes stale entries.
#[derive(Debug, Default)]
pub(super) struct StaleFlows {
    /// Stale TCP connections without an answer in the last check. They are deleted in the next one:
    /// until then the answer may be on its way, and without the entry it would be lost.
    unanswered: HashSet<Entry>,
}

impl StaleFlows {
    /// Deletes the entries in the namespace of the node, and in those of these tasks. Returns the
    /// errors.
    pub(super) fn delete(
        &mut self,
        applied: &AppliedState,
        tasks: &BTreeSet<TaskId>,
    ) -> Vec<String> {
        let unanswered = std::mem::take(&mut self.unanswered);
        let mut errors = Vec::new();
        if let Err(error) = self.delete_in_node(applied, &unanswered) {
            errors.push(error.to_string());
        }
        let on_down_nodes = endpoints_on_down_nodes(&applied.state);
        for (id, task) in applied
            .state
            .tasks
            .iter()
            .filter(|(id, _)| tasks.contains(id))
        {
            if let Err(error) =
                self.delete_in_task(&applied.state, task, &on_down_nodes, &unanswered)
            {
                errors.push(format!("task {id}: {error}"));
            }
        }
        errors
    }

    /// Entries of published ports: translated to a task that no longer exists or to a node that
    /// does not serve the port, or not translated although a node serves it.
    fn delete_in_node(
        &mut self,
        AppliedState { state, ports }: &AppliedState,
        unanswered: &HashSet<Entry>,
    ) -> Result<(), ConntrackError> {
        const VERSIONS: [IpVersion; 2] = [IpVersion::V4, IpVersion::V6];
        let gateways: Vec<IpNet> = VERSIONS
            .iter()
            .filter_map(|version| state.gateway.own(*version))
            .collect();
        let mut tasks: BTreeSet<IpAddr> = gateways.iter().map(IpNet::addr).collect(); // the relay for tasks of this node
        for task in state.tasks.values() {
            let addresses = VERSIONS
                .iter()
                .filter_map(|ip| state.gateway.interface(task.bridge_addr, *ip));
            tasks.extend(addresses.map(|net| net.addr()));
        }
        let mesh_subnets: Vec<IpNet> = VERSIONS
            .iter()
            .flat_map(|version| state.mesh_subnets(*version).into_values())
            .collect();
        let serving = routing_mesh::serving_node_subnets(state, ports);
        let own: BTreeSet<IpAddr> = state
            .underlay
            .iter()
            .flat_map(|underlay| &underlay.addresses)
            .copied()
            .collect();
        self.delete_matching(
            Conntrack::open(),
            unanswered,
            &destinations_on_down_nodes(state),
            |entry| {
                let port = (entry.protocol, entry.original.destination_port);
                let Some(to) = entry.translated_destination().map(|to| to.ip()) else {
                    return own.contains(&entry.original.destination)
                        && serving.contains_key(&port);
                };
                if mesh_addresses::task_subnets(IpVersion::of(to)).contains(&to) {
                    !contain(&mesh_subnets, to)
                } else if mesh_addresses::between_nodes(IpVersion::of(to)).contains(&to) {
                    !serving
                        .get(&port)
                        .is_some_and(|networks| contain(networks, to))
                } else {
                    contain(&gateways, to) && !tasks.contains(&to)
                }
            },
        )
    }

    /// Entries of virtual IPs: translated to an address that is not a backend, or not translated
    /// although there are backends.
    fn delete_in_task(
        &mut self,
        state: &DesiredState,
        task: &DesiredTask,
        on_down_nodes: &[IpNet],
        unanswered: &HashSet<Entry>,
    ) -> Result<(), ConntrackError> {
        if state.vips_of(task).all(VirtualIps::is_empty) {
            return Ok(());
        }
        let conntrack = Conntrack::open_in(&task.netns);
        if conntrack
            .as_ref()
            .is_ok_and(|table| table.count().is_ok_and(|count| count == 0))
        {
            return Ok(());
        }
        self.delete_matching(conntrack, unanswered, on_down_nodes, |entry| {
            let backends = state
                .vips_of(task)
                .find_map(|table| table.get(&entry.original.destination));
            let Some(backends) = backends else {
                return false;
            };
            match entry.translated_destination() {
                Some(to) => !backends.contains(&to.ip()),
                None => !backends.is_empty(),
            }
        })
    }

    fn delete_matching(
        &mut self,
        conntrack: Result<Conntrack, ConntrackError>,
        unanswered: &HashSet<Entry>,
        on_down_nodes: &[IpNet],
        is_stale: impl Fn(&Entry) -> bool,
    ) -> Result<(), ConntrackError> {
        let deleted = conntrack.and_then(|table| {
            table.delete_matching(|entry| {
                let is_lost = entry
                    .translated_destination()
                    .is_some_and(|to| contain(on_down_nodes, to.ip()));
                if entry.protocol != TCP || is_lost || unanswered.contains(entry) {
                    return is_stale(entry);
                }
                if entry.status & Field::SEEN_REPLY == 0 && is_stale(entry) {
                    self.unanswered.insert(*entry);
                }
                false
            })
        });
        match deleted {
            // Without the kernel module, entries end only by their timeout.
            Ok(_) | Err(ConntrackError::Unsupported { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

fn destinations_on_down_nodes(state: &DesiredState) -> Vec<IpNet> {
    let Some(ingress) = &state.ingress else {
        return Vec::new();
    };
    let down = ingress.peers.values().filter(|peer| peer.is_down);
    let subnets = down
        .filter_map(|peer| mark::host_part(peer.address, ingress.address))
        .flat_map(|node| {
            let [ipv4, ipv6] =
                [IpVersion::V4, IpVersion::V6].map(|ip| mesh_addresses::to_node(node, ip));
            [ipv4, ipv6, mesh_addresses::direct_subnets_of(node)]
        });
    subnets.flatten().collect()
}

fn endpoints_on_down_nodes(state: &DesiredState) -> Vec<IpNet> {
    let peers = state
        .ingress
        .iter()
        .flat_map(|ingress| ingress.peers.values());
    let mut vteps: BTreeSet<IpAddr> = peers.clone().map(|peer| peer.vtep).collect();
    // A host that has joined again also has its former node, which is down.
    for peer in peers.filter(|peer| !peer.is_down) {
        vteps.remove(&peer.vtep);
    }
    let remote = state
        .overlays
        .values()
        .flat_map(|network| network.remote.keys());
    remote
        .filter(|endpoint| vteps.contains(&endpoint.vtep))
        .map(|endpoint| endpoint.ip.into())
        .collect()
}

fn contain(networks: &[IpNet], addr: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(&addr))
}
