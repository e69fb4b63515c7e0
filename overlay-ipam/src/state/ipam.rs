//! The state machine and its commands.

use std::{borrow::Cow, collections::BTreeMap};

use ipnet::IpNet;

use crate::{
    AddressKind, AddressRequest, Command, Config, IpVersion, IpamError, Lease, NetworkKey, Owner,
    OwnerKey, PoolSpec, Quarantine, QuarantineClock, Reply, SpecialPurpose, SubnetPool,
    pool::subnet_pool::check_pools,
    quarantine::QuarantineQueue,
    state::{
        acks::Acks,
        leases::{LeaseEntry, Leases},
        network::Network,
        subnet_state::SubnetState,
    },
};

/// The networks of a cluster with their subnets and leases.
///
/// The state depends only on the commands applied to it, never on a clock, randomness or hash
/// order. Replicas that apply the same commands are therefore equal, even if one was restored from
/// a [snapshot](Self::snapshot) along the way. Search positions, quarantines and generations are
/// all replicated, so a new leader carries on exactly where the old one stopped.
///
/// ```
/// use overlay_ipam::{Command, Config, Ipam, NetworkKey};
///
/// let mut ipam = Ipam::new(Config::default())?;
/// let create = Command::CreateNetwork { network: NetworkKey::new("ingress"), subnets: vec![] };
/// ipam.check(0, &create)?;
/// ipam.apply(0, &create)?;
/// assert_eq!(ipam.subnets(&NetworkKey::new("ingress"))[0].net.to_string(), "10.0.0.0/24");
/// assert!(ipam.check(0, &create).is_err()); // the network exists
/// # Ok::<(), overlay_ipam::IpamError>(())
/// ```
#[derive(Clone, Debug)]
pub struct Ipam {
    pub(crate) config: Config,
    pub(crate) clock: QuarantineClock,
    /// How far recent timestamps were behind `clock`, the latest first. Empty while the clocks agree.
    pub(crate) lags_ms: Vec<u64>,
    /// Generation of the last lease.
    pub(crate) generation: u64,
    /// The sequence number of the last release.
    pub(crate) release_seq: u64,
    /// Indices into `networks`.
    pub(crate) network_ids: BTreeMap<NetworkKey, u32>,
    pub(crate) networks: Vec<Option<Network>>,
    /// Indices of the empty entries of `networks`.
    pub(crate) free_ids: Vec<u32>,
    pub(crate) leases: Leases,
    pub(crate) subnet_pool: SubnetPool,
    /// Quarantined subnets, which remain claimed in `subnet_pool` under [`NO_NETWORK`].
    pub(crate) quarantined_subnets: QuarantineQueue<IpNet>,
    pub(crate) exclusions: BTreeMap<OwnerKey, Vec<IpNet>>,
    /// The number of nodes that exclude each prefix.
    pub(crate) exclusion_counts: BTreeMap<IpNet, usize>,
    pub(crate) acks: Acks,
}

impl Ipam {
    /// Creates a state with no networks.
    ///
    /// # Errors
    ///
    /// A pool contains [special-purpose](crate::SpecialPurpose) addresses, its subnets would have
    /// no address besides the gateway, or it lies within a pool with another subnet length.
    pub fn new(config: Config) -> Result<Self, IpamError> {
        for pool in &config.pools {
            check_pool(pool)?;
        }
        check_pools(&config.pools)?;
        Ok(Self::with_valid_config(config))
    }

    pub(crate) fn with_valid_config(config: Config) -> Self {
        Self {
            subnet_pool: SubnetPool::with_valid_pools(&config.pools),
            config,
            clock: QuarantineClock::default(),
            lags_ms: Vec::new(),
            generation: 0,
            release_seq: 0,
            network_ids: BTreeMap::new(),
            networks: Vec::new(),
            free_ids: Vec::new(),
            leases: Leases::default(),
            quarantined_subnets: QuarantineQueue::default(),
            exclusions: BTreeMap::new(),
            exclusion_counts: BTreeMap::new(),
            acks: Acks::default(),
        }
    }

