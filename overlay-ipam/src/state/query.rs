//! Read-only queries.

use std::{collections::BTreeSet, net::IpAddr};

use ipnet::IpNet;

use crate::{
    Config, Ipam, Lease, NetworkKey, Owner, OwnerKey, Quarantine, QuarantineClock, Subnet, Usage,
    UsageByOwner, state::subnet_state::SubnetState,
};

/// A released address that is still in quarantine.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
#[non_exhaustive]
pub struct QuarantinedAddress {
    /// The address.
    pub addr: IpAddr,
    /// Its quarantine.
    pub quarantine: Quarantine,
}

impl Ipam {
    /// All networks, by key.
    pub fn networks(&self) -> impl Iterator<Item = &NetworkKey> {
        self.network_ids.keys()
    }

    /// The subnets of a network, in the order of the requests; empty if the network does not exist.
    pub fn subnets(&self, network: &NetworkKey) -> &[Subnet] {
        self.find(network)
            .map_or(&[], |(_, network)| &network.subnets)
    }

    /// Returns an owner's lease in a network. For a dual-stack owner, this is the lease with the
    /// same IP version as the network's first subnet.
    pub fn lease(&self, network: &NetworkKey, owner: &Owner) -> Option<Lease> {
        self.leases(network, owner).into_iter().next()
    }

    /// Returns an owner's leases in a network. There is one per IP version, or one per subnet for
    /// gateways and auxiliary addresses.
    pub fn leases(&self, network: &NetworkKey, owner: &Owner) -> Vec<Lease> {
        let Some((id, network)) = self.find(network) else {
            return Vec::new();
        };

        // An owner whose key has never been stored cannot have a lease.
        let Some(packed) = self.leases.pack(owner) else {
            return Vec::new();
        };

        let entries = self.leases.of_owner_in(id, packed);
        let mut leases: Vec<Lease> = entries
            .map(|(_, entry)| network.lease(entry, owner.clone()))
            .collect();
        network.sort_leases(owner, &mut leases);
        leases
    }

    /// All leases of a network, by owner.
    pub fn all_leases(&self, network: &NetworkKey) -> impl Iterator<Item = Lease> + use<> {
        let mut leases = Vec::new();
        if let Some((_, network)) = self.find(network) {
            let entries = network
                .subnet_states
                .iter()
                .flat_map(SubnetState::leases)
                .filter_map(|id| self.leases.get(id));
            leases.extend(entries.map(|entry| network.lease(entry, self.leases.owner(entry))));
            leases.sort_by_cached_key(|lease| {
                (
                    lease.owner.clone(),
                    network.sort_key(&lease.owner, lease.addr),
                    lease.addr,
                )
            });
        }
        leases.into_iter()
    }

    /// The owner of an address in a network.
    pub fn holder(&self, network: &NetworkKey, addr: IpAddr) -> Option<Owner> {
        let (_, network) = self.find(network)?;
        let id = network
            .subnet_states
            .iter()
            .find_map(|subnet| subnet.lease_at(subnet.offset(addr)?))?;
        self.leases.get(id).map(|entry| self.leases.owner(entry))
    }

    /// Returns all lease holders in order, excluding gateways and auxiliary addresses. Compare them
    /// with the objects that still exist to find leaked leases.
    pub fn owners(&self) -> impl Iterator<Item = Owner> + use<> {
        self.leases.owners().collect::<BTreeSet<_>>().into_iter()
    }

    /// The number of leases, gateways and auxiliary addresses included.
    pub fn lease_count(&self) -> usize {
        self.leases.len()
    }

    /// The usage of each subnet of a network at the time of the last command.
    pub fn usage(&self, network: &NetworkKey) -> Vec<Usage> {
        self.subnet_states(network)
            .iter()
            .map(|subnet| subnet.usage(&self.clock))
            .collect()
    }

    /// The usage of each subnet of a network by kind of owner, as a command at `at_ms` would
    /// find it. Takes time linear in the number of leases.
    pub fn usage_by_owner(&self, network: &NetworkKey, at_ms: u64) -> Vec<UsageByOwner> {
        let clock = self.clock_at(at_ms);
        self.subnet_states(network)
            .iter()
            .map(|subnet| self.subnet_usage_by_owner(subnet, &clock))
            .collect()
    }

    /// The current pools and quarantine times.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns the release sequence, which counts the commands that have released something. A node
    /// passes it to [`Ack`](crate::Command::Ack) once it has dropped all state about the addresses
    /// released so far.
    pub fn release_seq(&self) -> u64 {
        self.release_seq
    }

    /// Returns the current time and acknowledgements, so that other allocators such as an
    /// [`IdPool`](crate::IdPool) can follow the same quarantine clock.
    pub fn quarantine_clock(&self) -> QuarantineClock {
        self.clock
    }

    /// The last release that a node has acknowledged; `None` if it is not in the set of nodes.
    pub fn acked_seq(&self, node: &OwnerKey) -> Option<u64> {
        self.acks.get(node)
    }

    /// Returns each participating node and the last release it has acknowledged.
    pub fn nodes(&self) -> impl Iterator<Item = (&OwnerKey, u64)> {
        self.acks.iter()
    }

