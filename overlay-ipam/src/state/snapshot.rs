//! Compact snapshots, which omit everything that can be derived and store leases in address order.

use ipnet::IpNet;

use crate::{
    AddrPool, AddressKind, Config, Ipam, NetworkKey, Owner, OwnerKey, PoolSpec, Quarantine,
    QuarantineTimes, RestoreError, Subnet,
    key::KeyRepr,
    state::{
        codec::{Reader, Writer},
        ipam::NO_NETWORK,
        leases::NewLease,
        network::Network,
        subnet_state::SubnetState,
    },
};

impl Ipam {
    /// Serialises the whole state, using about 20 bytes per lease. Equal states produce identical
    /// bytes.
    ///
    /// ```
    /// use overlay_ipam::Ipam;
    ///
    /// let ipam = Ipam::default();
    /// assert_eq!(Ipam::restore(&ipam.snapshot())?, ipam);
    /// # Ok::<(), overlay_ipam::RestoreError>(())
    /// ```
    pub fn snapshot(&self) -> Vec<u8> {
        let mut writer = Writer::default();
        writer.bytes.reserve(self.leases.len() * 24 + 256);
        writer.bytes.extend(VERSION);

        write_config(&mut writer, &self.config);
        writer.number(self.clock.now_ms);
        writer.count(self.lags_ms.len());
        for lag_ms in &self.lags_ms {
            writer.number(*lag_ms);
        }
        writer.number(self.clock.acked_seq);
        writer.number(self.generation);
        writer.number(self.release_seq);

        writer.count(self.acks.len());
        for (node, acked) in self.acks.iter() {
            writer.text(&node.to_string());
            writer.number(acked);
        }

        writer.count(self.exclusions.len());
        for (node, prefixes) in &self.exclusions {
            writer.text(&node.to_string());
            writer.count(prefixes.len());
            for prefix in prefixes {
                writer.net(*prefix);
            }
        }

        writer.count(self.quarantined_subnets.len());
        for (net, quarantine) in self.quarantined_subnets.iter() {
            writer.net(net);
            writer.number(quarantine.free_at_ms);
            writer.number(quarantine.release_seq);
        }

        // Order by key rather than id, because ids are reassigned on restore.
        writer.count(self.network_ids.len());
        for network in self.network_ids.values().filter_map(|id| self.network(*id)) {
            writer.text(network.key.as_str());
            writer.count(network.subnets.len());
            for (subnet, state) in network.subnets.iter().zip(&network.subnet_states) {
                self.write_subnet(&mut writer, subnet, state);
            }
        }

        writer.bytes
    }

    /// Restores the state from a snapshot.
    ///
    /// # Errors
    ///
    /// Fails if the snapshot is malformed or describes an inconsistent state.
    pub fn restore(bytes: &[u8]) -> Result<Self, RestoreError> {
        let mut reader = Reader::new(bytes);
        if reader.array() != Ok(*VERSION) {
            return Err(RestoreError::Version);
        }

        let mut ipam = Self::with_valid_config(read_config(&mut reader)?);
        ipam.clock.now_ms = reader.number()?;
        for _ in 0..reader.count()? {
            ipam.lags_ms.push(reader.number()?);
        }
        ipam.clock.acked_seq = reader.number()?;
        ipam.generation = reader.number()?;
        ipam.release_seq = reader.number()?;

        for _ in 0..reader.count()? {
            let node = OwnerKey::new(reader.text()?);
            ipam.acks.insert(node, reader.number()?);
        }
        ipam.read_exclusions(&mut reader)?;
        ipam.read_quarantined_subnets(&mut reader)?;
        for _ in 0..reader.count()? {
            ipam.read_network(&mut reader)?;
        }

        // The indices are built once at the end, rather than updated for every lease.
        ipam.build_lease_indices()?;
        if !ipam.has_valid_acks() || !ipam.quarantined_subnets.is_sorted() {
            return Err(RestoreError::Order);
        }
        match reader.remaining() {
            0 => Ok(ipam),
            len => Err(RestoreError::TrailingBytes { len }),
        }
    }

    fn read_exclusions(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        for _ in 0..reader.count()? {
            let node = OwnerKey::new(reader.text()?);
            let mut prefixes = Vec::new();
            for _ in 0..reader.count()? {
                prefixes.push(reader.net()?);
            }
            self.count_exclusions(&node, &prefixes);
        }

        self.subnet_pool
            .set_exclusions(self.exclusion_counts.keys().copied());
        Ok(())
    }