    /// Applies a command atomically. `at_ms` is the proposer's timestamp; [`time_at`](Self::time_at)
    /// says what happens if it is wrong.
    ///
    /// # Errors
    ///
    /// Returns why the command was rejected, suggesting a free address or subnet where possible.
    pub fn apply(&mut self, at_ms: u64, command: &Command) -> Result<Reply, IpamError> {
        self.advance_clock(at_ms);

        // Subnet quarantines end here. Those of addresses end lazily, when their network next
        // allocates, so that a command does not have to visit every network.
        while let Some(net) = self.quarantined_subnets.pop(&self.clock) {
            self.subnet_pool.release(net);
        }

        match command {
            Command::CreateNetwork { network, subnets } => {
                return self.create_network(network, subnets);
            }
            Command::GrowNetwork { network, subnet } => return self.grow(network, subnet),
            Command::DeleteNetwork { network } => self.delete_network(network)?,
            Command::Acquire { requests } => return self.acquire(requests),
            Command::Release {
                network,
                owner,
                generation,
            } => self.release(network, owner, *generation),
            Command::ReleaseOwner { owner } => self.release_owner(owner),
            Command::EndQuarantine {
                network,
                addr,
                release_seq,
            } => self.end_quarantine(network, *addr, *release_seq),
            Command::SetExclusions { node, prefixes } => self.set_exclusions(node, prefixes),
            Command::AddPool { .. } | Command::DisablePool { .. } => {
                self.config.pools = self.plan_pools(command)?;
                self.subnet_pool.set_valid_pools(&self.config.pools);
            }
            Command::SetNodes { nodes } => {
                self.acks.set_nodes(nodes);
                self.update_acked_seq();
            }
            Command::Ack { node, release_seq } => {
                // Cap the value, or acknowledging a future release would skip its quarantine.
                self.acks.ack(node, (*release_seq).min(self.release_seq));
                self.update_acked_seq();
            }
            Command::SkipAhead { network } => self.skip_ahead(network),
            Command::Tick => {}
        }

        Ok(Reply::Done)
    }

    /// Leases an address to `owner`, or returns the lease that it already has. A plain name stands for
    /// [`Owner::Task`].
    ///
    /// This [applies](Self::apply) a [`Command::Acquire`] with one request. In a dual-stack network it
    /// returns the address with the IP version of the first subnet, and [`leases`](Self::leases) has both.
    ///
    /// # Errors
    ///
    /// The network does not exist or has no free address, or the owner [is fixed](Owner::is_fixed) and
    /// not part of the network.
    pub fn allocate(
        &mut self,
        at_ms: u64,
        network: impl Into<NetworkKey>,
        owner: impl Into<Owner>,
    ) -> Result<Lease, IpamError> {
        let requests = vec![AddressRequest::new(network, owner)];
        let Reply::Leases(mut leases) = self.apply(at_ms, &Command::Acquire { requests })? else {
            unreachable!("`Acquire` replies with at least one lease per request");
        };
        Ok(leases.swap_remove(0))
    }

    /// Ends a lease and quarantines its addresses, by [applying](Self::apply) a [`Command::Release`].
    /// A lease that has already ended is ignored.
    pub fn deallocate(&mut self, at_ms: u64, lease: &Lease) {
        let release = Command::Release {
            network: lease.network.clone(),
            owner: lease.owner.clone(),
            generation: lease.generation,
        };
        self.apply(at_ms, &release).expect("`Release` never fails");
    }

    /// Checks whether [`apply`](Self::apply) would accept the command at that time.
    ///
    /// # Errors
    ///
    /// Returns the error that [`apply`](Self::apply) would return.
    pub fn check(&self, at_ms: u64, command: &Command) -> Result<(), IpamError> {
        let clock = self.clock_at(at_ms);

        match command {
            Command::CreateNetwork { network, subnets } => {
                self.plan_create(clock, network, subnets).map(|_| ())
            }
            Command::GrowNetwork { network, subnet } => {
                self.plan_grow(clock, network, subnet).map(|_| ())
            }
            Command::DeleteNetwork { network } => self.require(network).map(|_| ()),
            Command::Acquire { requests } => self.check_acquire(clock, requests),
            Command::AddPool { .. } | Command::DisablePool { .. } => {
                self.plan_pools(command).map(|_| ())
            }
            Command::Release { .. }
            | Command::ReleaseOwner { .. }
            | Command::EndQuarantine { .. }
            | Command::SetExclusions { .. }
            | Command::SetNodes { .. }
            | Command::Ack { .. }
            | Command::SkipAhead { .. }
            | Command::Tick => Ok(()),
        }
    }

    /// Looks up a network and its index.
    pub(crate) fn find(&self, network: &NetworkKey) -> Option<(u32, &Network)> {
        let id = *self.network_ids.get(network)?;
        Some((id, self.network(id)?))
    }

    pub(crate) fn require(&self, network: &NetworkKey) -> Result<(u32, &Network), IpamError> {
        self.find(network)
            .ok_or_else(|| IpamError::NetworkNotFound {
                network: network.clone(),
            })
    }

    #[inline]
    pub(crate) fn network(&self, id: u32) -> Option<&Network> {
        self.networks.get(usize::try_from(id).ok()?)?.as_ref()
    }

    #[inline]
    pub(crate) fn network_mut(&mut self, id: u32) -> Option<&mut Network> {
        self.networks.get_mut(usize::try_from(id).ok()?)?.as_mut()
    }

