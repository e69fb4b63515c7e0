//! Comparison of all counts and lists of quarantined addresses.

use super::*;

impl Model {
    pub(crate) fn assert_usage(&self, ipam: &Ipam) {
        let clock = ipam.quarantine_clock();
        assert_eq!(
            (ipam.release_seq(), clock.acked_seq),
            (self.release_seq, self.acked_seq)
        );
        for (key, network) in &self.networks {
            for (subnet, usage) in network.subnets.iter().zip(ipam.usage(key)) {
                let net = subnet.subnet.net;
                let range = subnet.subnet.range.unwrap_or(net);
                let leased = |fixed: bool| -> Vec<IpAddr> {
                    let leases = network
                        .leases
                        .iter()
                        .filter(|(owner, _)| owner.is_fixed() == fixed);
                    let addrs = leases.flat_map(|(_, (_, addrs))| addrs).copied();
                    addrs.filter(|addr| net.contains(addr)).collect()
                };
                let quarantined = subnet.quarantined.iter();
                let quarantined: Vec<IpAddr> = quarantined
                    .filter(|(_, quarantine)| !quarantine.is_over(self.now, self.acked_seq))
                    .map(|(addr, _)| *addr)
                    .collect();
                let mut reserved = leased(true);
                reserved.extend(
                    [net.network(), net.broadcast()]
                        .into_iter()
                        .filter(|addr| is_unassignable(net, *addr)),
                );
                let used = [leased(false), quarantined.clone(), reserved.clone()].concat();
                let used_in_range =
                    used.iter().filter(|addr| range.contains(*addr)).count() as u128;
                assert_eq!(usage.capacity, len(net));
                assert_eq!(usage.in_use, leased(false).len() as u128);
                assert_eq!(usage.quarantined, quarantined.len() as u128);
                assert_eq!(usage.reserved, reserved.len() as u128);
                assert_eq!(usage.free, len(net) - used.len() as u128);
                assert_eq!(
                    usage.available,
                    len(range) - used_in_range,
                    "{net} {:?}",
                    subnet.subnet.range
                );
            }
        }
    }

    pub(crate) fn assert_quarantined(&self, ipam: &Ipam, acked_seq: u64) {
        let acked_seq = acked_seq.max(self.acked_seq);
        for (key, network) in &self.networks {
            let quarantined = network
                .subnets
                .iter()
                .flat_map(|subnet| &subnet.quarantined);
            let pending =
                quarantined.filter(|(_, quarantine)| !quarantine.is_over(self.now, acked_seq));
            let mut expected: Vec<(u64, IpAddr)> = pending
                .map(|(addr, quarantine)| (quarantine.release_seq, *addr))
                .collect();
            expected.sort();
            let actual = ipam.quarantined(key, acked_seq, usize::MAX);
            let actual: Vec<(u64, IpAddr)> = actual
                .iter()
                .map(|address| (address.quarantine.release_seq, address.addr))
                .collect();
            assert_eq!(actual, expected);
            assert_eq!(
                ipam.first_quarantined_seq(key, acked_seq),
                expected.first().map(|(seq, _)| *seq)
            );
        }
        let addresses = self
            .networks
            .values()
            .flat_map(|network| &network.subnets)
            .flat_map(|subnet| &subnet.quarantined)
            .map(|(_, quarantine)| quarantine);
        let all = addresses.chain(
            self.quarantined_subnets
                .iter()
                .map(|(_, quarantine)| quarantine),
        );
        let pending = all.filter(|quarantine| !quarantine.is_over(self.now, self.acked_seq));
        let first = pending.map(|quarantine| quarantine.release_seq).min();
        assert_eq!(ipam.first_quarantined_seq_of_all(), first);
    }

    pub(crate) fn assert_usage_by_owner(&self, ipam: &Ipam) {
        for (key, network) in &self.networks {
            for (subnet, counts) in network.subnets.iter().zip(ipam.usage_by_owner(key, 0)) {
                let count = |is_kind: fn(&Owner) -> bool| -> u128 {
                    let addrs = network
                        .leases
                        .iter()
                        .filter(|(owner, _)| is_kind(owner))
                        .flat_map(|(_, (_, addrs))| addrs);
                    addrs
                        .filter(|addr| subnet.subnet.net.contains(*addr))
                        .count() as u128
                };
                let expected = [
                    count(|owner| matches!(owner, Owner::Gateway)),
                    count(|owner| matches!(owner, Owner::Aux(_))),
                    count(|owner| matches!(owner, Owner::Vip(_))),
                    count(|owner| matches!(owner, Owner::Node(_))),
                    count(|owner| matches!(owner, Owner::Task(_))),
                    count(|owner| matches!(owner, Owner::Static(_))),
                ];
                let actual = [
                    counts.gateways,
                    counts.aux,
                    counts.vips,
                    counts.nodes,
                    counts.tasks,
                    counts.statics,
                ];
                assert_eq!(actual, expected);
                let leased_or_unassignable = actual.iter().sum::<u128>() + counts.unassignable;
                let usage = counts.usage;
                assert_eq!(
                    leased_or_unassignable + usage.quarantined + usage.free,
                    usage.capacity
                );
            }
        }
    }
}

fn len(net: IpNet) -> u128 {
    1 << (net.max_prefix_len() - net.prefix_len())
}