    fn read_quarantined_subnets(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        for _ in 0..reader.count()? {
            let net = reader.net()?;
            let quarantine = Quarantine {
                free_at_ms: reader.number()?,
                release_seq: reader.number()?,
            };

            if net.prefix_len() == 0 || !self.subnet_pool.claim_for(net, NO_NETWORK) {
                return Err(RestoreError::Subnet { net });
            }
            self.quarantined_subnets.push(net.trunc(), quarantine);
        }
        Ok(())
    }

    fn write_subnet(&self, writer: &mut Writer, subnet: &Subnet, state: &SubnetState) {
        writer.net(subnet.net);
        writer.wide(state.offset(subnet.gateway).unwrap_or(0));
        writer.option(subnet.normalised_from);
        writer.option(subnet.range);
        writer.wide(state.pool.cursor());
        write_quarantines(writer, &state.pool);

        // Delta-encode offsets and generations, so that most take a single byte.
        writer.count(state.leases().count());
        let mut next_offset = 0;
        let mut generation = 0;
        for entry in state.leases().filter_map(|lease| self.leases.get(lease)) {
            write_owner(writer, &self.leases.owner(entry));
            writer.wide(entry.offset() - next_offset);
            writer.difference(entry.generation, generation);

            next_offset = entry.offset() + 1;
            generation = entry.generation;
        }
    }

    fn read_network(&mut self, reader: &mut Reader<'_>) -> Result<(), RestoreError> {
        let key = NetworkKey::new(reader.text()?);
        if self.network_ids.contains_key(&key) {
            return Err(RestoreError::Order);
        }
        let id = self.insert_network(Network::new(key));

        let count = u16::try_from(reader.count()?).map_err(|_| RestoreError::Number)?;
        if count == 0 {
            return Err(RestoreError::Number);
        }
        for index in 0..count {
            self.read_subnet(reader, id, index)?;
        }
        Ok(())
    }

    fn read_subnet(
        &mut self,
        reader: &mut Reader<'_>,
        id: u32,
        index: u16,
    ) -> Result<(), RestoreError> {
        let net = reader.net()?;
        let gateway = reader.addr_in(net)?;
        let normalised_from = reader.option()?;
        let range = reader.option()?;
        let cursor = reader.wide()?;

        let is_valid_net = net == net.trunc() && net.prefix_len() > 0;
        let is_valid_range = range.is_none_or(|range| range == range.trunc());
        if !is_valid_net || !is_valid_range || !self.subnet_pool.claim_for(net, id) {
            return Err(RestoreError::Subnet { net });
        }

        let mut pool = AddrPool::new(net, range).map_err(|_| RestoreError::Subnet { net })?;

        // `set_cursor` clamps its argument, so a mismatch means that the cursor was out of range.
        pool.set_cursor(cursor);
        if pool.cursor() != cursor {
            return Err(RestoreError::Number);
        }
        read_quarantines(reader, &mut pool)?;

        let network = self.network_mut(id).ok_or(RestoreError::Subnet { net })?;
        network.subnets.push(Subnet {
            net,
            gateway,
            normalised_from,
            range,
        });
        network.subnet_states.push(SubnetState::new(pool));
        self.read_leases(reader, id, index, net)?;

        // The gateway is stored twice, as an address and as a lease, and the two must agree.
        let gateway_lease = self.network(id).and_then(|network| {
            let state = network.subnet_states.last()?;
            self.leases.get(state.lease_at(state.offset(gateway)?)?)
        });
        match gateway_lease.map(|entry| self.leases.owner(entry)) {
            Some(Owner::Gateway) => Ok(()),
            _ => Err(RestoreError::Lease { net }),
        }
    }

    fn read_leases(
        &mut self,
        reader: &mut Reader<'_>,
        network: u32,
        subnet: u16,
        net: IpNet,
    ) -> Result<(), RestoreError> {
        let mut next_offset = 0_u128;
        let mut generation = 0;
        for _ in 0..reader.count()? {
            let owner = read_owner(reader)?;
            let offset = next_offset
                .checked_add(reader.wide()?)
                .ok_or(RestoreError::Number)?;
            generation = reader.difference(generation)?;

            let lease = NewLease {
                network,
                subnet,
                offset,
                generation,
            };
            if !self.append_lease(&owner, lease) {
                return Err(RestoreError::Lease { net });
            }
            next_offset = offset.checked_add(1).ok_or(RestoreError::Number)?;
        }
        Ok(())
    }

    /// Adds a lease without updating the indices. Returns whether the lease is valid.
    fn append_lease(&mut self, owner: &Owner, lease: NewLease) -> bool {
        if lease.generation > self.generation {
            return false;
        }

        let id = self.leases.append(owner, lease);
        let Some(state) = self.subnet_state_mut(lease.network, lease.subnet) else {
            return false;
        };
        let is_free = state.pool.claim_offset(lease.offset);
        if is_free {
            state.insert_lease(lease.offset, id, owner.is_fixed());
        }
        is_free
    }