    #[inline]
    pub(crate) fn subnet_state_mut(&mut self, id: u32, subnet: u16) -> Option<&mut SubnetState> {
        self.network_mut(id)?
            .subnet_states
            .get_mut(usize::from(subnet))
    }

    /// The prefix of the subnet that contains a leased address.
    pub(crate) fn net_of(&self, entry: &LeaseEntry) -> Option<IpNet> {
        let subnet = self
            .network(entry.network)?
            .subnets
            .get(usize::from(entry.subnet))?;
        Some(subnet.net)
    }

    /// The IP version of a leased address.
    pub(crate) fn ip_version(&self, entry: &LeaseEntry) -> Option<IpVersion> {
        self.net_of(entry).map(IpVersion::of)
    }

    /// Stores a network and returns its index.
    pub(crate) fn insert_network(&mut self, network: Network) -> u32 {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.networks.push(None);
            u32::try_from(self.networks.len() - 1).unwrap_or(NO_NETWORK)
        });

        self.network_ids.insert(network.key.clone(), id);
        if let Some(entry) = usize::try_from(id)
            .ok()
            .and_then(|id| self.networks.get_mut(id))
        {
            *entry = Some(network);
        }
        id
    }

    /// The subnet pool as of `clock`, with expired quarantines lifted.
    pub(crate) fn subnet_pool_at(&self, clock: QuarantineClock) -> Cow<'_, SubnetPool> {
        let mut pool = Cow::Borrowed(&self.subnet_pool);
        for net in self.quarantined_subnets.over(clock) {
            pool.to_mut().release(net);
        }
        pool
    }

    pub(crate) fn end_quarantines(&mut self, id: u32) {
        let clock = self.clock;
        let Some(network) = self.network_mut(id) else {
            return;
        };
        for subnet in &mut network.subnet_states {
            subnet.pool.end_quarantines(&clock);
        }
    }

    fn skip_ahead(&mut self, key: &NetworkKey) {
        if let Some((id, _)) = self.find(key)
            && let Some(network) = self.network_mut(id)
        {
            for subnet in &mut network.subnet_states {
                subnet.pool.skip_half();
            }
        }
    }

    /// The quarantine for a subnet released by the current command.
    pub(crate) fn subnet_quarantine(&self) -> Option<Quarantine> {
        self.quarantine_for(self.config.quarantine.subnet_ms)
    }

    /// The quarantine for an address released by the current command.
    pub(crate) fn address_quarantine(&self, kind: AddressKind) -> Option<Quarantine> {
        self.quarantine_for(match kind {
            AddressKind::Endpoint => self.config.quarantine.address_ms,
            AddressKind::Virtual => self.config.quarantine.vip_ms,
        })
    }

    /// Advances the release sequence. Called once by each command that released something.
    pub(crate) fn count_release(&mut self) {
        self.release_seq = self.release_seq.saturating_add(1);
    }

    fn quarantine_for(&self, duration_ms: u64) -> Option<Quarantine> {
        if duration_ms == 0 {
            return None;
        }

        // `count_release` only runs at the end of the command, so use the next sequence number.
        Some(Quarantine {
            free_at_ms: self.clock.now_ms.saturating_add(duration_ms),
            release_seq: self.release_seq.saturating_add(1),
        })
    }

    fn update_acked_seq(&mut self) {
        // Adding a node lowers the minimum to 0, which must not revive quarantines that have ended.
        let acked_by_all = self.acks.acked_by_all().unwrap_or(0);
        self.clock.acked_seq = self.clock.acked_seq.max(acked_by_all);
    }
}

impl Default for Ipam {
    /// A state without networks, with the default [`Config`].
    fn default() -> Self {
        Self::with_valid_config(Config::default())
    }
}

impl PartialEq for Ipam {
    /// Compares the snapshots, which do not depend on the layout in memory.
    fn eq(&self, other: &Self) -> bool {
        self.snapshot() == other.snapshot()
    }
}

impl Eq for Ipam {}

pub(crate) fn check_pool(pool: &PoolSpec) -> Result<(), IpamError> {
    let PoolSpec { base, subnet_len } = *pool;
    check_purpose(base)?;
    if subnet_len >= base.max_prefix_len() {
        return Err(IpamError::SubnetLength { base, subnet_len });
    }
    Ok(())
}

pub(crate) fn check_purpose(prefix: IpNet) -> Result<(), IpamError> {
    match SpecialPurpose::of(prefix) {
        Some(purpose) => Err(IpamError::SpecialPurpose { prefix, purpose }),
        None => Ok(()),
    }
}

/// The placeholder network id that holds quarantined subnets.
pub(crate) const NO_NETWORK: u32 = u32::MAX;
