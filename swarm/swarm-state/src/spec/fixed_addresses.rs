//! The labels that fix the addresses of a service and of its replicas.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use super::{EndpointMode, ServiceSpec, UpdateOrder};

/// The addresses that a service has asked for. Each belongs to the network whose subnet contains it.
///
/// ```text
///   virtual-ip=10.5.0.10, fd00:5::10
///   task-addresses=10.5.0.11-10.5.0.13
/// ```
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct FixedAddresses {
    /// The service's virtual IPs.
    pub virtual_ips: Vec<IpAddr>,
    /// Replica n has the n-th address of each range.
    pub task_ranges: Vec<RangeInclusive<IpAddr>>,
}

/// Why a service cannot have the addresses in its labels.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum FixedAddressError {
    #[error("label virtual-ip: {entry:?} is not an address; an example: 10.5.0.10")]
    Address { entry: String },
    #[error("label virtual-ip: a service with the endpoint mode dnsrr has no virtual IP")]
    NoVirtualIp,
    #[error(
        "label task-addresses: {entry:?} is not a range of up to {MAX_RANGE_LEN} addresses; an example: 10.5.0.11-10.5.0.13"
    )]
    Range { entry: String },
    #[error("label task-addresses: only a replicated service has numbered replicas")]
    NotReplicated,
    #[error(
        "label task-addresses: {replicas} replicas need more than {len} addresses; extend the range"
    )]
    TooManyReplicas { replicas: u64, len: usize },
    #[error(
        "label task-addresses: two tasks cannot have one address, so updates and rollbacks need the order stop-first"
    )]
    StartFirst,
}

impl FixedAddresses {
    /// `docker service create --label virtual-ip=10.5.0.10 …`
    pub const VIRTUAL_IP_LABEL: &str = "virtual-ip";
    /// `docker service create --label task-addresses=10.5.0.11-10.5.0.13 --replicas 3 …`
    pub const TASKS_LABEL: &str = "task-addresses";

    /// Parses a service's labels.
    ///
    /// # Errors
    /// A label is malformed, or does not suit the service.
    pub fn of_service(spec: &ServiceSpec) -> Result<Self, FixedAddressError> {
        let entries = |key| {
            spec.labels
                .get(key)
                .into_iter()
                .flat_map(|list: &String| list.split(','))
                .map(str::trim)
        };
        let quoted = |entry: &str| entry.chars().take(100).collect();

        let mut fixed = Self::default();
        for entry in entries(Self::VIRTUAL_IP_LABEL) {
            let Ok(addr) = entry.parse::<IpAddr>() else {
                let entry = quoted(entry);
                return Err(FixedAddressError::Address { entry });
            };
            fixed.virtual_ips.push(addr);
        }
        for entry in entries(Self::TASKS_LABEL) {
            let Some(range) = parse_range(entry) else {
                let entry = quoted(entry);
                return Err(FixedAddressError::Range { entry });
            };
            fixed.task_ranges.push(range);
        }

        fixed.check(spec)?;
        Ok(fixed)
    }

    /// The addresses of the replica with this number, from 1.
    pub fn of_slot(&self, slot: u64) -> Vec<IpAddr> {
        // Slot 0, which global services use, wraps around to an index that no range has.
        let index = usize::try_from(slot.wrapping_sub(1)).unwrap_or(usize::MAX);
        self.task_ranges
            .iter()
            .filter_map(|range| addresses(range).nth(index))
            .collect()
    }

    /// The addresses of all replicas, each with the number of its replica.
    pub(crate) fn by_slot(&self) -> impl Iterator<Item = (u64, IpAddr)> {
        self.task_ranges
            .iter()
            .flat_map(|range| (1..).zip(addresses(range)))
    }

    fn check(&self, spec: &ServiceSpec) -> Result<(), FixedAddressError> {
        if !self.virtual_ips.is_empty() && spec.endpoint().mode() != EndpointMode::Vip {
            return Err(FixedAddressError::NoVirtualIp);
        }

        // Each replica takes one address from every range, so the shortest range is the limit.
        let lengths = self
            .task_ranges
            .iter()
            .map(|range| addresses(range).count());
        let Some(len) = lengths.min() else {
            return Ok(());
        };

        let replicas = spec.replicas().ok_or(FixedAddressError::NotReplicated)?;
        if usize::try_from(replicas).unwrap_or(usize::MAX) > len {
            return Err(FixedAddressError::TooManyReplicas { replicas, len });
        }

        if spec
            .update_config
            .iter()
            .chain(&spec.rollback_config)
            .any(|config| config.order() == UpdateOrder::StartFirst)
        {
            return Err(FixedAddressError::StartFirst);
        }
        Ok(())
    }
}

impl ServiceSpec {
    /// The addresses in the service's labels. Malformed labels, which no stored service has, yield none.
    pub fn fixed_addresses(&self) -> FixedAddresses {
        FixedAddresses::of_service(self).unwrap_or_default()
    }
}

/// Parses `FIRST-LAST`, or a single address as a range of one.
fn parse_range(entry: &str) -> Option<RangeInclusive<IpAddr>> {
    let (first, last) = entry.split_once('-').unwrap_or((entry, entry));
    let (first, last): (IpAddr, IpAddr) = (first.trim().parse().ok()?, last.trim().parse().ok()?);

    let distance = bits(last).checked_sub(bits(first))?;
    (first.is_ipv4() == last.is_ipv4() && distance < MAX_RANGE_LEN).then_some(first..=last)
}

fn addresses(range: &RangeInclusive<IpAddr>) -> impl Iterator<Item = IpAddr> + use<> {
    let is_ipv4 = range.start().is_ipv4();
    (bits(*range.start())..=bits(*range.end())).map(move |bits| match u32::try_from(bits) {
        Ok(bits) if is_ipv4 => Ipv4Addr::from_bits(bits).into(),
        Ok(_) | Err(_) => Ipv6Addr::from_bits(bits).into(),
    })
}

fn bits(addr: IpAddr) -> u128 {
    match addr {
        IpAddr::V4(addr) => addr.to_bits().into(),
        IpAddr::V6(addr) => addr.to_bits(),
    }
}

const MAX_RANGE_LEN: u128 = 1024;
