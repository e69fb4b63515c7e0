//! Adds addresses to a network that is in use.

use ipnet::IpNet;
use overlay_core::Vni;
use overlay_ipam::{Command as IpamCommand, Reply as IpamReply, Subnet};

use super::address::network_key;
use super::network::{corrections, invalid_config, subnet_request, vnis_exhausted};
use super::{change, not_found};
use crate::spec::IpamConfig;
use crate::{Change, ChangeEvent, NetworkId, ObjectKind, ReplyValue, RequestError, State};

impl State {
    /// A subnet that contains one of the network's subnets replaces it: no address changes, only
    /// the prefix length. Any other subnet is added, except to the ingress network, where nodes and
    /// tasks are numbered by their host part.
    pub(super) fn grow_network(
        &mut self,
        changes: &mut Vec<Change>,
        id: NetworkId,
        config: &IpamConfig,
    ) -> Result<ReplyValue, RequestError> {
        let network = self
            .networks
            .get(&id)
            .ok_or_else(|| not_found(ObjectKind::Network, id))?;
        let before = network.subnets.clone();
        if config.subnet.is_empty() {
            return Err(invalid_config(
                "no subnet is given: name a larger or an additional one",
            ));
        }
        let subnet = subnet_request(config)?;
        let ipv4 = subnet.subnet.filter(|subnet| subnet.addr().is_ipv4());
        let is_additional = ipv4.is_some_and(|ipv4| {
            ipv4.addr().is_unspecified() || !before.iter().any(|before| ipv4.contains(&before.net))
        });
        if network.spec.ingress && is_additional {
            return Err(invalid_config(
                "the ingress network has only one IPv4 subnet: name a larger one that contains it",
            ));
        }
        let mut vnis = self.available_vnis();
        let vni = vnis
            .allocate()
            .and_then(|number| Vni::new(number).ok())
            .ok_or_else(|| vnis_exhausted(&vnis))?;
        let command = IpamCommand::GrowNetwork {
            network: network_key(id),
            subnet,
        };
        let reply = self.ipam.apply(self.now.as_millis(), &command);
        let subnets = match reply.map_err(|error| self.network_error(&error))? {
            IpamReply::Subnets(subnets) => subnets,
            IpamReply::Leases(_) | IpamReply::Done => Vec::new(),
        };
        if subnets == before {
            return Ok(ReplyValue::Done);
        }
        let more = subnets.len() > before.len();
        let changed: Vec<Subnet> = subnets
            .iter()
            .filter(|subnet| !before.contains(subnet))
            .cloned()
            .collect();
        if more {
            self.vnis = vnis;
        }
        let (index, now) = (self.index, self.now);
        if let Some(network) = self.networks.get_mut(&id) {
            let configs = network
                .spec
                .ipam
                .iter_mut()
                .flat_map(|ipam| &mut ipam.config);
            for (requested, (old, new)) in configs.zip(before.iter().zip(&subnets)) {
                if old.net != new.net && !requested.subnet.is_empty() {
                    requested.subnet.clone_from(&config.subnet); // `docker network inspect` shows it
                }
            }
            network.subnets.clone_from(&subnets);
            network.vnis.extend(more.then_some(vni));
            network.meta.update(index, now);
            changes.push(change(
                ObjectKind::Network,
                id,
                &network.spec.name,
                ChangeEvent::Updated,
            ));
        }
        self.set_prefix_lengths(id, &subnets);
        Ok(ReplyValue::Warning(corrections(&changed).join("; ")))
    }

    /// Sets the prefix length of all addresses in the network to that of their subnet.
    fn set_prefix_lengths(&mut self, id: NetworkId, subnets: &[Subnet]) {
        for address in self
            .nodes
            .values_mut()
            .flat_map(|node| node.attachments.get_mut(&id))
            .flatten()
        {
            set_prefix_length(address, subnets);
        }
        let tasks = self.tasks.values_mut().flat_map(|task| &mut task.networks);
        let containers = self
            .containers
            .values_mut()
            .map(|container| &mut container.attachment);
        for attachment in tasks
            .chain(containers)
            .filter(|attachment| attachment.network_id == id)
        {
            attachment
                .addresses
                .iter_mut()
                .for_each(|address| set_prefix_length(address, subnets));
        }
        let vips = self
            .services
            .values_mut()
            .flat_map(|service| &mut service.endpoint.virtual_ips);
        vips.filter(|vip| vip.network == id)
            .for_each(|vip| set_prefix_length(&mut vip.addr, subnets));
    }
}

fn set_prefix_length(address: &mut IpNet, subnets: &[Subnet]) {
    let subnet = subnets
        .iter()
        .find(|subnet| subnet.net.contains(&address.addr()));
    if let Some(updated) =
        subnet.and_then(|subnet| IpNet::new(address.addr(), subnet.net.prefix_len()).ok())
    {
        *address = updated;
    }
}
