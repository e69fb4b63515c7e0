//! Takes in the workloads that were started after a backup, so that a restore does not unplug them.
//!
//! Nobody but their node knows of them, so for a limited time after a recovery we believe what a node
//! says about itself. Nothing that it says ever runs on another node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_ipam::{AddressState, Command as IpamCommand, Owner};

use super::address::{
    network_attachment, network_key, request, task_owner, vip_owner, virtual_ips,
};
use super::names::check_dns_name;
use super::{failed_precondition, not_found};
use crate::constraint::meets_constraints;
use crate::object::{KeyBytes, Meta, NetworkAttachment, Task, TaskState, TaskStatus};
use crate::spec::{Availability, NetworkSpec, NetworkTarget, VXLAN_ID_LIST};
use crate::state::RemovedService;
use crate::survivor::{SurvivingService, SurvivingWorkload};
use crate::{
    AttachRequest, Change, NetworkId, NodeId, ObjectKind, ReplyValue, RequestError, State,
    Survivor, TaskId,
};

/// One workload that is being taken in.
struct Salvage<'a> {
    state: &'a mut State,
    changes: &'a mut Vec<Change>,
    node: NodeId,
    survivor: &'a Survivor,
    random: &'a [KeyBytes],
}

impl State {
    /// Whether a task, an attachment or a reservation has this id.
    pub fn knows_workload(&self, id: TaskId) -> bool {
        self.attachments.contains_key(&id)
            || self.reservations.contains_key(&id)
            || self.tasks.contains_key(&id)
    }

    pub(super) fn salvage(
        &mut self,
        changes: &mut Vec<Change>,
        node: NodeId,
        survivor: &Survivor,
        random: &[KeyBytes],
    ) -> Result<ReplyValue, RequestError> {
        let known = self
            .node(node)
            .ok_or_else(|| not_found(ObjectKind::Node, node))?;
        if !known.status.is_returning || self.knows_workload(survivor.id()) {
            return Ok(ReplyValue::Refused(Vec::new()));
        }

        let mut salvage = Salvage {
            state: self,
            changes,
            node,
            survivor,
            random,
        };
        let result = match &survivor.workload {
            SurvivingWorkload::Attachment(request) => salvage.attachment(request),
            SurvivingWorkload::Task(task, service) => salvage.task(task, service),
        };

        // This is not an error of the command, because the steps that have succeeded remain.
        let refusal = result.err().map(|error| (survivor.id(), error));
        Ok(ReplyValue::Refused(Vec::from_iter(refusal)))
    }

    fn is_returning(&self, node: Option<NodeId>) -> bool {
        node.and_then(|node| self.node(node))
            .is_some_and(|node| node.status.is_returning)
    }
}