    /// The prefixes that new subnets must not overlap, by node.
    pub fn exclusions(&self) -> impl Iterator<Item = (&OwnerKey, &[IpNet])> {
        self.exclusions
            .iter()
            .map(|(node, prefixes)| (node, prefixes.as_slice()))
    }

    /// Lists the quarantined addresses that a node at `acked_seq` still has to forget, in release
    /// order. Returns at most the `limit` oldest for each subnet and
    /// [`AddressKind`](crate::AddressKind).
    ///
    /// ```
    /// use overlay_ipam::{AddressRequest, Command, Ipam, Owner};
    ///
    /// let mut ipam = Ipam::default();
    /// ipam.apply(0, &Command::CreateNetwork { network: "web".into(), subnets: vec![] })?;
    /// let owner = Owner::Task("web.1".into());
    /// let request = AddressRequest::new("web", owner.clone());
    /// ipam.apply(0, &Command::Acquire { requests: vec![request] })?;
    /// ipam.apply(0, &Command::ReleaseOwner { owner })?;
    /// let quarantined = ipam.quarantined(&"web".into(), 0, 10);
    /// assert_eq!(quarantined[0].addr.to_string(), "10.0.0.2");
    /// assert!(ipam.quarantined(&"web".into(), ipam.release_seq(), 10).is_empty());
    /// # Ok::<(), overlay_ipam::IpamError>(())
    /// ```
    pub fn quarantined(
        &self,
        network: &NetworkKey,
        acked_seq: u64,
        limit: usize,
    ) -> Vec<QuarantinedAddress> {
        let clock = self.clock_with_ack(acked_seq);
        let mut addresses = Vec::new();
        for subnet in self.subnet_states(network) {
            let pending = subnet.pool.pending_quarantines(&clock, limit);
            addresses.extend(pending.map(|(offset, quarantine)| QuarantinedAddress {
                addr: subnet.pool.addr(offset),
                quarantine,
            }));
        }

        addresses.sort_by_key(|address| (address.quarantine.release_seq, address.addr));
        addresses
    }

    /// The first release after `acked_seq` whose addresses are still quarantined in a network.
    pub fn first_quarantined_seq(&self, network: &NetworkKey, acked_seq: u64) -> Option<u64> {
        self.first_seq(self.subnet_states(network), acked_seq)
    }

    /// The first release whose addresses or subnets are still quarantined in any network.
    /// Acknowledgements of earlier releases have no effect.
    pub fn first_quarantined_seq_of_all(&self) -> Option<u64> {
        let of_addresses = self
            .networks
            .iter()
            .flatten()
            .filter_map(|network| self.first_seq(&network.subnet_states, 0));
        let of_subnets = self
            .quarantined_subnets
            .pending(&self.clock)
            .next()
            .map(|(_, quarantine)| quarantine.release_seq);
        of_addresses.chain(of_subnets).min()
    }

    /// Returns when the network's next address quarantine expires.
    pub fn next_free_at_ms(&self, network: &NetworkKey) -> Option<u64> {
        self.subnet_states(network)
            .iter()
            .flat_map(|subnet| subnet.pool.pending_quarantines(&self.clock, 1))
            .map(|(_, quarantine)| quarantine.free_at_ms)
            .min()
    }

    /// The subnets that overlap a prefix, in order, with their networks; `None` for quarantined
    /// subnets.
    pub fn overlapping_subnets(
        &self,
        net: IpNet,
    ) -> impl Iterator<Item = (IpNet, Option<&NetworkKey>)> {
        let overlapping = self.subnet_pool.overlapping_networks(net);
        overlapping.map(|(net, id)| (net, self.network(id).map(|network| &network.key)))
    }

    fn subnet_states(&self, network: &NetworkKey) -> &[SubnetState] {
        self.find(network)
            .map_or(&[], |(_, network)| &network.subnet_states)
    }

    fn subnet_usage_by_owner(&self, subnet: &SubnetState, clock: &QuarantineClock) -> UsageByOwner {
        let usage = subnet.usage(clock);
        let mut counts = UsageByOwner {
            unassignable: usage.reserved.saturating_sub(subnet.fixed_count().into()),
            usage,
            gateways: 0,
            aux: 0,
            vips: 0,
            nodes: 0,
            tasks: 0,
            statics: 0,
        };

        for entry in subnet.leases().filter_map(|id| self.leases.get(id)) {
            counts.count_lease(&self.leases.owner(entry));
        }
        counts
    }

    /// The clock as if all nodes had acknowledged up to `acked_seq`.
    fn clock_with_ack(&self, acked_seq: u64) -> QuarantineClock {
        QuarantineClock {
            acked_seq: self.clock.acked_seq.max(acked_seq),
            ..self.clock
        }
    }

    fn first_seq(&self, subnets: &[SubnetState], acked_seq: u64) -> Option<u64> {
        let clock = self.clock_with_ack(acked_seq);
        subnets
            .iter()
            .flat_map(|subnet| subnet.pool.pending_quarantines(&clock, 1))
            .map(|(_, quarantine)| quarantine.release_seq)
            .min()
    }
}
