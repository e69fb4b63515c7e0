//! Allocates addresses for a batch of requests atomically.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
};

use crate::{
    AddrPool, AddressKind, AddressRequest, IpVersion, Ipam, IpamError, Lease, NetworkKey, Owner,
    QuarantineClock, Reply, addr_bits, state::leases::NewLease,
};

/// Position of an address in a network.
#[derive(Clone, Copy)]
struct Position {
    /// Index of the subnet.
    subnet: usize,
    offset: u128,
}

/// Lets `apply` and `check` share the allocation logic. The former works on the real state and the
/// latter on copies of the pools.
trait Allocator {
    fn ipam(&self) -> &Ipam;
    fn pool(&mut self, network: u32, subnet: usize) -> Option<&mut AddrPool>;
    fn holder(&self, network: u32, position: Position) -> Option<Owner>;
    /// Records an allocation. `cursor` is the pool's position from before it.
    fn allocated(&mut self, network: u32, position: Position, cursor: u128);
}

impl Ipam {
    pub(crate) fn acquire(&mut self, requests: &[AddressRequest]) -> Result<Reply, IpamError> {
        let generation = self.generation;
        let mut transaction = Transaction {
            ipam: self,
            journal: Vec::with_capacity(requests.len()),
        };

        let mut leases = Vec::with_capacity(requests.len());
        for request in requests {
            if let Err(error) = transaction.acquire(request, &mut leases) {
                transaction.roll_back();
                self.generation = generation;
                return Err(error);
            }
        }

        Ok(Reply::Leases(leases))
    }

    /// A dry run of [`acquire`](Self::acquire).
    pub(crate) fn check_acquire(
        &self,
        clock: QuarantineClock,
        requests: &[AddressRequest],
    ) -> Result<(), IpamError> {
        let mut dry_run = DryRun {
            ipam: self,
            clock,
            pools: BTreeMap::new(),
            holders: BTreeMap::new(),
        };

        let mut checked = BTreeSet::new();
        for request in requests {
            let (id, _) = self.require(&request.network)?;
            // A repeated request reuses the existing leases, even within one batch.
            if self.has_lease(id, &request.owner) || !checked.insert((id, &request.owner)) {
                continue;
            }

            let positions = allocate(&mut dry_run, id, request)?;
            for position in positions.into_iter().flatten() {
                let key = (id, position.subnet, position.offset);
                dry_run.holders.insert(key, request.owner.clone());
            }
        }

        Ok(())
    }

    fn has_lease(&self, id: u32, owner: &Owner) -> bool {
        self.leases
            .pack(owner)
            .is_some_and(|owner| self.leases.of_owner_in(id, owner).next().is_some())
    }

    fn holder_at(&self, network: u32, position: Position) -> Option<Owner> {
        let subnet = self.network(network)?.subnet_states.get(position.subnet)?;
        self.leases
            .get(subnet.lease_at(position.offset)?)
            .map(|entry| self.leases.owner(entry))
    }
}

/// Changes the real state, keeping a journal for rollback.
struct Transaction<'i> {
    ipam: &'i mut Ipam,
    journal: Vec<Change>,
}

struct Change {
    network: u32,
    position: Position,
    /// Cursor of the pool before the allocation.
    cursor: u128,
    /// `None` between the allocation and the creation of the lease.
    lease: Option<u32>,
}

impl Transaction<'_> {
    #[expect(clippy::indexing_slicing, reason = "`leases` only grows")]
    fn acquire(
        &mut self,
        request: &AddressRequest,
        leases: &mut Vec<Lease>,
    ) -> Result<(), IpamError> {
        let (id, _) = self.ipam.require(&request.network)?;

        // Return the existing leases for a repeated request, so that commands are safe to retry.
        if self.ipam.has_lease(id, &request.owner) {
            leases.extend(self.ipam.leases(&request.network, &request.owner));
            return Ok(());
        }

        self.ipam.end_quarantines(id);
        let first_change = self.journal.len();
        allocate(self, id, request)?;

        // The addresses of both IP versions have the same generation.
        self.ipam.generation = self.ipam.generation.saturating_add(1);
        let generation = self.ipam.generation;
        let first_lease = leases.len();
        for change in self.journal.iter_mut().skip(first_change) {
            let subnet = u16::try_from(change.position.subnet).unwrap_or(u16::MAX);
            let new_lease = NewLease {
                network: id,
                subnet,
                offset: change.position.offset,
                generation,
            };
            let lease = self.ipam.insert_lease(&request.owner, new_lease);
            change.lease = Some(lease);

            if let Some(entry) = self.ipam.leases.get(lease)
                && let Some(network) = self.ipam.network(id)
            {
                leases.push(network.lease(entry, request.owner.clone()));
            }
        }

        // Explicitly requested addresses were allocated first, so restore the usual IP version
        // order.
        if let Some(network) = self.ipam.network(id) {
            network.sort_leases(&request.owner, &mut leases[first_lease..]);
        }
        Ok(())
    }

    fn roll_back(&mut self) {
        // Undo in reverse, so that each pool ends up with its original cursor.
        for change in self.journal.drain(..).rev() {
            let Position { subnet, offset } = change.position;
            let subnet = u16::try_from(subnet).unwrap_or(u16::MAX);
            if let Some(subnet) = self.ipam.subnet_state_mut(change.network, subnet) {
                if change.lease.is_some() {
                    subnet.remove_lease(offset, false);
                }

                // No node has seen the address, so it needs no quarantine.
                subnet
                    .pool
                    .release_offset(offset, AddressKind::Endpoint, None);
                subnet.pool.set_cursor(change.cursor);
            }

            if let Some(lease) = change.lease {
                self.ipam.leases.remove(lease);
            }
        }
    }
}

