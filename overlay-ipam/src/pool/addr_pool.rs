//! The addresses of one prefix.

use std::{net::IpAddr, ops::RangeInclusive};

use ipnet::IpNet;

use crate::{
    IpVersion, IpamError, Quarantine, QuarantineClock, Usage, addr_bits,
    quarantine::QuarantineQueue, set::number_set::NumberSet,
};

/// Allocates addresses from one prefix. Each search resumes after the previous allocation (next
/// fit), which delays the reuse of released addresses.
///
/// ```text
///   used = unassignable ∪ in use ∪ quarantined      free = everything else
///          .0 .255                 └── two queues, one for each length of quarantine
/// ```
///
/// Allocating or releasing touches only a few bitmap words, however full the pool is. The pool does
/// not track owners.
///
/// ```
/// use overlay_ipam::{AddrPool, AddressKind, Quarantine, QuarantineClock};
///
/// let mut pool = AddrPool::new("10.0.0.0/30".parse()?, None)?;
/// let first = pool.allocate().unwrap();
/// let second = pool.allocate().unwrap();
/// assert_eq!([first.to_string(), second.to_string()], ["10.0.0.1", "10.0.0.2"]);
/// let quarantine = Quarantine { free_at_ms: 30_000, release_seq: 1 };
/// assert!(pool.release(first, AddressKind::Endpoint, Some(quarantine)));
/// assert_eq!(pool.allocate(), None);
/// pool.end_quarantines(&QuarantineClock { now_ms: 30_000, acked_seq: 0 });
/// assert_eq!(pool.allocate(), Some(first));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AddrPool {
    net: IpNet,
    /// Addresses are represented throughout as offsets from the start of the prefix.
    used: NumberSet,
    quarantined: NumberSet,
    /// One queue per [`AddressKind`], so that each stays ordered by expiry.
    queues: [QuarantineQueue<u128>; 2],
    /// Bounds of dynamic allocation.
    low: u128,
    high: u128,
    /// Start of the next dynamic search.
    cursor: u128,
    /// How many addresses the prefix itself reserves: 0, 1 (the first) or 2 (the first and the last).
    unassignable: u8,
}

/// The kind of a released address, which determines the length of its quarantine.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum AddressKind {
    /// Addresses of tasks, nodes and static owners.
    Endpoint,
    /// Service VIPs.
    Virtual,
}

impl AddrPool {
    /// Creates a pool with every assignable address free. [`allocate`](Self::allocate) only picks
    /// from `range`.
    ///
    /// # Errors
    ///
    /// [`IpamError::RangeOutside`] if `range` does not lie within `net`.
    pub fn new(net: IpNet, range: Option<IpNet>) -> Result<Self, IpamError> {
        let net = net.trunc();
        let last = addr_bits::last_offset(net);

        // A sparse set needs memory only for used addresses, which matters for large IPv6 prefixes.
        let new_set = if matches!(net, IpNet::V6(_)) && last > 0xffff {
            NumberSet::sparse
        } else {
            NumberSet::new
        };
        let mut pool = Self {
            net,
            used: new_set(last),
            quarantined: new_set(last),
            queues: Default::default(),
            low: 0,
            high: last,
            cursor: 0,
            unassignable: 0,
        };

        if let Some(range) = range {
            if !net.contains(&range) {
                return Err(IpamError::RangeOutside { range, subnet: net });
            }

            let start = addr_bits::first(pool.net);
            pool.low = addr_bits::first(range) - start;
            pool.high = addr_bits::last(range) - start;
            pool.cursor = pool.low;
        }

        for offset in unassignable_offsets(pool.net) {
            pool.unassignable += u8::from(pool.used.insert(offset));
        }
        Ok(pool)
    }

    /// The prefix.
    pub fn net(&self) -> IpNet {
        self.net
    }

    /// Allocates the next free address of the range.
    #[inline]
    pub fn allocate(&mut self) -> Option<IpAddr> {
        self.allocate_offset(&[]).map(|offset| self.addr(offset))
    }

    /// Allocates a specific address and returns whether it was free.
    pub fn claim(&mut self, addr: IpAddr) -> bool {
        self.offset(addr)
            .is_some_and(|offset| self.used.insert(offset))
    }

    /// Releases an address, optionally into quarantine, and returns whether it was in use.
    /// Quarantines of the same kind must be added in order of expiry.
    #[inline]
    pub fn release(
        &mut self,
        addr: IpAddr,
        kind: AddressKind,
        quarantine: Option<Quarantine>,
    ) -> bool {
        let Some(offset) = self.offset(addr) else {
            return false;
        };
        if !self.is_in_use(offset) {
            return false;
        }

        self.release_offset(offset, kind, quarantine);
        true
    }

    /// Frees the addresses whose quarantine is over.
    #[inline]
    pub fn end_quarantines(&mut self, clock: &QuarantineClock) {
        for queue in &mut self.queues {
            while let Some(offset) = queue.pop(clock) {
                debug_assert!(self.used.contains(offset) && self.quarantined.contains(offset));
                self.used.remove(offset);
                self.quarantined.remove(offset);
            }
        }
    }