impl Salvage<'_> {
    fn attachment(&mut self, claimed: &AttachRequest) -> Result<(), RequestError> {
        claimed.check()?;
        let mut request = claimed.clone();
        for network in self.networks()?.into_values() {
            request.network = network.to_string();
            self.make_room(network, &request.addresses);
        }

        let lost_service = request
            .service
            .take_if(|name| self.state.attachable_service(name).is_err());
        self.state.attach(self.changes, self.node, &request)?;

        // As after the removal of its service, it keeps the policy, and joins again if the service returns.
        if lost_service.is_some() {
            self.state.attachments.update(&request.id, |grant| {
                grant.service_name = lost_service;
                grant.former_access = Some(Box::new(self.survivor.access.clone()));
            });
        }
        Ok(())
    }

    fn task(&mut self, claimed: &Task, service: &SurvivingService) -> Result<(), RequestError> {
        check_dns_name(&service.name)?;
        if self.state.service(claimed.service_id).is_some() {
            self.task_of_known_service(claimed);
            return Ok(());
        }

        // An operator has already decided, by creating a successor or by removing the service.
        let is_removed = self
            .state
            .removed_services
            .contains_key(&claimed.service_id)
            && !self
                .state
                .tasks_of(claimed.service_id)
                .any(Task::should_run);
        if is_removed || self.state.services.has_name(&service.name) {
            return Ok(());
        }
        if !self.is_trusted() {
            return Err(not_found(ObjectKind::Service, &service.name));
        }

        let networks = self.networks()?;
        self.insert_task(claimed, &service.name, &networks)?;
        if !self
            .state
            .removed_services
            .contains_key(&claimed.service_id)
        {
            self.insert_service(claimed, service, &networks);
        }
        Ok(())
    }

    /// Gives the task its slot. Otherwise its node stops it, and the service has or gets another one.
    fn task_of_known_service(&mut self, claimed: &Task) {
        let state = &*self.state;
        let (Some(service), Some(node)) =
            (state.service(claimed.service_id), state.node(self.node))
        else {
            return;
        };

        let rivals: Vec<&Task> = state
            .tasks_of(service.id)
            .filter(|task| task.should_run() && task.slot == claimed.slot)
            .filter(|task| !service.spec.mode.is_global() || task.node_id == Some(node.id))
            .collect();
        let is_replaced = rivals.iter().any(|task| {
            task.status.state == TaskState::Running && !state.is_returning(task.node_id)
        });
        let may_run_here = node.spec.availability != Availability::Drain
            && meets_constraints(node, service.spec.task_template.constraints());
        if is_replaced || !may_run_here || !self.is_trusted() {
            return;
        }

        let name = service.spec.name.clone();
        let rivals: Vec<TaskId> = rivals.iter().map(|task| task.id).collect();
        if let Ok(networks) = self.networks()
            && self.insert_task(claimed, &name, &networks).is_ok()
        {
            for rival in rivals {
                self.state
                    .set_desired(self.changes, rival, TaskState::Shutdown);
            }
        }
    }

    fn insert_task(
        &mut self,
        claimed: &Task,
        service_name: &str,
        networks: &BTreeMap<NetworkId, NetworkId>,
    ) -> Result<(), RequestError> {
        let mut task = Task {
            meta: Meta::new(self.state.index, self.state.now, self.state.leader_clock),
            name: match claimed.slot {
                0 => format!("{service_name}.{}", self.node),
                slot => format!("{service_name}.{slot}"),
            },
            node_id: Some(self.node),
            // No service has this version, so the reconciler compares the specifications.
            spec_version: 0,
            status: TaskStatus {
                state: TaskState::Running,
                timestamp: self.state.date(),
                ..TaskStatus::default()
            },
            desired_state: TaskState::Running,
            ended_at: None,
            networks: self.connect(claimed, networks)?,
            ..claimed.clone()
        };

        // The running task has its files already, and a node must not be able to ask for any secret.
        let service = self.state.service(task.service_id);
        if service.is_none_or(|service| service.spec.task_template != *task.spec)
            && let Some(container) = &mut Arc::make_mut(&mut task.spec).container_spec
        {
            container.secrets.clear();
            container.configs.clear();
        }

        self.changes
            .push(Change::created(ObjectKind::Task, task.id, &task.name));
        self.state.tasks.insert(task.id, task);
        Ok(())
    }

    /// Leases the task's addresses, and those that its node needs.
    fn connect(
        &mut self,
        claimed: &Task,
        networks: &BTreeMap<NetworkId, NetworkId>,
    ) -> Result<Vec<NetworkAttachment>, RequestError> {
        let owner = task_owner(claimed.id);
        let ingress = self.state.ingress().map(|network| network.id);

        let mut requests = Vec::new();
        let mut interfaces = Vec::new();
        for interface in &claimed.networks {
            let Some(network) = networks.get(&interface.network_id).copied().or(ingress) else {
                continue;
            };
            let mut request = request(network, &owner);
            if Some(network) != ingress {
                request.addrs = interface.addresses.iter().map(IpNet::addr).collect();
                self.make_room(network, &request.addrs);
            }
            requests.push(request);
            interfaces.push((network, interface));
        }

        let ids: Vec<NetworkId> = networks.values().copied().collect();
        requests.extend(self.state.node_requests(self.node, &ids));
        let leases = self
            .state
            .acquire(requests)
            .map_err(|error| failed_precondition(self.state.describe(&error)))?;
        self.state.store_attachments(self.node, &ids, &leases);

        let connected = interfaces.into_iter().filter_map(|(network, former)| {
            let mut interface = network_attachment(claimed.id, network, &leases)?;
            if Some(network) != ingress {
                interface.mac = former.mac;
                interface.aliases.clone_from(&former.aliases);
            }
            Some(interface)
        });
        Ok(connected.collect())
    }

    /// A lost service is kept like a removed one: it has its names, VIPs and policy, but starts no task.
    fn insert_service(
        &mut self,
        task: &Task,
        service: &SurvivingService,
        networks: &BTreeMap<NetworkId, NetworkId>,
    ) {
        let owner = vip_owner(task.service_id);
        let mut leases = Vec::new();
        let mut targets = Vec::new();

        for (&former, &network) in networks {
            let vips = service
                .virtual_ips
                .iter()
                .filter(|vip| vip.network == former);
            let addrs: Vec<IpAddr> = vips.map(|vip| vip.addr.addr()).collect();
            if !addrs.is_empty() {
                // Clients find another VIP by its name, so any address is better than none.
                self.make_room(network, &addrs);
                let any = request(network, &owner);
                let mut same = any.clone();
                same.addrs = addrs;
                let acquired = self
                    .state
                    .acquire(vec![same])
                    .or_else(|_| self.state.acquire(vec![any]));
                leases.extend(acquired.unwrap_or_default());
            }

            targets.extend(task.attachment(former).map(|interface| NetworkTarget {
                target: network.to_string(),
                aliases: interface.aliases.clone(),
                ..NetworkTarget::default()
            }));
        }

        let lost = RemovedService {
            name: service.name.clone(),
            labels: service.labels.clone(),
            access: self.survivor.access.clone(),
            mode: service.mode,
            networks: targets,
            virtual_ips: virtual_ips(self.state, &leases),
        };
        self.state.removed_services.insert(task.service_id, lost);
        self.state.touch_policies_naming(&service.name);
    }

    /// Finds or creates the workload's networks, and maps their old ids to the current ones. These differ
    /// if a program has declared a network again since the recovery.
    fn networks(&mut self) -> Result<BTreeMap<NetworkId, NetworkId>, RequestError> {
        let mut ids = BTreeMap::new();
        for (position, (&former, spec)) in self.survivor.networks.iter().enumerate() {
            let networks = &self.state.networks;
            let known = networks
                .get(&former)
                .or_else(|| {
                    networks
                        .values()
                        .find(|network| network.spec.name == spec.name)
                })
                .map(|network| network.id);

            match known {
                Some(id) if self.is_trusted() => self.add_subnets(id, spec)?,
                Some(_) => {}
                None if self.is_trusted() => {
                    self.create_network(former, spec, self.random.get(position))?
                }
                None => return Err(not_found(ObjectKind::Network, &spec.name)),
            }
            ids.insert(former, known.unwrap_or(former));
        }
        Ok(ids)
    }

    fn create_network(
        &mut self,
        id: NetworkId,
        spec: &NetworkSpec,
        random: Option<&KeyBytes>,
    ) -> Result<(), RequestError> {
        // With the same VNI it still reaches the nodes that have not returned yet, but any other will do.
        if self
            .state
            .create_network(self.changes, id, spec, random)
            .is_err()
        {
            let mut spec = spec.clone();
            spec.options.remove(VXLAN_ID_LIST);
            self.state.create_network(self.changes, id, &spec, random)?;
        }

        self.state.skip_ahead(id);
        Ok(())
    }

    fn add_subnets(&mut self, id: NetworkId, spec: &NetworkSpec) -> Result<(), RequestError> {
        for config in spec.subnets() {
            if let Ok(wanted) = config.subnet.parse::<IpNet>()
                && let Some(network) = self.state.network(id)
                && !network
                    .subnets
                    .iter()
                    .any(|subnet| subnet.net.contains(&wanted))
            {
                self.state.grow_network(self.changes, id, config)?;
            }
        }
        Ok(())
    }

    /// Frees addresses whose holders in the backup have ended since.
    fn make_room(&mut self, network: NetworkId, addresses: &[IpAddr]) {
        if !self.is_trusted() {
            return;
        }

        let key = network_key(network);
        for &addr in addresses {
            if let Some(Owner::Task(holder)) = self.state.ipam.holder(&key, addr)
                && let Ok(holder) = holder.to_string().parse()
            {
                self.end_if_outlived(holder);
            }

            // The address is in use already, so a quarantine protects nobody.
            if let AddressState::Quarantined { release_seq, .. } =
                self.state.ipam.explain(addr).state
            {
                let network = key.clone();
                self.state.apply_to_ipam(&IpamCommand::EndQuarantine {
                    network,
                    addr,
                    release_seq,
                });
            }
        }
    }

    /// The lost managers gave an address to a second workload only after the first one had ended.
    fn end_if_outlived(&mut self, id: TaskId) {
        let state = &mut *self.state;
        let grant = state.attachments.get(&id).or(state.reservations.get(&id));
        let (node, created_at) = match (grant, state.task(id)) {
            (Some(grant), _) => (Some(grant.node_id), grant.meta.created_at),
            (None, Some(task)) => (task.node_id, task.meta.created_at),
            (None, None) => return,
        };

        // These are times of the state, which only advances along one history.
        let recovered_at = state.cluster().and_then(|cluster| cluster.recovered_at);
        let is_older = created_at < self.survivor.created_at && Some(created_at) < recovered_at;
        if is_older && (node.is_none() || state.is_returning(node)) {
            state.detach(self.changes, id);
            state.release_reservation(id);
            state.end_task(
                self.changes,
                id,
                TaskState::Orphaned,
                "ended after the backup",
            );
        }
    }

    fn is_trusted(&self) -> bool {
        let recovered_at = self
            .state
            .cluster()
            .and_then(|cluster| cluster.recovered_at);
        recovered_at.is_some_and(|time| self.state.now < self.state.expiry(time, TRUST_TIME))
    }
}

/// Afterwards, a returning node can only bring attachments that it could also have made anew.
const TRUST_TIME: Duration = Duration::from_secs(7 * 24 * 3600);