impl Allocator for Transaction<'_> {
    fn ipam(&self) -> &Ipam {
        self.ipam
    }

    fn pool(&mut self, network: u32, subnet: usize) -> Option<&mut AddrPool> {
        let state = self
            .ipam
            .network_mut(network)?
            .subnet_states
            .get_mut(subnet)?;
        Some(&mut state.pool)
    }

    fn holder(&self, network: u32, position: Position) -> Option<Owner> {
        self.ipam.holder_at(network, position)
    }

    fn allocated(&mut self, network: u32, position: Position, cursor: u128) {
        self.journal.push(Change {
            network,
            position,
            cursor,
            lease: None,
        });
    }
}

/// Allocates from copies of the pools, leaving the real state untouched.
struct DryRun<'i> {
    ipam: &'i Ipam,
    clock: QuarantineClock,
    /// By network and subnet.
    pools: BTreeMap<(u32, usize), AddrPool>,
    /// Owners of the addresses that earlier requests of the batch have allocated, by network,
    /// subnet and offset.
    holders: BTreeMap<(u32, usize, u128), Owner>,
}

impl Allocator for DryRun<'_> {
    fn ipam(&self) -> &Ipam {
        self.ipam
    }

    fn pool(&mut self, network: u32, subnet: usize) -> Option<&mut AddrPool> {
        if !self.pools.contains_key(&(network, subnet)) {
            let pool = self
                .ipam
                .network(network)?
                .pool_at(subnet, &self.clock)?
                .into_owned();
            self.pools.insert((network, subnet), pool);
        }
        self.pools.get_mut(&(network, subnet))
    }

    fn holder(&self, network: u32, position: Position) -> Option<Owner> {
        match self
            .holders
            .get(&(network, position.subnet, position.offset))
        {
            Some(in_batch) => Some(in_batch.clone()),
            None => self.ipam.holder_at(network, position),
        }
    }

    fn allocated(&mut self, _network: u32, _position: Position, _cursor: u128) {}
}

/// Allocates one address for each of the network's IP versions. On error, the caller must roll
/// back.
fn allocate(
    allocator: &mut impl Allocator,
    id: u32,
    request: &AddressRequest,
) -> Result<[Option<Position>; 2], IpamError> {
    if request.owner.is_fixed() {
        return Err(IpamError::FixedOwner {
            network: request.network.clone(),
            owner: request.owner.clone(),
        });
    }

    // Claim the explicitly requested addresses first, then choose one for each IP version that is
    // still missing.
    let mut requested = BTreeMap::new();
    for &addr in &request.addrs {
        let ip_version = addr_bits::ip_version(addr);
        if requested.contains_key(&ip_version) {
            return Err(IpamError::TwoAddresses { ip_version });
        }
        requested.insert(ip_version, allocate_addr(allocator, id, request, addr)?);
    }

    let mut positions = [None, None];
    let ip_versions = allocator
        .ipam()
        .network(id)
        .map(|network| network.ip_versions())
        .unwrap_or_default();
    for (position, ip_version) in positions.iter_mut().zip(ip_versions) {
        let Some(ip_version) = ip_version else {
            continue;
        };
        *position = match requested.get(&ip_version) {
            Some(requested) => Some(*requested),
            None => allocate_next(allocator, id, ip_version, &request.avoid),
        };
        if position.is_none() {
            return Err(exhausted(allocator, id, request, ip_version));
        }
    }

    Ok(positions)
}