    fn build_lease_indices(&mut self) -> Result<(), RestoreError> {
        // Move the leases out temporarily, because the closure borrows the rest of `self`.
        let mut leases = std::mem::take(&mut self.leases);
        let result = leases.build_indices(|a, b| {
            a.generation != b.generation
                || (self.ip_version(a) == self.ip_version(b) && !a.is_fixed())
        });
        self.leases = leases;

        result.map_err(|entry| RestoreError::Lease {
            net: self.net_of(&entry).unwrap_or_default(),
        })
    }
}

fn write_config(writer: &mut Writer, config: &Config) {
    writer.count(config.pools.len());
    for pool in &config.pools {
        writer.net(pool.base);
        writer.byte(pool.subnet_len);
    }

    writer.number(config.quarantine.address_ms);
    writer.number(config.quarantine.vip_ms);
    writer.number(config.quarantine.subnet_ms);
}

fn read_config(reader: &mut Reader<'_>) -> Result<Config, RestoreError> {
    let mut pools = Vec::new();
    for _ in 0..reader.count()? {
        pools.push(PoolSpec {
            base: reader.net()?,
            subnet_len: reader.byte()?,
        });
    }

    let quarantine = QuarantineTimes {
        address_ms: reader.number()?,
        vip_ms: reader.number()?,
        subnet_ms: reader.number()?,
    };
    Ok(Config { pools, quarantine })
}

fn write_quarantines(writer: &mut Writer, pool: &AddrPool) {
    writer.count(pool.quarantines().count());

    let mut previous = NO_QUARANTINE;
    for (kind, offset, quarantine) in pool.quarantines() {
        writer.byte(match kind {
            AddressKind::Endpoint => ENDPOINT,
            AddressKind::Virtual => VIRTUAL,
        });
        writer.wide(offset);
        writer.difference(quarantine.free_at_ms, previous.free_at_ms);
        writer.difference(quarantine.release_seq, previous.release_seq);
        previous = quarantine;
    }
}

fn read_quarantines(reader: &mut Reader<'_>, pool: &mut AddrPool) -> Result<(), RestoreError> {
    let net = pool.net();
    let mut previous = NO_QUARANTINE;
    for _ in 0..reader.count()? {
        let kind = match reader.byte()? {
            ENDPOINT => AddressKind::Endpoint,
            VIRTUAL => AddressKind::Virtual,
            _ => return Err(RestoreError::Number),
        };
        let offset = reader.wide()?;
        let quarantine = Quarantine {
            free_at_ms: reader.difference(previous.free_at_ms)?,
            release_seq: reader.difference(previous.release_seq)?,
        };
        previous = quarantine;

        if !pool.restore_quarantine(offset, kind, quarantine) {
            return Err(RestoreError::Lease { net });
        }
    }

    if pool.has_sorted_quarantines() {
        Ok(())
    } else {
        Err(RestoreError::Order)
    }
}

fn write_owner(writer: &mut Writer, owner: &Owner) {
    match owner.key().map(|key| &key.0) {
        None => writer.byte(owner.kind()),
        Some(KeyRepr::Text(text)) => {
            writer.byte(owner.kind() | TEXT_KEY);
            writer.text(text);
        }
        Some(KeyRepr::Id([high, low])) => {
            writer.byte(owner.kind());
            writer.bytes.extend(high.to_be_bytes());
            writer.bytes.extend(low.to_be_bytes());
        }
    }
}

fn read_owner(reader: &mut Reader<'_>) -> Result<Owner, RestoreError> {
    let tag = reader.byte()?;
    let kind = tag & !TEXT_KEY;

    // Only the gateway has no key.
    let key = if kind == 0 {
        None
    } else if tag & TEXT_KEY != 0 {
        Some(OwnerKey::new(reader.text()?))
    } else {
        let halves = [
            u64::from_be_bytes(reader.array()?),
            u64::from_be_bytes(reader.array()?),
        ];
        Some(OwnerKey(KeyRepr::Id(halves)))
    };
    Owner::from_kind(kind, key).ok_or(RestoreError::Number)
}

const VERSION: &[u8; 6] = b"ipam/3";
/// A flag in the owner's kind byte indicating that the key is a string.
const TEXT_KEY: u8 = 0x08;
const ENDPOINT: u8 = 0;
const VIRTUAL: u8 = 1;
/// The baseline for the first quarantine's deltas.
const NO_QUARANTINE: Quarantine = Quarantine {
    free_at_ms: 0,
    release_seq: 0,
};