    /// Whether the address is in use: neither free nor quarantined nor unassignable.
    pub fn contains(&self, addr: IpAddr) -> bool {
        self.offset(addr)
            .is_some_and(|offset| self.is_in_use(offset))
    }

    /// Counts the addresses by state.
    pub fn usage(&self, clock: &QuarantineClock) -> Usage {
        // Expired quarantines are removed lazily, so count any that are still queued as free.
        let mut over = 0;
        let mut over_in_range = 0;
        for offset in self.queues.iter().flat_map(|queue| queue.over(*clock)) {
            over += 1;
            over_in_range += u128::from((self.low..=self.high).contains(&offset));
        }

        let end = self.used.last();
        let capacity = end.saturating_add(1);
        let free = capacity - self.used.count() + over;
        let available = if self.low == 0 && self.high == end {
            free
        } else {
            // The last address of `::/0` is beyond the set, and is never allocated.
            let in_range = (self.high.min(end) + 1).saturating_sub(self.low);
            in_range - self.used.count_range(self.low, self.high) + over_in_range
        };

        let quarantined = self.quarantined.count() - over;
        let reserved = u128::from(self.unassignable);
        let in_use = capacity - free - quarantined - reserved;

        Usage {
            subnet: self.net,
            capacity,
            in_use,
            quarantined,
            reserved,
            free,
            available,
        }
    }

    /// Allocates the next free address that is in none of these ranges.
    #[inline]
    pub(crate) fn allocate_offset(&mut self, avoid: &[RangeInclusive<IpAddr>]) -> Option<u128> {
        let offset = self.next_free(avoid)?;
        let was_free = self.used.insert(offset);
        debug_assert!(was_free, "offset {offset} was allocated twice");
        debug_assert!((self.low..=self.high).contains(&offset));

        self.cursor = if offset >= self.high {
            self.low
        } else {
            offset + 1
        };
        Some(offset)
    }

    /// The offset that [`allocate_offset`](Self::allocate_offset) would return.
    #[inline]
    pub(crate) fn next_free(&self, avoid: &[RangeInclusive<IpAddr>]) -> Option<u128> {
        // Search from the cursor to the end of the range first, then wrap around.
        self.first_free(self.cursor, avoid)
            .or_else(|| self.first_free(self.low, avoid))
    }

    #[inline]
    fn first_free(&self, mut from: u128, avoid: &[RangeInclusive<IpAddr>]) -> Option<u128> {
        loop {
            let offset = self
                .used
                .next_absent(from)
                .filter(|offset| *offset <= self.high)?;
            let Some(range) = avoid
                .iter()
                .find(|range| range.contains(&self.addr(offset)))
            else {
                return Some(offset);
            };

            // Skip the range in one step, because it may be huge. If it ends beyond the prefix,
            // nothing is left.
            from = self.offset(*range.end())?.checked_add(1)?;
        }
    }

    #[inline]
    pub(crate) fn claim_offset(&mut self, offset: u128) -> bool {
        self.used.insert(offset)
    }

    /// Releases an offset that is in use.
    #[inline]
    pub(crate) fn release_offset(
        &mut self,
        offset: u128,
        kind: AddressKind,
        quarantine: Option<Quarantine>,
    ) {
        debug_assert!(self.is_in_use(offset), "offset {offset} was released twice");

        let Some(quarantine) = quarantine else {
            self.used.remove(offset);
            return;
        };

        // The offset stays in `used` until its quarantine ends.
        self.quarantined.insert(offset);
        let [endpoints, vips] = &mut self.queues;
        match kind {
            AddressKind::Endpoint => endpoints.push(offset, quarantine),
            AddressKind::Virtual => vips.push(offset, quarantine),
        }
    }

    /// Restores a quarantine; returns whether the offset was free.
    pub(crate) fn restore_quarantine(
        &mut self,
        offset: u128,
        kind: AddressKind,
        quarantine: Quarantine,
    ) -> bool {
        let free = self.claim_offset(offset);
        if free {
            self.release_offset(offset, kind, Some(quarantine));
        }
        free
    }

    /// Lifts an offset's quarantine, provided that it was started by the release with this sequence number.
    pub(crate) fn end_quarantine(&mut self, offset: u128, release_seq: u64) {
        let quarantine = self.quarantine(offset);
        if quarantine.is_none_or(|quarantine| quarantine.release_seq != release_seq) {
            return;
        }

        for queue in &mut self.queues {
            queue.retain(|quarantined| *quarantined != offset);
        }
        self.used.remove(offset);
        self.quarantined.remove(offset);
    }

    pub(crate) fn cursor(&self) -> u128 {
        self.cursor
    }

    pub(crate) fn skip_half(&mut self) {
        let half = self.high.saturating_sub(self.low) / 2;
        if self.cursor <= self.low + half {
            self.cursor += half;
        } else {
            self.cursor -= half;
        }
    }

    pub(crate) fn set_cursor(&mut self, cursor: u128) {
        self.cursor = cursor.clamp(self.low, self.high);
    }

