//! Allocation of subnets from pools.

use ipnet::IpNet;

use crate::{
    IpVersion, IpamError, PoolSpec, SpecialPurpose, addr_bits,
    pool::prefix_map::PrefixMap,
    set::{number_set::NumberSet, ranges::Ranges},
};

/// Tracks which subnets are in use and finds free ones in a set of pools.
///
/// Subnets outside the pools can be claimed too. Finding a subnet of a pool's default length is a
/// fast bitmap search, while other lengths require scanning the subnets in use.
///
/// ```
/// use overlay_ipam::{PoolSpec, SubnetPool};
///
/// let mut pool = SubnetPool::new(&[PoolSpec { base: "10.0.0.0/8".parse()?, subnet_len: 24 }])?;
/// assert!(pool.claim("10.0.0.128/25".parse()?)); // 10.0.0.0/24 is not free any more
/// assert_eq!(pool.find_free(None, None, &[]), Some("10.0.1.0/24".parse()?));
/// pool.set_exclusions(["10.0.1.0/24".parse()?]); // a route of a host
/// assert_eq!(pool.find_free(None, None, &[]), Some("10.0.2.0/24".parse()?));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct SubnetPool {
    pools: Vec<Pool>,
    /// The subnets in use, each with its network's id.
    used: PrefixMap,
    /// Address ranges of IPv4 and of IPv6 that new subnets must not overlap.
    exclusions: [Ranges; 2],
}

impl SubnetPool {
    /// Creates an allocator with no subnets in use. Pools are searched in address order, IPv4
    /// first.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`set_pools`](Self::set_pools).
    pub fn new(pools: &[PoolSpec]) -> Result<Self, IpamError> {
        check_pools(pools)?;
        Ok(Self::with_valid_pools(pools))
    }

    pub(crate) fn with_valid_pools(pools: &[PoolSpec]) -> Self {
        let mut pool = Self {
            pools: Vec::new(),
            used: PrefixMap::default(),
            exclusions: Default::default(),
        };
        pool.set_valid_pools(pools);
        pool
    }

    /// Replaces the pools without affecting the subnets in use.
    ///
    /// # Errors
    ///
    /// A pool is a /0, its subnet length exceeds the length of an address, or it lies within a pool
    /// with another subnet length. The previous pools stay in effect.
    pub fn set_pools(&mut self, pools: &[PoolSpec]) -> Result<(), IpamError> {
        check_pools(pools)?;
        self.set_valid_pools(pools);
        Ok(())
    }

    /// Skips the pools that [`check_pools`] would refuse, which an old snapshot may still contain.
    pub(crate) fn set_valid_pools(&mut self, pools: &[PoolSpec]) {
        let mut sorted: Vec<_> = pools
            .iter()
            .filter(|pool| pool.base.prefix_len() > 0)
            .map(Pool::new)
            .collect();
        sorted.sort_by_key(|pool| pool.base);

        // Sorting places a nested pool after its parent, so checking the last pool we kept is
        // enough.
        self.pools.clear();
        for pool in sorted {
            let is_nested = self
                .pools
                .last()
                .is_some_and(|previous| previous.base.contains(&pool.base));
            if !is_nested {
                self.pools.push(pool);
            }
        }

        // The new pools start out empty, so mark the subnets that are already in use.
        for net in self.used.prefixes() {
            for pool in &mut self.pools {
                pool.block(net);
            }
        }
    }

    /// Sets the prefixes that [`find_free`](Self::find_free) must avoid. They can still be claimed
    /// explicitly.
    pub fn set_exclusions(&mut self, nets: impl IntoIterator<Item = IpNet>) {
        self.exclusions = ranges_by_version(nets);
    }

    /// Marks a subnet as used, ignoring its host bits. Returns `false` if it overlaps one already
    /// in use.
    pub fn claim(&mut self, net: IpNet) -> bool {
        self.claim_for(net, 0)
    }

    /// Frees exactly this subnet; returns whether it was in use.
    pub fn release(&mut self, net: IpNet) -> bool {
        let net = net.trunc();
        if self.used.remove(net).is_none() {
            return false;
        }

        for pool in &mut self.pools {
            pool.unblock(net);

            // Several small subnets can share one slot of the pool, so block it again if any
            // remain.
            if let Some(parent) = pool.parent(net)
                && let Some((sibling, _)) = self.used.overlapping(parent).next()
            {
                pool.block(sibling);
            }
        }
        true
    }