/// Allocates exactly this address.
fn allocate_addr(
    allocator: &mut impl Allocator,
    id: u32,
    request: &AddressRequest,
    addr: IpAddr,
) -> Result<Position, IpamError> {
    let network = request.network.clone();
    let position = allocator.ipam().network(id).and_then(|network| {
        network
            .subnet_states
            .iter()
            .enumerate()
            .find_map(|(subnet, state)| {
                Some(Position {
                    subnet,
                    offset: state.offset(addr)?,
                })
            })
    });
    let Some(position) = position else {
        let subnets = allocator
            .ipam()
            .subnets(&network)
            .iter()
            .map(|subnet| subnet.net)
            .collect();
        return Err(IpamError::OutsideNetwork {
            network,
            addr,
            subnets,
        });
    };

    if let Some(pool) = allocator.pool(id, position.subnet) {
        let cursor = pool.cursor();
        if pool.claim_offset(position.offset) {
            allocator.allocated(id, position, cursor);
            return Ok(position);
        }
    }

    Err(unavailable(allocator, id, network, addr, position))
}

/// Builds the error that explains why an address is unavailable.
fn unavailable(
    allocator: &mut impl Allocator,
    id: u32,
    network: NetworkKey,
    addr: IpAddr,
    position: Position,
) -> IpamError {
    let holder = allocator.holder(id, position);
    let quarantine = allocator
        .pool(id, position.subnet)
        .and_then(|pool| pool.quarantine(position.offset));
    let next_free = next_free(allocator, id, addr_bits::ip_version(addr));

    match (holder, quarantine) {
        (Some(holder), _) => IpamError::InUse {
            network,
            addr,
            holder,
            next_free,
        },
        (None, Some(quarantine)) => IpamError::Quarantined {
            network,
            addr,
            free_at_ms: quarantine.free_at_ms,
            next_free,
        },
        (None, None) => {
            let subnet = allocator
                .pool(id, position.subnet)
                .map(|pool| pool.net())
                .unwrap_or_default();
            IpamError::Unassignable { addr, subnet }
        }
    }
}

/// Allocates the next free address of the first subnet that has one.
fn allocate_next(
    allocator: &mut impl Allocator,
    id: u32,
    ip_version: IpVersion,
    avoid: &[RangeInclusive<IpAddr>],
) -> Option<Position> {
    let subnets = allocator
        .ipam()
        .network(id)
        .map_or(0, |network| network.subnets.len());
    for subnet in 0..subnets {
        let Some(pool) = pool_of_version(allocator, id, subnet, ip_version) else {
            continue;
        };

        let cursor = pool.cursor();
        if let Some(offset) = pool.allocate_offset(avoid) {
            let position = Position { subnet, offset };
            allocator.allocated(id, position, cursor);
            return Some(position);
        }
    }
    None
}

/// The address that [`allocate_next`] would allocate.
fn next_free(allocator: &mut impl Allocator, id: u32, ip_version: IpVersion) -> Option<IpAddr> {
    let subnets = allocator
        .ipam()
        .network(id)
        .map_or(0, |network| network.subnets.len());
    (0..subnets).find_map(|subnet| {
        let pool = pool_of_version(allocator, id, subnet, ip_version)?;
        pool.next_free(&[]).map(|offset| pool.addr(offset))
    })
}

fn pool_of_version(
    allocator: &mut impl Allocator,
    id: u32,
    subnet: usize,
    ip_version: IpVersion,
) -> Option<&mut AddrPool> {
    allocator
        .pool(id, subnet)
        .filter(|pool| IpVersion::of(pool.net()) == ip_version)
}

fn exhausted(
    allocator: &mut impl Allocator,
    id: u32,
    request: &AddressRequest,
    ip_version: IpVersion,
) -> IpamError {
    let subnets = allocator
        .ipam()
        .network(id)
        .map_or(&[][..], |network| &network.subnet_states);
    let fixed_counts: Vec<u32> = subnets.iter().map(|subnet| subnet.fixed_count()).collect();

    let mut in_use = 0;
    let mut quarantined = 0;
    let mut reserved = 0;
    let mut outside_range = 0;
    let mut free_at_ms = None;
    for (subnet, fixed_count) in fixed_counts.into_iter().enumerate() {
        let Some(pool) = pool_of_version(allocator, id, subnet, ip_version) else {
            continue;
        };

        // The pool counts gateways and auxiliary addresses as in use; the user sees them as
        // reserved.
        let usage = pool.usage(&QuarantineClock::default());
        in_use += usage.in_use - u128::from(fixed_count);
        quarantined += usage.quarantined;
        reserved += usage.reserved + u128::from(fixed_count);
        outside_range += usage.free - usage.available;
        free_at_ms = free_at_ms.into_iter().chain(pool.next_free_at_ms()).min();
    }

    IpamError::AddressesExhausted {
        network: request.network.clone(),
        ip_version,
        in_use,
        quarantined,
        reserved,
        outside_range,
        free_at_ms,
    }
}