    #[inline]
    pub(crate) fn offset(&self, addr: IpAddr) -> Option<u128> {
        let offset = match (addr, self.net) {
            (IpAddr::V4(addr), IpNet::V4(net)) => {
                addr.to_bits().checked_sub(net.addr().to_bits())?.into()
            }
            (IpAddr::V6(addr), IpNet::V6(net)) => {
                addr.to_bits().checked_sub(net.addr().to_bits())?
            }
            (IpAddr::V4(_), IpNet::V6(_)) | (IpAddr::V6(_), IpNet::V4(_)) => return None,
        };
        (offset <= self.used.last()).then_some(offset)
    }

    #[inline]
    pub(crate) fn addr(&self, offset: u128) -> IpAddr {
        let first = addr_bits::from_addr(self.net.addr());
        addr_bits::to_addr(IpVersion::of(self.net), first.saturating_add(offset))
    }

    /// The quarantine of an offset, if it has one.
    pub(crate) fn quarantine(&self, offset: u128) -> Option<Quarantine> {
        // Check the set first, which spares most offsets a linear search of the queues.
        if !self.quarantined.contains(offset) {
            return None;
        }
        self.quarantines()
            .find(|(_, quarantined, _)| *quarantined == offset)
            .map(|(.., quarantine)| quarantine)
    }

    pub(crate) fn quarantines(&self) -> impl Iterator<Item = (AddressKind, u128, Quarantine)> {
        let [endpoint_queue, vip_queue] = &self.queues;
        let endpoints = endpoint_queue
            .iter()
            .map(|(offset, quarantine)| (AddressKind::Endpoint, offset, quarantine));
        let vips = vip_queue
            .iter()
            .map(|(offset, quarantine)| (AddressKind::Virtual, offset, quarantine));
        endpoints.chain(vips)
    }

    /// The oldest unexpired quarantines, up to `limit` of each kind.
    pub(crate) fn pending_quarantines(
        &self,
        clock: &QuarantineClock,
        limit: usize,
    ) -> impl Iterator<Item = (u128, Quarantine)> {
        self.queues
            .iter()
            .flat_map(move |queue| queue.pending(clock).take(limit))
    }

    /// When the next quarantine expires.
    pub(crate) fn next_free_at_ms(&self) -> Option<u64> {
        self.queues
            .iter()
            .filter_map(|queue| queue.iter().next())
            .map(|(_, quarantine)| quarantine.free_at_ms)
            .min()
    }

    /// Whether [`end_quarantines`](Self::end_quarantines) would free an address.
    pub(crate) fn has_ended_quarantine(&self, clock: &QuarantineClock) -> bool {
        self.queues
            .iter()
            .any(|queue| queue.over(*clock).next().is_some())
    }

    /// Whether this is the network, broadcast or anycast address.
    pub(crate) fn is_unassignable(&self, offset: u128) -> bool {
        (self.unassignable > 0 && offset == 0)
            || (self.unassignable > 1 && offset == self.used.last())
    }

    /// Whether the used offsets are exactly the unassignable ones, `leased` and the quarantined
    /// ones, without overlap.
    pub(crate) fn is_consistent(&self, leased: impl Iterator<Item = u128>) -> bool {
        // Rebuild the set from scratch. A failed claim means that an offset is accounted for twice.
        let mut rebuilt = Self::new(self.net, None).expect("only a range can be refused");
        for offset in leased.chain(self.quarantined_offsets()) {
            if !rebuilt.claim_offset(offset) {
                return false;
            }
        }

        let queued = self.quarantined_offsets().count();
        let set_matches_queues = u128::try_from(queued) == Ok(self.quarantined.count())
            && self
                .quarantined_offsets()
                .all(|offset| self.quarantined.contains(offset));
        rebuilt.used == self.used && set_matches_queues && self.has_sorted_quarantines()
    }

    pub(crate) fn has_sorted_quarantines(&self) -> bool {
        self.queues.iter().all(QuarantineQueue::is_sorted)
    }

    fn quarantined_offsets(&self) -> impl Iterator<Item = u128> {
        self.quarantines().map(|(_, offset, _)| offset)
    }

    #[inline]
    fn is_in_use(&self, offset: u128) -> bool {
        self.used.contains(offset)
            && !self.quarantined.contains(offset)
            && !self.is_unassignable(offset)
    }
}

/// The offsets that cannot be assigned to a host: the network and broadcast addresses in IPv4, and
/// the subnet-router anycast address in IPv6. Point-to-point and single-address prefixes reserve
/// none ([RFC 3021], [RFC 6164]).
///
/// [RFC 3021]: https://www.rfc-editor.org/rfc/rfc3021
/// [RFC 6164]: https://www.rfc-editor.org/rfc/rfc6164
fn unassignable_offsets(net: IpNet) -> impl Iterator<Item = u128> {
    let count = match net {
        _ if net.prefix_len() >= net.max_prefix_len() - 1 => 0,
        IpNet::V4(_) => 2,
        IpNet::V6(_) => 1,
    };
    [0, addr_bits::last_offset(net)].into_iter().take(count)
}