    /// Whether exactly this subnet is in use.
    pub fn contains(&self, net: IpNet) -> bool {
        self.used.get(net).is_some()
    }

    /// The number of subnets in use.
    pub fn count(&self) -> usize {
        self.used.len()
    }

    /// The subnets in use that overlap `net`, by address. Finding the first one is a single search.
    pub fn overlapping(&self, net: IpNet) -> impl Iterator<Item = IpNet> {
        self.used.overlapping(net).map(|(net, _)| net)
    }

    /// Finds the lowest free subnet that overlaps neither `avoid` nor an exclusion, without
    /// [claiming](Self::claim) it. By default, IPv4 is preferred and the pool's prefix length is
    /// used.
    pub fn find_free(
        &self,
        ip_version: Option<IpVersion>,
        len: Option<u8>,
        avoid: &[IpNet],
    ) -> Option<IpNet> {
        // Merging adjacent prefixes lets the search skip a whole run of them in one step.
        let avoid = &ranges_by_version(avoid.iter().copied());

        // The bitmap only has entries for subnets of the pool's default length.
        self.pools
            .iter()
            .filter(|pool| ip_version.is_none_or(|wanted| IpVersion::of(pool.base) == wanted))
            .find_map(|pool| match len {
                Some(len) if len != pool.subnet_len => {
                    self.find_free_of_length(pool.base, len, avoid)
                }
                _ => self.find_free_in_bitmap(pool, avoid),
            })
    }

    /// The pool that contains the prefix.
    pub(crate) fn pool_of(&self, net: IpNet) -> Option<IpNet> {
        self.pools
            .iter()
            .map(|pool| pool.base)
            .find(|base| base.contains(&net))
    }

    pub(crate) fn claim_for(&mut self, net: IpNet, network: u32) -> bool {
        let net = net.trunc();
        if self.used.overlapping(net).next().is_some() {
            return false;
        }

        self.used.insert(net, network);
        for pool in &mut self.pools {
            pool.block(net);
        }
        true
    }

    /// Assigns a subnet in use to another network.
    pub(crate) fn reassign(&mut self, net: IpNet, network: u32) {
        if self.used.remove(net).is_some() {
            self.used.insert(net, network);
        }
    }

    /// The subnets in use that overlap `net`, each with its network's id.
    pub(crate) fn overlapping_networks(&self, net: IpNet) -> impl Iterator<Item = (IpNet, u32)> {
        self.used.overlapping(net)
    }

    /// Whether the blocked subnets of all pools are exactly those that overlap a subnet in use.
    pub(crate) fn is_consistent(&self) -> bool {
        let mut rebuilt: Vec<Pool> = self.pools.iter().map(Pool::without_blocked).collect();
        for pool in &mut rebuilt {
            for net in self.used.prefixes() {
                pool.block(net);
            }
        }
        rebuilt == self.pools
    }

    fn find_free_in_bitmap(&self, pool: &Pool, avoid: &[Ranges; 2]) -> Option<IpNet> {
        let mut index = pool.blocked.next_absent(0)?;
        loop {
            let candidate = pool.subnet(index);
            let Some(end) = self.end_of_exclusion(candidate, avoid) else {
                return Some(candidate);
            };

            // Skip past the whole exclusion, which may cover many subnets.
            let end = end.max(addr_bits::last(candidate)) - addr_bits::first(pool.base);
            let next = (end >> pool.subnet_bits()).checked_add(1)?;
            index = pool.blocked.next_absent(next)?;
        }
    }

    fn find_free_of_length(&self, base: IpNet, len: u8, avoid: &[Ranges; 2]) -> Option<IpNet> {
        if len < base.prefix_len() || len > base.max_prefix_len() {
            return None;
        }

        let mut start = addr_bits::first(base);
        while start <= addr_bits::last(base) {
            let candidate = addr_bits::to_net(IpVersion::of(base), start, len);
            let used = self.overlapping(candidate).next().map(addr_bits::last);
            let Some(end) = used.or_else(|| self.end_of_exclusion(candidate, avoid)) else {
                return Some(candidate);
            };

            // Overlapping prefixes are nested, so the address after the larger one is aligned for
            // the next candidate.
            start = end.max(addr_bits::last(candidate)).checked_add(1)?;
        }
        None
    }

    /// The last address of an exclusion that overlaps the candidate.
    fn end_of_exclusion(&self, candidate: IpNet, avoid: &[Ranges; 2]) -> Option<u128> {
        [&self.exclusions, avoid].into_iter().find_map(|[v4, v6]| {
            let ranges = if matches!(candidate, IpNet::V4(_)) {
                v4
            } else {
                v6
            };
            ranges.end_of_overlap(addr_bits::first(candidate), addr_bits::last(candidate))
        })
    }
}

/// The address ranges of the IPv4 prefixes, and those of the IPv6 prefixes.
fn ranges_by_version(nets: impl IntoIterator<Item = IpNet>) -> [Ranges; 2] {
    let mut v4 = Ranges::default();
    let mut v6 = Ranges::default();
    for net in nets {
        let ranges = if matches!(net, IpNet::V4(_)) {
            &mut v4
        } else {
            &mut v6
        };
        ranges.insert(addr_bits::first(net), addr_bits::last(net));
    }
    [v4, v6]
}

impl PartialEq for SubnetPool {
    fn eq(&self, other: &Self) -> bool {
        self.pools == other.pools
            && self.exclusions == other.exclusions
            && self.used.prefixes().eq(other.used.prefixes())
    }
}

impl Eq for SubnetPool {}

/// A pool as a sequence of subnets of equal length.
#[derive(Clone, Debug, Eq, PartialEq)]
struct Pool {
    base: IpNet,
    subnet_len: u8,
    /// Indices of the subnets that are not completely free.
    blocked: NumberSet,
}

impl Pool {
    fn new(spec: &PoolSpec) -> Self {
        let base = spec.base.trunc();
        let subnet_len = spec
            .subnet_len
            .clamp(base.prefix_len(), base.max_prefix_len());

        let subnet_bits = base.max_prefix_len() - subnet_len;
        let last_index = addr_bits::last_offset(base) >> subnet_bits;
        Self {
            base,
            subnet_len,
            blocked: NumberSet::new(last_index),
        }
    }

    fn without_blocked(&self) -> Self {
        Self {
            blocked: NumberSet::new(self.blocked.last()),
            ..*self
        }
    }

    fn block(&mut self, net: IpNet) {
        match self.indices(net) {
            Some((first, last)) if first == last => {
                self.blocked.insert(first);
            }
            Some((first, last)) => self.blocked.insert_range(first, last),
            None => {}
        }
    }

    fn unblock(&mut self, net: IpNet) {
        if let Some((first, last)) = self.indices(net) {
            self.blocked.remove_range(first, last);
        }
    }

    /// The pool-sized subnet that strictly contains `net`, if any.
    fn parent(&self, net: IpNet) -> Option<IpNet> {
        if net.prefix_len() <= self.subnet_len {
            return None;
        }

        let (first, _) = self.indices(net)?;
        Some(self.subnet(first))
    }

    /// Indices of the first and the last subnet that overlap `net`.
    fn indices(&self, net: IpNet) -> Option<(u128, u128)> {
        if !addr_bits::overlap(self.base, net) {
            return None;
        }

        let start = addr_bits::first(self.base);
        let end = addr_bits::last(self.base);
        let first = addr_bits::first(net).max(start) - start;
        let last = addr_bits::last(net).min(end) - start;
        Some((first >> self.subnet_bits(), last >> self.subnet_bits()))
    }

    fn subnet(&self, index: u128) -> IpNet {
        let offset = index.checked_shl(self.subnet_bits()).unwrap_or(0);
        let start = addr_bits::first(self.base).saturating_add(offset);
        addr_bits::to_net(IpVersion::of(self.base), start, self.subnet_len)
    }

    /// The number of host bits per subnet. This is below 128, because /0 pools are ignored.
    fn subnet_bits(&self) -> u32 {
        u32::from(self.base.max_prefix_len() - self.subnet_len)
    }
}

/// Checks that each pool can be used as specified.
pub(crate) fn check_pools(pools: &[PoolSpec]) -> Result<(), IpamError> {
    for &PoolSpec { base, subnet_len } in pools {
        if base.prefix_len() == 0
            && let Some(purpose) = SpecialPurpose::of(base)
        {
            return Err(IpamError::SpecialPurpose {
                prefix: base,
                purpose,
            });
        }
        if subnet_len > base.max_prefix_len() {
            return Err(IpamError::SubnetLength { base, subnet_len });
        }

        // Only the outer pool is searched, which makes no difference if the lengths are equal.
        let outer = pools
            .iter()
            .find(|outer| outer.base.contains(&base) && outer.subnet_len != subnet_len);
        if let Some(outer) = outer {
            return Err(IpamError::PoolOverlap {
                base,
                pool: outer.base,
            });
        }
    }
    Ok(())
}
